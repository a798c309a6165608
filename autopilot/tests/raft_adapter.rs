//! Autopilot and its ready-made application on real `raft` servers.

use std::sync::Arc;
use std::time::Duration;

use autopilot::config::RemovalPolicy;
use autopilot::error::OverrideError;
use autopilot::ledger::LedgerStateMachine;
use autopilot::membership::{Configuration, ConfigurationChange};
use autopilot::overrides::Actor;
use autopilot::testing::FakeApplication;
use autopilot::{
    Cluster, ClusterError, Config, EventKind, NodeStatus, RaftApplication, RequestError, Server, Severity,
    State, Status, supervise,
};
use raft::storage::MemoryLog;
use raft::{Operation, Raft};
use tokio::time::timeout;

use crate::support::fakes::{address, application, autopilot_for};
use crate::support::servers::{Ping, Servers, TestServer};
use crate::support::{TIMEOUT, finding_codes, first_run, id, wait_until};

const SECOND: Duration = Duration::from_secs(1);

/// Three voters and the spare n4, with autopilot on whichever leads.
async fn supervised(config: Config) -> (Servers, FakeApplication) {
    let application = application(4);
    application.set_config(Some(Config { server_stabilization_time: SECOND, ..config }));
    let servers = Servers::start(3, 1).await;
    servers.supervise(|_| application.clone());
    (servers, application)
}

fn ready_made(server: &TestServer) -> RaftApplication {
    RaftApplication::new(&server.raft, SECOND).ledger(server.ledger.clone())
}

fn led_by(server: &str) -> impl Fn(&State) -> bool {
    move |state| state.healthy && state.leader == Some(id(server))
}

/// Records each change in the number of voters on this server, until it stops.
fn record_voter_counts(raft: &Raft) -> tokio::task::JoinHandle<Vec<usize>> {
    let mut metrics = raft.metrics();
    tokio::spawn(async move {
        let mut counts = vec![metrics.borrow_and_update().configuration.voters_count()];
        while metrics.changed().await.is_ok() {
            counts.push(metrics.borrow_and_update().configuration.voters_count());
        }
        counts.dedup();
        counts
    })
}

/// A dead voter stays until a non-voter can be promoted, and the two are then swapped in one joint change.
#[tokio::test(start_paused = true)]
async fn new_server_replaces_dead_voter_atomically() {
    let removal = RemovalPolicy { swap: true, floor_from_size: true, ..RemovalPolicy::reference() };
    let (servers, application) = supervised(Config { removal, ..Config::reference() }).await;
    let autopilot = servers.wait_for("three voters are stable", |state| state.stable_size == Some(3)).await;
    let counts = record_voter_counts(&servers["n1"].raft);

    servers["n2"].raft.shutdown().await;
    application.status("n2", NodeStatus::Failed);
    wait_until("only the floor keeps the dead voter", async || {
        let contact = autopilot.state().servers[&id("n2")].stats.last_contact;
        contact > Some(2 * SECOND) && autopilot.last_plan().decisions[0].reason.code() == "floor"
    })
    .await;
    autopilot.add_server("n4", address("n4")).await.unwrap();
    servers.wait_for("n2 is gone", |state| state.healthy && state.server(&id("n2")).is_none()).await;
    assert_eq!(autopilot.state().voters, ["n1", "n3", "n4"].map(id));
    let changes: Vec<EventKind> = autopilot.audit().await.unwrap().iter().map(|event| event.what).collect();
    assert_eq!(changes, [EventKind::Added, EventKind::Swapped]);
    let configuration = servers["n1"].raft.configuration().configuration;
    assert!(!configuration.is_joint() && configuration.server(&id("n2")).is_none());
    servers["n1"].shutdown().await;
    drop(servers);
    assert_eq!(counts.await.unwrap(), [3], "there must never be two or four voters");
}

#[tokio::test(start_paused = true)]
async fn removal_of_the_leader_returns_its_index() {
    // The response races with the end of the run.
    for _ in 0..3 {
        let (servers, _) = supervised(Config::default()).await;
        let autopilot = servers.wait_for("the cluster is healthy", led_by("n1")).await;
        let index = autopilot.remove_server("n1").await.unwrap();
        let follower = &servers["n2"].raft;
        wait_until("the removal is replicated", async || follower.configuration().index == index).await;
        assert!(follower.configuration().configuration.server(&id("n1")).is_none());
    }
}

/// Consul's pattern: autopilot runs on every server, and changes members only while that server leads.
#[tokio::test(start_paused = true)]
async fn one_run_per_server_follows_leadership() {
    let servers = Servers::start(3, 1).await;
    let application = application(4);
    application.set_config(Some(Config { server_stabilization_time: SECOND, ..Config::default() }));
    let start = async |server: &str| {
        let term = servers[server].raft.current_metrics().term;
        servers[server].autopilot(application.clone()).reconciliation(false).start(term).await
    };
    let runs = [start("n1").await, start("n2").await];
    wait_until("the follower has a finding", async || finding_codes(&runs[1]) == ["health-unknown"]).await;
    let state = runs[1].state();
    assert!(!state.is_health_known() && !state.healthy);
    assert_eq!(state.severity, Severity::Informational);

    // Each leader must see the previous leader's audit log and operator overrides, also when it leads again.
    for (turn, next) in ["n2", "n1", "n2", "n1"].into_iter().enumerate() {
        let run = runs[turn % 2].acting_as(Actor::named("ops"));
        run.enable_reconciliation();
        wait_until("the cordon is accepted", async || run.cordon(format!("gone{turn}"), "").await.is_ok())
            .await;
        assert_eq!(run.overrides().await.unwrap().cordoned.len(), turn + 1);
        let audit = run.inherited_audit();
        let inherited = |kind| audit.iter().filter(|it| it.kind == kind && it.actor == "ops").count();
        assert!(inherited("cordoned") == turn && inherited("transferring") >= turn, "{audit:?}");
        wait_until("leadership is transferred", async || {
            let _ = run.transfer_leadership(Some(id(next))).await;
            servers[next].raft.verify_leader().await.is_ok()
        })
        .await;
        run.disable_reconciliation();
    }
    runs[0].enable_reconciliation();
    wait_until("n4 joins", async || runs[0].add_server("n4", address("n4")).await.is_ok()).await;
    let leader = &servers["n1"].raft;
    wait_until("n4 votes", async || leader.configuration().configuration.is_voter(&id("n4"))).await;
    assert!(runs[0].state().is_health_known());
}

/// As the README shows, only the application's own handles keep a server running.
#[tokio::test(start_paused = true)]
async fn dropping_last_handle_stops_server_and_supervisor() {
    let servers = Servers::start(1, 0).await;
    let supervisor = servers["n1"].supervise(application(1)).clone();
    let run = first_run(&supervisor).await;
    let mut runs = supervisor.changes();
    let mut metrics = servers["n1"].raft.metrics();
    let weak = servers["n1"].raft.downgrade();
    let other = weak.upgrade().expect("the server is running");
    drop(servers.by_id);
    other.linearizable_read().await.expect("one handle is left");
    drop(other);
    let ended = async {
        while metrics.changed().await.is_ok() {}
        while runs.changed().await.is_ok() {}
    };
    timeout(TIMEOUT, ended).await.expect("the server and the supervisor should stop");
    assert_eq!((run.status(), weak.upgrade().is_none()), (Status::NotRunning, true));
}

#[tokio::test(start_paused = true)]
async fn server_owned_by_autopilot_runs_until_supervisor_stops() {
    let raft = Servers::start(1, 0).await["n1"].raft.clone();
    let mut metrics = raft.metrics();
    let weak = raft.downgrade();
    let supervisor = supervise(raft.leadership(), autopilot_for(raft, application(1)));
    let run = first_run(&supervisor).await;
    assert_eq!((run.voters_count().await, weak.upgrade().is_some()), (Ok(1), true));
    supervisor.stop().await;
    let ended = async { while metrics.changed().await.is_ok() {} };
    timeout(TIMEOUT, ended).await.expect("the server should stop with its last handle");
}

/// The application reads the ledger from its local state machine, without checking that it is up to date.
#[tokio::test(start_paused = true)]
async fn override_survives_failover_to_lagging_state_machine() {
    let servers = Servers::start(3, 0).await;
    servers.supervise(ready_made);
    let first = servers.wait_for("n1 leads", led_by("n1")).await;
    servers["n2"].delay(Operation::Apply, 10 * SECOND);
    first.cordon("n3", "noisy disk").await.unwrap();
    servers["n1"].raft.transfer_leadership(Some(id("n2"))).await.unwrap();
    let second = servers.wait_for("n2 leads", led_by("n2")).await;
    let early = second.cordon("n1", "").await;
    assert!(matches!(early, Err(OverrideError::Request(RequestError::LedgerUnread { .. }))), "{early:?}");
    servers["n2"].delay(Operation::Apply, Duration::ZERO);
    wait_until("n2 has the cordon", async || second.last_overrides().cordoned.contains_key(&id("n3"))).await;
}

#[tokio::test(start_paused = true)]
async fn next_leader_has_the_overrides_and_detects_the_failure() {
    let servers = Servers::start(3, 0).await;
    let config = Config { server_stabilization_time: 7 * SECOND, ..Config::default() };
    servers.supervise(|it| ready_made(it).config(config.clone()).tags(|id| [("rack", format!("r-{id}"))]));
    servers.wait_for("n1 leads", led_by("n1")).await.cordon("n3", "noisy").await.unwrap();
    servers["n1"].raft.shutdown().await;

    let has_failed =
        |state: &State| state.server(&id("n1")).is_some_and(|it| it.node_status == NodeStatus::Failed);
    let next = servers.wait_for("the next leader sees the failure", has_failed).await;
    assert!(next.overrides().await.unwrap().cordoned.contains_key(&id("n3")));
    let state = next.state();
    assert_eq!(state.servers[&id("n1")].meta["rack"], "r-n1");
    assert_eq!(state.server_stabilization_time, 7 * SECOND);
    let leader = &servers[state.leader.as_ref().unwrap().as_str()].raft;
    assert_eq!(leader.propose("ping").await.unwrap().response, "pong");
}

#[tokio::test(start_paused = true)]
async fn ledger_of_an_unused_state_machine_is_refused() {
    let servers = Servers::start(1, 0).await;
    let application = ready_made(&servers["n1"]).ledger(LedgerStateMachine::new(Ping).1);
    let refused = first_run(servers["n1"].supervise(application)).await.cordon("n2", "").await;
    let Err(OverrideError::Request(RequestError::NotStored { why })) = refused else { panic!("{refused:?}") };
    assert!(why.contains("`LedgerStateMachine`"), "the error should name the mistake: {why}");
}

#[tokio::test(start_paused = true)]
async fn raft_refusals_explain_foreign_and_unreachable_servers() {
    let mut servers = Servers::start(1, 0).await;
    servers.start_server("x", MemoryLog::new()).await;
    let [raft, foreign] = [&servers["n1"].raft, &servers["x"].raft];
    foreign.bootstrap(Configuration::new(vec![Server::voter("x", address("x"))])).await.unwrap();
    foreign.metrics().wait_for(|metrics| metrics.ready).await.unwrap();
    let autopilot = first_run(servers["n1"].supervise(application(1))).await;
    let before = raft.configuration();
    let refused = autopilot.add_server("x", address("x")).await.unwrap_err().to_string();
    let [ours, theirs] = [raft, foreign].map(|it| it.stats().cluster.unwrap().to_string());
    for expected in [&ours, &theirs, "move its data directory aside"] {
        assert!(refused.contains(expected), "{expected} is not in: {refused}");
    }
    assert_eq!(raft.configuration(), before);

    // No server runs at n2's address. Call `raft` directly, because autopilot would not promote n2.
    autopilot.stop().await;
    raft.add_nonvoter(id("n2"), "n2:1".into(), None).await.unwrap();
    // n2 must lag by more entries than one append request holds.
    for _ in 0..raft::Config::default().append_entries_max {
        raft.submit("ping").await.unwrap();
    }
    raft.barrier().await.unwrap();
    let silent = |metrics: &Arc<raft::Metrics>| {
        metrics.peers.get(&id("n2")).is_some_and(|it| it.last_failure.is_some())
    };
    raft.metrics().wait_for(silent).await.unwrap();
    let vote = ConfigurationChange::AddVoter { id: id("n2"), address: "n2:1".into() };
    let refused = Cluster::change_members(raft, vec![vote], None).await;
    let Err(ClusterError::Refused { reason }) = refused else { panic!("{refused:?}") };
    assert!(reason.contains("cannot reach n2:1"), "{reason}");
}
