//! Autopilot on real `raft` servers with an in-memory network and storage.

use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use async_trait::async_trait;
use autopilot::config::RemovalPolicy;
use autopilot::error::OverrideError;
use autopilot::ledger::{Ledger, StoredLedger};
use autopilot::membership::{Configuration, ConfigurationChange};
use autopilot::plan::Plan;
use autopilot::testing::{FakeApplication, TestCluster, cluster_conformance};
use autopilot::{
    ApplicationError, ApplicationIntegration, Autopilot, Cluster, Config, EventKind, KnownServer, NodeStatus,
    RequestError, Server, ServerId, State, Status, supervise,
};
use bytes::Bytes;
use raft::transport::MemoryNetwork;
use raft::{Raft, SnapshotWriter, StateMachine, WeakRaft};
use tokio::time::timeout;

use crate::support::fakes::fake_application;
use crate::support::server::TestServer;
use crate::support::{TIMEOUT, poll, wait_until};

/// Waits until a running autopilot has a state that meets `condition`. Returns it, and the index of its server.
async fn wait_for_state(
    servers: &[TestServer],
    description: &str,
    condition: impl Fn(&State) -> bool,
) -> (usize, Autopilot) {
    let running =
        || servers.iter().enumerate().filter_map(|(index, it)| Some((index, it.supervisor().current()?)));
    let found = poll(async || running().find(|(_, autopilot)| condition(&autopilot.state()))).await;
    found.unwrap_or_else(|| {
        let states: Vec<_> = running().map(|(_, autopilot)| autopilot.state()).collect();
        panic!("timed out waiting for {description:?}: {states:#?}")
    })
}

fn is_voter(state: &State, id: &str) -> bool {
    state.server(&ServerId::from(id)).is_some_and(|server| server.is_voter())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn autopilot_promotes_removes_and_follows_leadership() {
    let network = MemoryNetwork::new();
    let application = FakeApplication::default();
    application.set_config(Some(Config {
        // Generous: the machine that runs the tests may be busy.
        last_contact_threshold: Duration::from_secs(3),
        server_stabilization_time: Duration::from_millis(300),
        ..Config::reference()
    }));
    let mut servers = Vec::new();
    for id in ["n1", "n2", "n3", "n4"] {
        application.know(KnownServer::alive(id, format!("{id}:1")));
        servers.push(TestServer::start(&network, id).await.supervised(application.clone()));
    }
    let voters = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}:1")));
    servers[0].raft.bootstrap(Configuration::new(voters.to_vec())).await.unwrap();

    let (leader, autopilot) = wait_for_state(&servers, "three healthy voters", |state| state.healthy).await;
    assert_eq!(autopilot.state().failure_tolerance, 1);
    assert_eq!(autopilot.voters_count().await, Ok(3));
    autopilot.add_server("n4", "n4:1").await.unwrap();
    let (_, _) = wait_for_state(&servers, "n4 votes", |state| is_voter(state, "n4")).await;

    let victim = (0..3).find(|number| *number != leader).unwrap();
    let dead = servers[victim].raft.id().clone();
    servers[victim].raft.shutdown().await;
    application.status(dead.as_str(), NodeStatus::Failed);
    let (leader, _) = wait_for_state(&servers, "the dead voter is removed", |state| {
        state.healthy && state.server(&dead).is_none()
    })
    .await;
    assert_eq!(application.forgotten(), std::slice::from_ref(&dead));

    let before = servers[leader].supervisor().current().unwrap();
    let successor = (0..4).find(|number| *number != leader && *number != victim).unwrap();
    servers[leader].raft.transfer_leadership(Some(servers[successor].raft.id().clone())).await.unwrap();
    let successor_id = servers[successor].raft.id().clone();
    let moved = |state: &State| state.healthy && state.leader.as_ref() == Some(&successor_id);
    let (running_on, after) = wait_for_state(&servers, "autopilot runs on the new leader", moved).await;
    assert_eq!(running_on, successor);
    assert!(after.term() > before.term());
    for server in &servers {
        server.shutdown().await;
    }
    assert!(before.state().is_empty() && after.state().is_empty());
}

/// Records each change in the number of voters on this server, until it stops.
fn record_voter_counts(raft: &Raft) -> tokio::task::JoinHandle<Vec<usize>> {
    let mut metrics = raft.metrics();
    tokio::spawn(async move {
        let mut counts = Vec::new();
        loop {
            let count = metrics.borrow_and_update().configuration.voters_count();
            if counts.last() != Some(&count) {
                counts.push(count);
            }
            if metrics.changed().await.is_err() {
                return counts;
            }
        }
    })
}

/// A dead voter stays until a non-voter can be promoted, and the two are then swapped in one joint change. There are
/// never two or four voters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_server_replaces_dead_voter_atomically() {
    let network = MemoryNetwork::new();
    let application = FakeApplication::default();
    let removal = RemovalPolicy { swap: true, floor_from_size: true, ..RemovalPolicy::reference() };
    application.set_config(Some(Config {
        last_contact_threshold: Duration::from_secs(3),
        server_stabilization_time: Duration::from_millis(300),
        removal,
        ..Config::reference()
    }));
    let mut servers = Vec::new();
    for id in ["n1", "n2", "n3", "n4"] {
        application.know(KnownServer::alive(id, format!("{id}:1")));
        servers.push(TestServer::start(&network, id).await.supervised(application.clone()));
    }
    let voters = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}:1")));
    servers[0].raft.bootstrap(Configuration::new(voters.to_vec())).await.unwrap();
    let stable = |state: &State| state.healthy && state.stable_size == Some(3);
    let (leader, autopilot) = wait_for_state(&servers, "three stable voters", stable).await;
    let counts = record_voter_counts(&servers[leader].raft);

    let victim = (0..3).find(|number| *number != leader).unwrap();
    let dead = servers[victim].raft.id().clone();
    servers[victim].raft.shutdown().await;
    application.status(dead.as_str(), NodeStatus::Failed);
    // Wait until only the floor prevents the removal.
    let is_kept_by_floor =
        |plan: &Plan| plan.decisions.iter().any(|d| d.server == dead && d.reason.code() == "floor");
    wait_until("the floor keeps the dead voter", async || {
        is_kept_by_floor(&autopilot.last_plan()) && !responded_recently(&autopilot.state(), &dead)
    })
    .await;
    autopilot.add_server("n4", "n4:1").await.unwrap();
    let replaced = |state: &State| state.healthy && is_voter(state, "n4") && state.server(&dead).is_none();
    let (_, running) = wait_for_state(&servers, "n4 replaces the dead voter", replaced).await;
    assert_eq!(running.voters_count().await, Ok(3));
    let changes: Vec<EventKind> = running.audit().await.unwrap().iter().map(|event| event.what).collect();
    assert_eq!(changes, [EventKind::Added, EventKind::Swapped], "the same leader should swap in one step");
    let configuration = servers[leader].raft.metrics().borrow().configuration.clone();
    assert!(!configuration.is_joint() && configuration.server(&dead).is_none());
    for server in &servers {
        server.shutdown().await;
    }
    drop(servers);
    assert_eq!(counts.await.unwrap(), [3], "there must never be two or four voters");
}

/// Whether the server responded to the leader within the contact threshold plus the grace period.
fn responded_recently(state: &State, id: &ServerId) -> bool {
    let contact = state.server(id).and_then(|server| server.stats.last_contact);
    contact.is_some_and(|contact| contact < Duration::from_millis(3_500))
}

/// As the README shows, only the application's own handles keep a server running.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_last_handle_stops_server_and_supervisor() {
    let network = MemoryNetwork::new();
    let server = TestServer::start(&network, "n1").await.supervised(fake_application(&["n1"]));
    let (raft, supervisor) = (server.raft, server.supervisor.unwrap());
    raft.bootstrap(Configuration::new(vec![Server::voter("n1", "n1:1")])).await.unwrap();
    let mut runs = supervisor.changes();
    let run = runs.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    let mut metrics = raft.metrics();
    let weak = raft.downgrade();
    let other = weak.upgrade().expect("the server is running");
    drop(raft);
    other.linearizable_read().await.expect("one handle is left");
    drop(other);
    let ended = async {
        while metrics.changed().await.is_ok() {}
        while runs.changed().await.is_ok() {}
    };
    timeout(TIMEOUT, ended).await.expect("the server and the supervisor should stop");
    assert_eq!((run.status(), weak.upgrade().is_none()), (Status::NotRunning, true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_owned_by_autopilot_runs_until_supervisor_stops() {
    let raft = TestServer::start(&MemoryNetwork::new(), "n1").await.raft;
    raft.bootstrap(Configuration::new(vec![Server::voter("n1", "n1:1")])).await.unwrap();
    let (mut metrics, weak) = (raft.metrics(), raft.downgrade());
    let leadership = raft.leadership();
    let supervisor = supervise(leadership, Autopilot::builder(raft, fake_application(&["n1"])));
    let mut runs = supervisor.changes();
    let run = runs.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    assert_eq!((run.voters_count().await, weak.upgrade().is_some()), (Ok(1), true));
    supervisor.stop().await;
    let ended = async { while metrics.changed().await.is_ok() {} };
    timeout(TIMEOUT, ended).await.expect("the server should stop with its last handle");
}

/// A state machine that stores the latest ledger. `apply` blocks while `gate` is write-locked.
#[derive(Clone, Default)]
struct LedgerMachine {
    newest: Arc<Mutex<Option<Vec<u8>>>>,
    gate: Arc<RwLock<()>>,
}

impl StateMachine for LedgerMachine {
    fn apply(&mut self, commands: &[raft::core::Entry]) -> Vec<Bytes> {
        let _open = self.gate.read();
        if let Some(last) = commands.last() {
            *self.newest.lock().unwrap() = Some(last.data.to_vec());
        }
        vec![Bytes::new(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_: &mut dyn Write| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the ledger from its local state machine, without checking that it is up to date.
struct ReplicatedApplication {
    raft: WeakRaft,
    machine: LedgerMachine,
    inner: FakeApplication,
}

#[async_trait]
impl ApplicationIntegration for ReplicatedApplication {
    async fn config(&self) -> Option<Config> {
        self.inner.config().await
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        self.inner.known_servers().await
    }

    async fn load_ledger(&self) -> Result<Option<StoredLedger>, ApplicationError> {
        let newest = self.machine.newest.lock().unwrap().clone();
        let age = Duration::from_secs(9);
        Ok(newest.map(|ledger| StoredLedger { ledger, age, age_min: Duration::ZERO }))
    }

    async fn store_ledger(&self, ledger: &Arc<Ledger>) -> Result<(), ApplicationError> {
        self.raft.upgrade().ok_or("the server has stopped")?.propose(ledger.encode()).await?;
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn override_survives_failover_to_lagging_state_machine() {
    let (network, inner) = (MemoryNetwork::new(), fake_application(&["n1", "n2", "n3"]));
    let mut servers = Vec::new();
    for id in ["n1", "n2", "n3"] {
        let machine = LedgerMachine::default();
        let server = TestServer::with_machine(&network, id, machine.clone()).await;
        let application = ReplicatedApplication {
            raft: server.raft.downgrade(),
            machine: machine.clone(),
            inner: inner.clone(),
        };
        servers.push((machine, server.supervised(application)));
    }
    let members = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}:1")));
    servers[0].1.raft.bootstrap(Configuration::new(members.to_vec())).await.unwrap();
    let run = async |server: &TestServer| {
        let mut runs = server.supervisor().changes();
        let run = timeout(TIMEOUT, runs.wait_for(Option::is_some)).await;
        run.expect("the server should become leader").unwrap().clone().unwrap()
    };
    let first = run(&servers[0].1).await;
    let (machine, successor) = &servers[1];
    let gate = machine.gate.clone();
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (locked, is_locked) = tokio::sync::oneshot::channel();
    let lock_holder = std::thread::spawn(move || {
        let _guard = gate.write();
        let _ = locked.send(());
        let _ = released.recv();
    });
    is_locked.await.unwrap();
    wait_until("the cordon is acknowledged", async || first.cordon("n3", "noisy disk").await.is_ok()).await;
    servers[0].1.raft.transfer_leadership(Some("n2".into())).await.unwrap();
    let second = run(successor).await;
    let early = second.cordon("n1", "").await;
    assert!(matches!(early, Err(OverrideError::Request(RequestError::LedgerUnread { .. }))), "{early:?}");
    drop(release);
    lock_holder.join().unwrap();
    wait_until("the new leader has the cordon", async || {
        second.last_overrides().cordoned.contains_key(&ServerId::from("n3"))
    })
    .await;
    for (_, server) in &servers {
        server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raft_refusals_explain_foreign_and_unreachable_servers() {
    let network = MemoryNetwork::new();
    let single_node = async |id: &str| {
        let server = TestServer::start(&network, id).await.supervised(fake_application(&[id]));
        server.raft.bootstrap(Configuration::new(vec![Server::voter(id, format!("{id}:1"))])).await.unwrap();
        server.raft.metrics().wait_for(|metrics| metrics.ready).await.unwrap();
        server
    };
    let servers = [single_node("n1").await, single_node("x").await];
    let [raft, foreign] = [&servers[0].raft, &servers[1].raft];
    let mut runs = servers[0].supervisor().changes();
    let autopilot = runs.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    let before = raft.configuration();
    let refused = autopilot.add_server("x", "x:1").await.unwrap_err().to_string();
    for expected in [
        raft.stats().cluster.unwrap().to_string(),
        foreign.stats().cluster.unwrap().to_string(),
        "clear its data directory".to_owned(),
    ] {
        assert!(refused.contains(&expected), "{expected} is not in: {refused}");
    }
    assert_eq!(raft.configuration(), before);

    // No server runs at n2's address. Call `raft` directly, because autopilot would not promote n2.
    servers[0].supervisor().stop().await;
    raft.add_nonvoter("n2".into(), "n2:1".into(), None).await.unwrap();
    // n2 must lag by more entries than one append request holds.
    for _ in 0..raft::Config::default().append_entries_max {
        raft.submit("").await.unwrap();
    }
    let silent = |metrics: &Arc<raft::Metrics>| {
        metrics.peers.get(&"n2".into()).is_some_and(|peer| peer.last_failure.is_some())
    };
    raft.metrics().wait_for(silent).await.unwrap();
    let vote = ConfigurationChange::AddVoter { id: "n2".into(), address: "n2:1".into() };
    let refused = Cluster::change_members(raft, vec![vote], None).await.unwrap_err();
    assert!(!refused.may_have_changed());
    assert!(refused.to_string().contains("cannot reach n2:1"), "{refused}");
    for server in &servers {
        server.shutdown().await;
    }
}

/// `raft` servers for the adapter conformance suite.
struct RaftCluster {
    network: MemoryNetwork,
    running: Vec<TestServer>,
}

#[async_trait]
impl TestCluster for RaftCluster {
    fn adapters(&self) -> Vec<Arc<dyn Cluster>> {
        self.running.iter().map(TestServer::adapter).collect()
    }

    fn newcomer(&self) -> (ServerId, autopilot::ServerAddress) {
        ("n4".into(), "n4:1".into())
    }

    async fn start_newcomer(&mut self) {
        self.running.push(TestServer::start(&self.network, "n4").await);
    }

    async fn kill(&mut self, server: &Server) {
        let index = self.running.iter().position(|running| *running.raft.id() == server.id).unwrap();
        self.running.remove(index).shutdown().await;
    }
}

#[tokio::test]
async fn raft_passes_cluster_conformance() {
    let mut cluster = RaftCluster { network: MemoryNetwork::new(), running: Vec::new() };
    let voters = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}:1")));
    for voter in &voters {
        cluster.running.push(TestServer::start(&cluster.network, voter.id.as_str()).await);
    }
    cluster.running[0].raft.bootstrap(Configuration::new(voters.to_vec())).await.unwrap();
    cluster_conformance(&mut cluster).await;
}
