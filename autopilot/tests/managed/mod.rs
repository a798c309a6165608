//! `ManagedRaft` on real Raft servers, at default settings.

mod directory;
mod embedding;
mod founding;
mod health;
mod joining;
mod ports;
mod stopping;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use autopilot::error::ManagedError;
use autopilot::ledger::{LedgerStateMachine, ReplicatedLedger};
use autopilot::overrides::LeaveResponse;
use autopilot::{Autopilot, ManagedRaft, RaftApplication, State};
use parking_lot::Mutex;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{CallError, Configuration, Executor, Operation, Raft, RaftBuilder, Server};
use tokio::time::timeout;

use self::ports::Ports;
use crate::support::servers::Ping;
use crate::support::{id, sleep_secs, wait_until};

/// A server's address is its id, unless a test chooses another.
#[derive(Default)]
struct Machines {
    network: MemoryNetwork,
    /// Takes the place of the network.
    ports: Option<Ports>,
    disks: BTreeMap<String, (MemoryLog, MemorySnapshots)>,
    ledgers: BTreeMap<String, ReplicatedLedger>,
    delays: Arc<Mutex<BTreeMap<String, (Operation, Duration)>>>,
}

impl Machines {
    fn with_ports() -> (Self, Ports) {
        let ports = Ports::default();
        (Self { ports: Some(ports.clone()), ..Self::default() }, ports)
    }

    /// Slows down one operation of a server.
    fn delay(&self, id: &str, operation: Operation, delay: Duration) {
        self.delays.lock().insert(id.to_owned(), (operation, delay));
    }

    fn parts(&mut self, id: &str, address: &str, machine: impl raft::StateMachine) -> RaftBuilder {
        let (log, snapshots) = self.disks.entry(id.to_owned()).or_default().clone();
        let (delays, key) = (self.delays.clone(), id.to_owned());
        let executor = Executor::tasks(move |operation| match delays.lock().get(&key) {
            Some((slow, delay)) if *slow == operation => *delay,
            _ => Duration::ZERO,
        });
        let parts = Raft::builder(id, machine).executor(executor).log_store(log).snapshots(snapshots);
        match &self.ports {
            Some(ports) => parts.transport(ports.transport(address)),
            None => parts.transport(self.network.transport(address)),
        }
    }

    async fn start(&mut self, id: &str) -> ManagedRaft {
        self.start_at(id, id).await
    }

    async fn start_at(&mut self, id: &str, address: &str) -> ManagedRaft {
        let (machine, ledger) = LedgerStateMachine::new(Ping);
        self.ledgers.insert(id.to_owned(), ledger.clone());
        let start = ManagedRaft::start_with(self.parts(id, address, machine), ledger.clone(), |raft| {
            let application = RaftApplication::new(raft, Duration::from_secs(5)).ledger(ledger);
            Autopilot::builder(raft.clone(), application)
        });
        start.await.unwrap()
    }

    /// Starts the voters n1, n2 and n3, of which the first leads.
    async fn three(&mut self) -> [ManagedRaft; 3] {
        let servers = [self.start("n1").await, self.start("n2").await, self.start("n3").await];
        let voters = ["n1", "n2", "n3"].map(|id| Server::voter(id, id));
        servers[0].raft().bootstrap(Configuration::new(voters.into())).await.unwrap();
        wait_for(&servers[1], |state| state.failure_tolerance == 1).await;
        servers
    }
}

async fn wait_for(server: &ManagedRaft, condition: impl Fn(&State) -> bool) {
    wait_until("the expected health", async || server.health().await.is_ok_and(|it| condition(&it.state)))
        .await;
}

fn rack(state: &State, server: &str) -> Option<String> {
    state.server(&id(server))?.meta.get("rack").cloned()
}

#[tokio::test(start_paused = true)]
async fn join_waits_for_a_cluster_and_works_through_a_follower() {
    let mut machines = Machines::default();
    let [n1, n2, n3] = [machines.start("n1").await, machines.start("n2").await, machines.start("n3").await];
    let mut joining = Box::pin(n2.join(["n1", "n2", "down"], &[("rack", "b")]));
    assert!(timeout(Duration::from_secs(60), &mut joining).await.is_err());
    assert!(!n1.raft().has_state() && !n2.raft().has_state(), "no cluster was created");
    let unknown = n2.health().await.unwrap_err().to_string();
    assert!(unknown.contains("n1: it has not joined") && unknown.contains("cannot reach down"), "{unknown}");

    n1.bootstrap().await.unwrap();
    joining.await.unwrap();
    let members = n1.raft().configuration();
    assert!(members.committed && members.configuration.server(&id("n2")).is_some());
    n3.join(["n2"], &[]).await.unwrap();
    assert_eq!(n3.propose("ping").await.unwrap().response, "pong");
    n1.join(["n1"], &[("rack", "a")]).await.unwrap();
    wait_for(&n3, |state| {
        let racks = ["n1", "n2", "n3"].map(|server| rack(state, server));
        state.voters.len() == 3 && racks == [Some("a".to_owned()), Some("b".to_owned()), None]
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn member_joins_at_a_new_address_but_a_duplicate_changes_nothing() {
    let mut machines = Machines::default();
    let [n1, _n2, n3] = machines.three().await;
    n3.join(["n1"], &[("rack", "c")]).await.unwrap();
    let disk = machines.disks.remove("n3").unwrap();
    let duplicate = machines.start_at("n3", "elsewhere").await;
    let error = duplicate.join(["n1"], &[("rack", "wrong")]).await.unwrap_err();
    assert!(matches!(error, ManagedError::Waiting { .. }), "{error:?}");
    duplicate.leave().await.unwrap();
    assert_eq!(rack(&n1.health().await.unwrap().state, "n3").as_deref(), Some("c"));

    n3.raft().shutdown().await;
    machines.disks.insert("n3".to_owned(), disk);
    let moved = machines.start_at("n3", "moved").await;
    moved.join([""; 0], &[("rack", "c")]).await.unwrap();
    moved.propose("ping").await.unwrap();
    wait_for(&n1, |state| {
        state.failure_tolerance == 1 && state.servers[&id("n3")].address.as_str() == "moved"
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn health_is_unknown_without_a_quorum_even_on_the_leader() {
    let mut machines = Machines::default();
    let [n1, n2, n3] = machines.three().await;
    sleep_secs(1).await;
    let (health, autopilot) = (n2.health().await.unwrap(), n1.supervisor().current().unwrap());
    assert_eq!((&health.state, &health.findings[..]), (&autopilot.state(), &autopilot.findings()[..]));
    assert!(health.age >= autopilot.now().since(health.state.at) && !health.age.is_zero());

    machines.network.isolate("n1");
    machines.network.isolate("n2");
    let results = tokio::join!(n1.health(), n2.health(), n3.health());
    assert!(matches!(results, (Err(_), Err(_), Err(_))), "{results:?}");
}

#[tokio::test(start_paused = true)]
async fn follower_gets_the_leaders_report_of_dead_servers() {
    let mut machines = Machines::default();
    let [n1, n2, n3] = machines.three().await;
    n3.raft().shutdown().await;
    wait_for(&n2, |state| !state.healthy).await;
    let report = n2.remove_dead_servers().await.unwrap();
    assert_eq!(report.kept.len(), 1);
    assert_eq!(report, n1.supervisor().current().unwrap().remove_dead_servers().await.unwrap());
    sleep_secs(10).await;
    assert_eq!(n2.remove_dead_servers().await.unwrap().removed[0].id, id("n3"));
}

#[tokio::test(start_paused = true)]
async fn one_server_stops_at_a_time() {
    let mut machines = Machines::default();
    let [n1, n2, n3] = machines.three().await;
    n1.stop().await.unwrap();
    assert_eq!(n1.propose("ping").await, Err(raft::ProposeError::Stopped));
    let term = n2.raft().current_metrics().term;
    for server in [&n2, &n3] {
        let error = server.stop().await.unwrap_err();
        assert_eq!(error.code(), Some("quorum-after"), "{error}");
        assert!(error.to_string().contains("n1 was approved to stop"), "{error}");
        server.propose("ping").await.unwrap();
    }
    assert_eq!(n2.raft().current_metrics().term, term, "a leader that may not stop stays the leader");

    let n1 = machines.start("n1").await;
    n1.join(["n2"], &[]).await.unwrap();
    n3.stop().await.unwrap();
    n1.propose("ping").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn server_without_peers_stops_and_leaves() {
    let mut machines = Machines::default();
    machines.start("n1").await.stop().await.unwrap();
    let n1 = machines.start("n1").await;
    assert!(
        matches!(n1.leave().await, Err(ManagedError::NoLeader { .. } | ManagedError::Stopped)),
        "it may be a member that has lost its disk"
    );
    n1.bootstrap().await.unwrap();
    n1.stop().await.unwrap();
    assert_eq!(machines.start("n1").await.leave().await, Ok(LeaveResponse::Last));

    let [n1, n2] = [machines.start("n1").await, machines.start("n2").await];
    n2.join(["n1"], &[]).await.unwrap();
    n2.raft().shutdown().await;
    n1.stop().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn leave_during_a_join_leaves_no_member_behind() {
    let mut machines = Machines::default();
    let [n1, _n2, _n3] = machines.three().await;
    machines.network.inject_faults(1, 5..=5, 0);
    for delay in (0..60).step_by(4) {
        let server = machines.start(&format!("new{delay}")).await;
        let leave = async {
            tokio::time::sleep(Duration::from_millis(delay)).await;
            server.leave().await
        };
        assert_eq!(tokio::join!(server.join(["n2"], &[("rack", "d")]), leave).1, Ok(LeaveResponse::Left));
        sleep_secs(1).await;
        assert_eq!(n1.raft().configuration().configuration.servers().len(), 3, "after {delay} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn join_continues_after_a_leave_that_fails() {
    let mut machines = Machines::default();
    let [n1, n2] = [machines.start("n1").await, machines.start("n2").await];
    let leave = async {
        n2.leave().await.unwrap_err();
        n1.bootstrap().await.unwrap();
    };
    assert_eq!(tokio::join!(n2.join(["n1"], &[]), leave).0, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn added_server_takes_the_address_of_a_failed_member_but_not_of_one_that_pauses() {
    let mut machines = Machines::default();
    let [n1, n2, _n3] = machines.three().await;
    machines.network.isolate("n2");
    let resume = async {
        sleep_secs(4).await;
        machines.network.heal();
    };
    assert_eq!(
        tokio::join!(n1.add_server("typo", "n2"), resume).0.unwrap_err().code(),
        Some("invalid-request")
    );

    n2.raft().shutdown().await;
    n1.add_server("n4", "n2").await.unwrap();
    assert!(n1.raft().configuration().configuration.server(&id("n2")).is_none());
}

#[tokio::test(start_paused = true)]
async fn requests_do_not_act_on_another_member_by_mistake() {
    let mut machines = Machines::default();
    let [n1, n2, n3] = machines.three().await;
    assert_eq!(n3.add_server("typo", "n2").await.unwrap_err().code(), Some("invalid-request"));
    n3.raft().shutdown().await;
    let copy = machines.start_at("n3", "elsewhere").await;
    for error in [copy.stop().await.unwrap_err(), copy.leave().await.unwrap_err()] {
        assert_eq!(error.code(), Some("not-member"));
    }
    assert_eq!(n2.raft().configuration().configuration.voters().count(), 3);
    assert!(n1.supervisor().current().unwrap().last_overrides().is_empty());
}

#[tokio::test(start_paused = true)]
async fn leader_leaves_and_returns_only_on_request() {
    let mut machines = Machines::default();
    let [n1, n2, _n3] = machines.three().await;
    assert_eq!(n1.leave().await, Ok(LeaveResponse::Left));
    assert_eq!(n2.raft().configuration().configuration.servers().len(), 2);

    let n1 = machines.start("n1").await;
    let error = n1.join(["n2"], &[]).await.unwrap_err();
    assert_eq!(error.code(), Some("kept-out"));
    assert!(error.to_string().contains("call `add_server`"), "{error}");
    n2.add_server("n1", "n1").await.unwrap();
    n1.join(["n2"], &[]).await.unwrap();
    wait_for(&n1, |state| state.failure_tolerance == 1).await;
}

#[tokio::test(start_paused = true)]
async fn leave_survives_the_loss_of_its_response() {
    let mut machines = Machines::default();
    let [n1, _n2, n3] = machines.three().await;
    let lose_response = async {
        let mut status = n1.raft().status_changes();
        status.wait_for(|it| it.configuration.servers().len() == 2).await.unwrap();
        machines.network.cut("n1", "n3");
        sleep_secs(3).await;
        machines.network.heal();
    };
    machines.network.inject_faults(1, 5..=5, 0);
    assert_eq!(tokio::join!(n3.leave(), lose_response).0, Ok(LeaveResponse::Left));
}

#[tokio::test(start_paused = true)]
async fn under_a_leader_without_the_handle_only_a_member_joins_and_no_ledger_reaches_it() {
    let mut machines = Machines::default();
    let plain = machines.parts("n1", "n1", Ping).start().await.unwrap();
    let n2 = machines.start("n2").await;
    plain
        .bootstrap(Configuration::new(vec![Server::voter("n1", "n1"), Server::voter("n2", "n2")]))
        .await
        .unwrap();
    n2.join(["n1"], &[]).await.unwrap();
    let new = machines.start("n3").await;
    for result in [new.join(["n2"], &[]).await, n2.stop().await] {
        assert!(matches!(result, Err(ManagedError::Unsupported { .. })), "{result:?}");
    }

    // `Ping` would fail on a ledger. While n1 is down, nothing shows whether it has the state machine for one.
    plain.add_voter("n3".into(), "n3".into(), None).await.unwrap();
    plain.shutdown().await;
    sleep_secs(15).await;
    let findings = n2.health().await.unwrap().findings;
    assert!(findings.iter().any(|it| it.code == "ledger-wrapper"), "{findings:?}");
    let plain = machines.parts("n1", "n1", Ping).start().await.unwrap();
    let index = n2.propose("ping").await.unwrap().id.index;
    wait_until("n1 has caught up", async || plain.current_metrics().applied_index >= index).await;
}
