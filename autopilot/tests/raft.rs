//! Autopilot over real servers of ours, whose network and disks are in memory.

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
    RequestError, Server, ServerId, State, Status, Supervisor, supervise,
};
use bytes::Bytes;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{Raft, SnapshotWriter, StateMachine, WeakRaft};
use tokio::time::{sleep, timeout};

/// Keeps nothing: only membership matters here.
pub(crate) struct Nothing;

impl StateMachine for Nothing {
    fn apply(&mut self, commands: &[raft::core::Entry]) -> Vec<Bytes> {
        vec![Bytes::new(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_: &mut dyn Write| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

struct Node {
    raft: Raft,
    supervisor: Supervisor,
}

pub(crate) async fn server(network: &MemoryNetwork, id: &str, machine: impl StateMachine) -> Raft {
    // Long, so that a pause of this process deposes nobody.
    let config = raft::Config { election_timeout: Duration::from_secs(5), ..raft::Config::default() };
    let builder = Raft::builder(id, machine)
        .config(config)
        .log_store(MemoryLog::new())
        .snapshots(MemorySnapshots::default())
        .transport(network.transport(format!("{id}:1")));
    builder.start().await.unwrap()
}

async fn start(network: &MemoryNetwork, application: &FakeApplication, id: &str) -> Node {
    let raft = server(network, id, Nothing).await;
    let builder = Autopilot::builder(raft.clone(), application.clone())
        .update_interval(Duration::from_millis(100))
        .reconcile_interval(Duration::from_millis(200));
    let supervisor = supervise(raft.leadership(), builder);
    Node { raft, supervisor }
}

/// Waits until one of the autopilots, which runs on the leader, shows such a state.
async fn until(nodes: &[Node], what: &str, holds: impl Fn(&State) -> bool) -> (usize, Autopilot) {
    let shown = async {
        loop {
            for (number, node) in nodes.iter().enumerate() {
                if let Some(running) = node.supervisor.current()
                    && holds(&running.state())
                {
                    return (number, running);
                }
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    let states =
        || nodes.iter().filter_map(|node| Some(node.supervisor.current()?.state())).collect::<Vec<_>>();
    timeout(Duration::from_secs(60), shown).await.unwrap_or_else(|_| panic!("{what}: {:#?}", states()))
}

fn is_voter(state: &State, id: &str) -> bool {
    state.server(&ServerId::from(id)).is_some_and(|server| server.is_voter())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joiner_votes_a_dead_voter_goes_and_leadership_takes_autopilot_along() {
    let network = MemoryNetwork::new();
    let application = FakeApplication::default();
    application.set_config(Some(Config {
        // Generous: the machine that runs the tests may be busy.
        last_contact_threshold: Duration::from_secs(3),
        server_stabilization_time: Duration::from_millis(300),
        ..Config::reference()
    }));
    let mut nodes = Vec::new();
    for id in ["n1", "n2", "n3", "n4"] {
        application.know(KnownServer::alive(id, format!("{id}:1")));
        nodes.push(start(&network, &application, id).await);
    }
    let first = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}:1")));
    nodes[0].raft.bootstrap(Configuration::new(first.to_vec())).await.unwrap();

    let (leader, autopilot) = until(&nodes, "three healthy voters", |state| state.healthy).await;
    assert_eq!(autopilot.state().failure_tolerance, 1);
    assert_eq!(autopilot.voters_count().await, Ok(3));
    autopilot.add_server("n4", "n4:1").await.unwrap();
    let (_, _) = until(&nodes, "n4 votes", |state| is_voter(state, "n4")).await;

    let victim = (0..3).find(|number| *number != leader).unwrap();
    let dead = nodes[victim].raft.id().clone();
    nodes[victim].raft.shutdown().await;
    application.status(dead.as_str(), NodeStatus::Failed);
    let (leader, _) =
        until(&nodes, "the dead voter goes", |state| state.healthy && state.server(&dead).is_none()).await;
    assert_eq!(application.forgotten(), std::slice::from_ref(&dead));

    let before = nodes[leader].supervisor.current().unwrap();
    let heir = (0..4).find(|number| *number != leader && *number != victim).unwrap();
    nodes[leader].raft.transfer_leadership(Some(nodes[heir].raft.id().clone())).await.unwrap();
    let heir_id = nodes[heir].raft.id().clone();
    let moved = |state: &State| state.healthy && state.leader.as_ref() == Some(&heir_id);
    let (running_on, after) = until(&nodes, "autopilot runs on the new leader", moved).await;
    assert_eq!(running_on, heir);
    assert!(after.term() > before.term());
    for node in &nodes {
        node.supervisor.stop().await;
        node.raft.shutdown().await;
    }
    assert!(before.state().is_empty() && after.state().is_empty());
}

/// The voters of every configuration that this server comes to see, until it stops.
fn follow_voters(raft: &Raft) -> tokio::task::JoinHandle<Vec<usize>> {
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

/// A dead voter keeps its vote until another one is fit to vote, and hands it on in one joint change, through the driver, the
/// adapter and the engine: there are never two or four voters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_newcomer_takes_the_vote_of_a_dead_voter_in_one_step() {
    let network = MemoryNetwork::new();
    let application = FakeApplication::default();
    let floor = RemovalPolicy { swap: true, floor_from_size: true, ..RemovalPolicy::reference() };
    application.set_config(Some(Config {
        last_contact_threshold: Duration::from_secs(3),
        server_stabilization_time: Duration::from_millis(300),
        removal: floor,
        ..Config::reference()
    }));
    let mut nodes = Vec::new();
    for id in ["n1", "n2", "n3", "n4"] {
        application.know(KnownServer::alive(id, format!("{id}:1")));
        nodes.push(start(&network, &application, id).await);
    }
    let first = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}:1")));
    nodes[0].raft.bootstrap(Configuration::new(first.to_vec())).await.unwrap();
    let stable = |state: &State| state.healthy && state.stable_size == Some(3);
    let (leader, autopilot) = until(&nodes, "three stable voters", stable).await;
    let counts = follow_voters(&nodes[leader].raft);

    let victim = (0..3).find(|number| *number != leader).unwrap();
    let dead = nodes[victim].raft.id().clone();
    nodes[victim].raft.shutdown().await;
    application.status(dead.as_str(), NodeStatus::Failed);
    // Until nothing but the floor holds it.
    let held = async {
        let held =
            |plan: &Plan| plan.decisions.iter().any(|d| d.server == dead && d.reason.code() == "floor");
        while !held(&autopilot.last_plan()) || answered_lately(&autopilot.state(), &dead) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(60), held).await.expect("it stays while nobody votes in its place");
    autopilot.add_server("n4", "n4:1").await.unwrap();
    let replaced = |state: &State| state.healthy && is_voter(state, "n4") && state.server(&dead).is_none();
    let (_, running) = until(&nodes, "n4 votes in its place", replaced).await;
    assert_eq!(running.voters_count().await, Ok(3));
    let changes: Vec<EventKind> = running.audit().await.unwrap().iter().map(|event| event.what).collect();
    assert_eq!(changes, [EventKind::Added, EventKind::Swapped], "one step, by the leader that there was");
    let configuration = nodes[leader].raft.metrics().borrow().configuration.clone();
    assert!(!configuration.is_joint() && configuration.server(&dead).is_none());
    for node in &nodes {
        node.supervisor.stop().await;
        node.raft.shutdown().await;
    }
    drop(nodes);
    assert_eq!(counts.await.unwrap(), [3], "never two or four");
}

/// Whether the leader has heard from this server within the threshold and the time for which a server must be dead.
fn answered_lately(state: &State, id: &ServerId) -> bool {
    let contact = state.server(id).and_then(|server| server.stats.last_contact);
    contact.is_some_and(|contact| contact < Duration::from_millis(3_500))
}

/// What the README shows: nothing but the program's own handles keeps a server running.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_server_and_its_supervisor_end_with_the_last_handle_of_the_program() {
    let network = MemoryNetwork::new();
    let Node { raft, supervisor } = start(&network, &FakeApplication::knowing(&["n1"]), "n1").await;
    raft.bootstrap(Configuration::new(vec![Server::voter("n1", "n1:1")])).await.unwrap();
    let mut runs = supervisor.changes();
    let run = runs.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    let mut metrics = raft.metrics();
    let weak = raft.downgrade();
    let other = weak.upgrade().expect("it runs");
    drop(raft);
    other.linearizable_read().await.expect("one handle is left");
    drop(other);
    let ended = async {
        while metrics.changed().await.is_ok() {}
        while runs.changed().await.is_ok() {}
    };
    timeout(Duration::from_secs(60), ended).await.expect("the server ends, and then the supervisor");
    assert_eq!((run.status(), weak.upgrade().is_none()), (Status::NotRunning, true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_whose_only_handle_was_given_to_autopilot_runs_until_that_is_stopped() {
    let raft = server(&MemoryNetwork::new(), "n1", Nothing).await;
    raft.bootstrap(Configuration::new(vec![Server::voter("n1", "n1:1")])).await.unwrap();
    let (mut metrics, weak) = (raft.metrics(), raft.downgrade());
    let leadership = raft.leadership();
    let supervisor = supervise(leadership, Autopilot::builder(raft, FakeApplication::knowing(&["n1"])));
    let mut runs = supervisor.changes();
    let run = runs.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    assert_eq!((run.voters_count().await, weak.upgrade().is_some()), (Ok(1), true));
    supervisor.stop().await;
    let ended = async { while metrics.changed().await.is_ok() {} };
    timeout(Duration::from_secs(60), ended).await.expect("nobody holds it any more");
}

/// What is replicated: the newest ledger. It is applied while the gate is open.
#[derive(Clone, Default)]
struct Ledgers {
    newest: Arc<Mutex<Option<Vec<u8>>>>,
    gate: Arc<RwLock<()>>,
}

impl StateMachine for Ledgers {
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

/// Answers from its state machine, without asking whether that is up to date.
struct Replicating {
    raft: WeakRaft,
    ledgers: Ledgers,
    fleet: FakeApplication,
}

#[async_trait]
impl ApplicationIntegration for Replicating {
    async fn config(&self) -> Option<Config> {
        self.fleet.config().await
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        self.fleet.known_servers().await
    }

    async fn load_ledger(&self) -> Result<Option<StoredLedger>, ApplicationError> {
        let newest = self.ledgers.newest.lock().unwrap().clone();
        let age = Duration::from_secs(9);
        Ok(newest.map(|ledger| StoredLedger { ledger, age, age_min: Duration::ZERO }))
    }

    async fn store_ledger(&self, ledger: &Arc<Ledger>) -> Result<(), ApplicationError> {
        self.raft.upgrade().ok_or("the server has stopped")?.propose(ledger.encode()).await?;
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_order_outlives_its_leader_however_far_the_next_state_machine_is_behind() {
    let (network, fleet) = (MemoryNetwork::new(), FakeApplication::knowing(&["n1", "n2", "n3"]));
    let mut nodes = Vec::new();
    for id in ["n1", "n2", "n3"] {
        let ledgers = Ledgers::default();
        let raft = server(&network, id, ledgers.clone()).await;
        let application =
            Replicating { raft: raft.downgrade(), ledgers: ledgers.clone(), fleet: fleet.clone() };
        let builder = Autopilot::builder(raft.clone(), application)
            .update_interval(Duration::from_millis(100))
            .reconcile_interval(Duration::from_millis(200));
        nodes.push((ledgers, Node { supervisor: supervise(raft.leadership(), builder), raft }));
    }
    let members = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}:1")));
    nodes[0].1.raft.bootstrap(Configuration::new(members.to_vec())).await.unwrap();
    let run = async |node: &Node| {
        let mut runs = node.supervisor.changes();
        let run = timeout(Duration::from_secs(60), runs.wait_for(Option::is_some)).await;
        run.expect("it leads").unwrap().clone().unwrap()
    };
    let first = run(&nodes[0].1).await;
    let (ledgers, heir) = &nodes[1];
    let gate = ledgers.gate.clone();
    let (close, closed) = std::sync::mpsc::channel::<()>();
    let (shut, is_shut) = tokio::sync::oneshot::channel();
    let keeper = std::thread::spawn(move || {
        let _held = gate.write();
        let _ = shut.send(());
        let _ = closed.recv();
    });
    is_shut.await.unwrap();
    let cordoned = async {
        while first.cordon("n3", "noisy disk").await.is_err() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(60), cordoned).await.expect("it is acknowledged");
    nodes[0].1.raft.transfer_leadership(Some("n2".into())).await.unwrap();
    let second = run(heir).await;
    let early = second.cordon("n1", "").await;
    assert!(matches!(early, Err(OverrideError::Request(RequestError::LedgerUnread { .. }))), "{early:?}");
    drop(close);
    keeper.join().unwrap();
    let known = async {
        while !second.last_overrides().cordoned.contains_key(&ServerId::from("n3")) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(60), known).await.expect("the order stands");
    for (_, node) in &nodes {
        node.supervisor.stop().await;
        node.raft.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whoever_asked_is_told_why_the_engine_takes_a_server_in_only_half_or_not_at_all() {
    let network = MemoryNetwork::new();
    let alone = async |id: &str| {
        let node = start(&network, &FakeApplication::knowing(&[id]), id).await;
        node.raft.bootstrap(Configuration::new(vec![Server::voter(id, format!("{id}:1"))])).await.unwrap();
        node.raft.metrics().wait_for(|metrics| metrics.ready).await.unwrap();
        node
    };
    let nodes = [alone("n1").await, alone("x").await];
    let [raft, stranger] = [&nodes[0].raft, &nodes[1].raft];
    let mut runs = nodes[0].supervisor.changes();
    let autopilot = runs.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    let before = raft.configuration();
    let refused = autopilot.add_server("x", "x:1").await.unwrap_err().to_string();
    for told in [
        raft.stats().cluster.unwrap().to_string(),
        stranger.stats().cluster.unwrap().to_string(),
        "clear its data directory".to_owned(),
    ] {
        assert!(refused.contains(&told), "{told} is not in: {refused}");
    }
    assert_eq!(raft.configuration(), before);

    // Nobody is there, and the engine is asked without autopilot, which would not promote it.
    nodes[0].supervisor.stop().await;
    raft.add_nonvoter("n2".into(), "n2:1".into(), None).await.unwrap();
    // One request must not hold all that it lacks.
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
    for node in &nodes {
        node.supervisor.stop().await;
        node.raft.shutdown().await;
    }
}

/// Servers of ours for the suite that every engine must pass.
struct Ours {
    network: MemoryNetwork,
    running: Vec<Arc<Raft>>,
}

#[async_trait]
impl TestCluster for Ours {
    fn adapters(&self) -> Vec<Arc<dyn Cluster>> {
        self.running.iter().map(|raft| Arc::clone(raft) as _).collect()
    }

    fn newcomer(&self) -> (ServerId, autopilot::ServerAddress) {
        ("n4".into(), "n4:1".into())
    }

    async fn start_newcomer(&mut self) {
        self.running.push(Arc::new(server(&self.network, "n4", Nothing).await));
    }

    async fn kill(&mut self, server: &Server) {
        let at = self.running.iter().position(|raft| *raft.id() == server.id).unwrap();
        self.running.remove(at).shutdown().await;
    }
}

#[tokio::test]
async fn our_raft_passes_the_suite_for_engines() {
    let mut ours = Ours { network: MemoryNetwork::new(), running: Vec::new() };
    let first = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}:1")));
    for voter in &first {
        ours.running.push(Arc::new(server(&ours.network, voter.id.as_str(), Nothing).await));
    }
    ours.running[0].bootstrap(Configuration::new(first.to_vec())).await.unwrap();
    cluster_conformance(&mut ours).await;
}
