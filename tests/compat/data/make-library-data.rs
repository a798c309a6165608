//! Writes the data of a program on `raft` and `autopilot` into a directory: a durable state machine that holds the
//! ledger and tags, the history of its log, recorded rounds and reasons.
//!
//! Copy it to `tests/compat/examples` in a checkout of the release, run it with the directory, and archive that.

#[path = "../../../raft/examples/durable/server.rs"]
mod server;
#[path = "../../../raft/examples/durable/store.rs"]
mod store;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use autopilot::ledger::LedgerStateMachine;
use autopilot::promoter::PromoterMemory;
use autopilot::testing::{FakeApplication, FakeCluster, runtime_clock};
use autopilot::{
    ApplicationIntegration, Autopilot, Changes, Ledger, Promoter, PromoterInput, RaftApplication, Reason,
    Server, Term,
};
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
            let round = autopilot.rounds().await?.into_iter().rfind(|it| is_reconcile(&it.record.inputs));
            let round = round.ok_or("no round")?;
            let separate = json!({ "inputs": round.record.inputs, "evidence": *round.evidence, "step": round.record.step });
            rounds = format!("{separate}\n{}\n", json!(*embedded.ok_or("no round")?));
        }
        autopilot.stop().await;
        ledgers.extend(application.ledger());
    }
    Ok((ledgers, rounds))
}

fn main() -> Result<(), server::Error> {
    let dir = PathBuf::from(std::env::args_os().nth(1).ok_or("usage: make-library-data DIRECTORY")?);
    std::fs::create_dir_all(&dir)?;
    let (ledgers, rounds) = lead()?;
    std::fs::write(dir.join("rounds.jsonl"), rounds)?;
    std::fs::write(dir.join("ledger"), ledgers[2].encode())?;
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
