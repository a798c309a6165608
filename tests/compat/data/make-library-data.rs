//! Writes the data of a program on `raft` and `autopilot` into a directory: a durable state machine that holds the
//! ledger and tags, the history of its log, recorded rounds and reasons. Further ledgers have the marks of the roster,
//! listed machines, demoted voters, and the size and the canary of an upgrade. Another server has sessions.
//!
//! Copy it to `tests/compat/examples` in a checkout of the release, run it with the directory, and archive that.

#[path = "../../../raft/examples/durable/server.rs"]
mod server;
#[path = "../../../raft/examples/durable/store.rs"]
mod store;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use autopilot::capacity::CapacityConfig;
use autopilot::health::MemberReport;
use autopilot::ledger::LedgerStateMachine;
use autopilot::promoter::{PromoterMemory, Requirements};
use autopilot::testing::{FakeApplication, FakeCluster, runtime_clock};
use autopilot::{
    ApplicationIntegration, Autopilot, Capabilities, Changes, Cluster, ClusterError, ClusterView, Config,
    KnownServer, Ledger, LogIndex, NodeStatus, Promoter, PromoterInput, RaftApplication, Reason, Server,
    ServerAddress, ServerId, StablePromoter, Term,
};
use promoter_plugins::{Policies, Upgrade};
use raft::sessions::{Session, SessionStateMachine};
use serde_json::json;

struct PreferN2;

impl Promoter for PreferN2 {
    fn name(&self) -> &str {
        "prefer-n2"
    }

    fn remember(&self, _: &PromoterInput<'_>, memory: &mut PromoterMemory) {
        memory.set("key", 7);
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        changes.transfer_to(&"n2".into(), "it is preferred");
        changes
    }
}

/// Two leaders transfer leadership, so that the rate limit holds back the third. Returns the ledger of each, and the
/// last round in both of its forms.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn lead() -> Result<(Vec<Ledger>, String), server::Error> {
    let ids = ["n1", "n2", "n3"];
    let application = FakeApplication::knowing(&ids);
    let mut ledgers = Vec::new();
    let mut rounds = String::new();
    for term in 1..=3 {
        let cluster = FakeCluster::new(ids.map(|id| Server::voter(id, format!("{id}.test:8300"))).into());
        cluster.edit(|view| {
            view.term = Term(term);
            view.last.term = Term(term);
        });
        ids.iter().for_each(|id| cluster.in_contact(id));
        let builder = Autopilot::builder(cluster, application.clone()).promoter(PreferN2);
        let autopilot = builder.clock(runtime_clock()).start(Term(term)).await;
        tokio::time::sleep(Duration::from_secs(60)).await;
        if term == 3 {
            let is_reconcile =
                |inputs: &autopilot::core::Inputs| inputs.mode == autopilot::core::Mode::Reconcile;
            let embedded = autopilot.records().await?.into_iter().rfind(|it| is_reconcile(&it.inputs));
            let round = autopilot.recorded_rounds().await?.into_iter().rfind(|it| is_reconcile(&it.record.inputs));
            let round = round.ok_or("no round")?;
            let separate = json!({ "inputs": round.record.inputs, "evidence": *round.evidence, "step": round.record.step });
            rounds = format!("{separate}\n{}\n", json!(*embedded.ok_or("no round")?));
        }
        autopilot.stop().await;
        ledgers.extend(application.ledger());
    }
    Ok((ledgers, rounds))
}

struct ThreeVoters;

impl Promoter for ThreeVoters {
    fn name(&self) -> &str {
        "three-voters"
    }

    fn requirements(&self) -> Requirements {
        Requirements::default().with_voters(3)
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        if input.state.healthy_voters_count() < 3 {
            changes.promote(&"n4".into(), "a voter is down");
        }
        changes
    }
}

/// Cannot demote, like etcd, and completes no change but a promotion.
struct OnlyPromotes(FakeCluster);

type Changed = Result<LogIndex, ClusterError>;

#[async_trait]
impl Cluster for OnlyPromotes {
    fn capabilities(&self) -> Capabilities {
        Capabilities { demotion: false, ..Capabilities::default() }
    }

    async fn view(&self) -> Result<ClusterView, ClusterError> {
        self.0.view().await
    }

    async fn add_voter(&self, id: ServerId, address: ServerAddress, expected: Option<LogIndex>) -> Changed {
        self.0.add_voter(id, address, expected).await
    }

    async fn add_nonvoter(&self, _: ServerId, _: ServerAddress, _: Option<LogIndex>) -> Changed {
        Err(ClusterError::NotReady)
    }

    async fn demote_voter(&self, _: ServerId, _: Option<LogIndex>) -> Changed {
        Err(ClusterError::NotReady)
    }

    async fn remove_server(&self, _: ServerId, _: Option<LogIndex>) -> Changed {
        Err(ClusterError::NotReady)
    }

    async fn transfer_leadership(&self, _: ServerId) -> Result<(), ClusterError> {
        Err(ClusterError::NotReady)
    }
}

/// Returns a ledger in which n3 is dead, has a successor, and is reported to hold unique writes. Another server has
/// its address.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn mark() -> Result<Ledger, server::Error> {
    let ids = ["n1", "n2", "n3", "n4"];
    let mut members = ids.map(|id| Server::voter(id, format!("{id}.test:8300")));
    members[3] = Server::nonvoter("n4", "n4.test:8300");
    let (cluster, application) = (FakeCluster::new(members.into()), FakeApplication::knowing(&ids));
    // The grace period must be over before the promotion.
    let mut config = Config::default();
    config.removal.voter_after = Some(Duration::from_secs(1));
    application.set_config(Some(config));
    cluster.silent("n3", Duration::from_secs(60));
    application.status("n3", NodeStatus::Failed);
    let mut report = MemberReport::default();
    report.unique_writes = Some(["n3".into()].into());
    application.report("n2", report);
    let builder = Autopilot::builder(OnlyPromotes(cluster), application.clone()).promoter(ThreeVoters);
    let autopilot = builder.clock(runtime_clock()).start(Term(1)).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    application.know(KnownServer::alive("n5", "n3.test:8300"));
    tokio::time::sleep(Duration::from_secs(60)).await;
    autopilot.stop().await;
    Ok(application.ledger().ok_or("no ledger")?)
}

/// Returns the ledger of a leader that has run for a minute before `change`, and for 20 s after it. Its members are n1, n2
/// and so on, with the voters first.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn ledger_after(
    (voters, standbys): (usize, usize),
    promoter: impl Promoter,
    change: impl FnOnce(&FakeCluster, &FakeApplication),
) -> Result<Vec<u8>, server::Error> {
    let application = FakeApplication::default();
    let members = (1..=voters + standbys).map(|number| {
        let known = known(number, "1");
        application.know(known.clone());
        let member = if number <= voters { Server::voter } else { Server::nonvoter };
        member(known.id, known.address)
    });
    let cluster = FakeCluster::new(members.collect());
    let builder = Autopilot::builder(cluster.clone(), application.clone()).promoter(promoter);
    let autopilot = builder.clock(runtime_clock()).start(Term(1)).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    change(&cluster, &application);
    tokio::time::sleep(Duration::from_secs(20)).await;
    autopilot.stop().await;
    Ok(application.ledger().ok_or("no ledger")?.encode())
}

fn known(number: usize, version: &str) -> KnownServer {
    let server = KnownServer::alive(format!("n{number}"), format!("n{number}.test:8300"));
    KnownServer { version: version.into(), ..server }
}

struct KeepsVoters;

impl Promoter for KeepsVoters {
    fn name(&self) -> &str {
        "keeps-voters"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        input.changes_to(input.reliable_voters(), "it votes")
    }
}

fn write_ledgers(dir: &Path) -> Result<(), server::Error> {
    let listed = ledger_after((3, 2), KeepsVoters, |_, application| {
        application.set_capacity(CapacityConfig::default().with_wanted_servers(3));
    })?;
    let demoted = ledger_after((5, 0), StablePromoter, |cluster, application| {
        application.set_config(Some(Config { min_quorum: 3, ..Config::default() }));
        for id in ["n4", "n5"] {
            cluster.silent(id, Duration::from_secs(60));
            application.status(id, NodeStatus::Failed);
        }
    })?;
    let policies = Policies::from(Upgrade::default());
    let upgrade = ledger_after((6, 0), policies, |_, application| application.know(known(6, "2")))?;
    let mut with_canary = Upgrade::default();
    with_canary.canary = Some(Duration::from_secs(70));
    let mut policies = Policies::from(with_canary);
    policies.target = Some(3);
    let canary = ledger_after((3, 3), policies, |_, application| {
        (4..=6).for_each(|number| application.know(known(number, "2")));
    })?;
    for (name, ledger) in [("listed", listed), ("demoted", demoted), ("upgrade", upgrade), ("canary", canary)] {
        std::fs::write(dir.join(format!("{name}-ledger")), ledger)?;
    }
    Ok(())
}

/// The snapshot has three sessions, and a request of the first. In the log after it, the second makes a request, and the
/// third is closed. The tokens are those with which a client would repeat its last request.
#[tokio::main]
async fn write_sessions(dir: &Path) -> Result<(), server::Error> {
    std::fs::create_dir(dir)?;
    let raft = server::start(dir, SessionStateMachine::new(store::Store::open(&dir.join("state.redb"))?)).await?;
    let (mut idle, mut busy, closed) =
        (Session::open(&raft).await?, Session::open(&raft).await?, Session::open(&raft).await?);
    std::fs::write(dir.join("tokens"), format!("{idle}\n{busy}\n{closed}\n"))?;
    idle.request("key=a").send(&raft).await?;
    raft.snapshot().await?;
    busy.request("key=b").send(&raft).await?;
    closed.close(&raft).await?;
    raft.shutdown().await;
    Ok(())
}

fn main() -> Result<(), server::Error> {
    let dir = PathBuf::from(std::env::args_os().nth(1).ok_or("usage: make-library-data DIRECTORY")?);
    std::fs::create_dir_all(&dir)?;
    let (ledgers, rounds) = lead()?;
    std::fs::write(dir.join("rounds.jsonl"), rounds)?;
    std::fs::write(dir.join("ledger"), ledgers[2].encode())?;
    std::fs::write(dir.join("marked-ledger"), mark()?.encode())?;
    write_ledgers(&dir)?;
    write_sessions(&dir.join("sessions"))?;
    let reasons = [
        Reason::Forced,
        Reason::BrokenLink { from: "n1".into(), to: "n2".into() },
        Reason::NoGain,
        Reason::Ineligible { may_vote: true, rule: "it is a spot instance".to_owned() },
        Reason::TooFewEligible { voters: 3, rule: "it is a spot instance".to_owned() },
        Reason::AwaitsRepair { server: "n1".into() },
        Reason::MakesRoom { server: "n1".into() },
        Reason::ReportedAlive,
        Reason::RespondsAgain,
        Reason::Down { before: 0, after: 1 },
        Reason::RaisesQuorum { server: "n1".into(), why: "it is pinned".to_owned() },
        Reason::LastWithState,
    ];
    std::fs::write(dir.join("reasons.json"), json!(reasons).to_string())?;
    // The server leads in the terms 2 and 3. The snapshot holds what the first wrote, and the log after it the rest.
    tokio::runtime::Runtime::new()?.block_on(async {
        for ledger in &ledgers[1..] {
            let (machine, stored) = LedgerStateMachine::new(store::Store::open(&dir.join("state.redb"))?);
            let raft = server::start(&dir, machine).await?;
            raft.propose("key=x").await?;
            if ledger.term() == Term(2) {
                stored.set_tags(&raft, "n1", [("zone", "a")]).await?;
            } else {
                stored.set_tags(&raft, "n2", [("zone", "b")]).await?;
            }
            raft.record_acknowledgements(vec![format!("left-in-{}", ledger.term()).into()]).await?;
            let application = RaftApplication::new(&raft, Duration::from_secs(2)).ledger(stored);
            application.store_ledger(&Arc::new(ledger.clone())).await?;
            if ledger.term() == Term(2) {
                raft.snapshot().await?;
            }
            std::fs::write(dir.join("history.json"), json!(raft.side().await?.history).to_string())?;
            raft.shutdown().await;
        }
        Ok(())
    })
}
