//! Every call completes, even if the disk, state machine or transport hangs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raft::core::{ExpectedPeer, Peer, Request, Sequence};
use raft::storage::MemoryLog;
use raft::transport::{Inbox, MemoryNetwork, MemoryTransport, SnapshotState, Transport};
use raft::{
    Applied, Config, Configuration, Observation, ProposeError, Raft, Server, ServerAddress, ServerId,
};
use tokio::task::JoinSet;

use crate::support::{
    Cluster, CommandRecorder, Gate, GatedLog, RaftExt as _, address, memory_builder, wait_until, with_timeout,
};

/// A transport that silently drops all requests once its flag is set.
struct HangingTransport(MemoryTransport, Arc<AtomicBool>);

impl Transport for HangingTransport {
    fn start(&self, local: Peer, inbox: Inbox) {
        self.0.start(local, inbox);
    }

    fn local_address(&self) -> ServerAddress {
        self.0.local_address()
    }

    fn send(&self, to: &Peer, sequence: Sequence, request: Request, expected_peer: ExpectedPeer) {
        if !self.1.load(Ordering::Relaxed) {
            self.0.send(to, sequence, request, expected_peer);
        }
    }

    fn send_snapshot(
        &self,
        to: &Peer,
        sequence: Sequence,
        request: Request,
        expected_peer: ExpectedPeer,
        state: SnapshotState,
        checksum: Option<u64>,
    ) {
        if !self.1.load(Ordering::Relaxed) {
            self.0.send_snapshot(to, sequence, request, expected_peer, state, checksum);
        }
    }

    fn retain(&self, members: &[ServerId]) {
        self.0.retain(members);
    }

    fn shutdown(&self) {}
}

/// A leader whose disk, state machine and transport can be made to hang.
struct Fixture {
    raft: Raft,
    disk_gate: Gate,
    apply_gate: Gate,
    hanging: Arc<AtomicBool>,
    _others: Vec<Raft>,
}

async fn start_fixture(others: &[&str]) -> Fixture {
    let network = MemoryNetwork::new();
    let (disk_gate, hanging) = (Gate::default(), Arc::<AtomicBool>::default());
    let recorder = CommandRecorder::default();
    let apply_gate = recorder.apply_gate.clone();
    let raft = memory_builder("a", recorder)
        .log_store(GatedLog(MemoryLog::new(), disk_gate.clone()))
        .transport(HangingTransport(network.transport(address("a")), Arc::clone(&hanging)))
        .start()
        .await
        .unwrap();
    let mut running = Vec::new();
    let mut members = vec![Server::voter("a", address("a"))];
    for id in others {
        members.push(Server::voter(*id, address(id)));
        let other = memory_builder(id, CommandRecorder::default())
            // The others vote, but never campaign during a test.
            .config(Config {
                election_timeout: Duration::from_secs(60),
                disk_stall_limit: Duration::from_secs(60),
                ..Config::default()
            })
            .transport(network.transport(address(id)))
            .start()
            .await
            .unwrap();
        running.push(other);
    }
    raft.bootstrap(Configuration::new(members)).await.unwrap();
    raft.wait_until_ready().await;
    raft.propose("before").await.unwrap();
    Fixture { raft, disk_gate, apply_gate, hanging, _others: running }
}

/// The number of calls that [`spawn_every_call`] makes.
const CALL_KINDS: usize = 14;

/// Spawns one call of every kind. Each task returns the call's name and ignores its result.
fn spawn_every_call(calls: &mut JoinSet<&'static str>, raft: &Raft) {
    macro_rules! call {
        ($name:literal, $raft:ident => $call:expr) => {{
            let $raft = raft.clone();
            calls.spawn(async move {
                let _ = $call.await;
                $name
            });
        }};
    }
    call!("propose", r => r.propose("x"));
    call!("submit", r => r.submit("x"));
    call!("barrier", r => r.barrier());
    call!("linearizable_read", r => r.linearizable_read());
    call!("verify_leader", r => r.verify_leader());
    call!("add_nonvoter", r => r.add_nonvoter("z".into(), "z:1".into(), None));
    call!("add_voter", r => r.add_voter("y".into(), "y:1".into(), None));
    call!("remove_server", r => r.remove_server("z".into(), None));
    call!("snapshot", r => r.snapshot());
    call!("transfer_leadership", r => r.transfer_leadership(None));
    call!("bootstrap", r => r.bootstrap(Configuration::new(vec![Server::voter("a", "a:1")])));
    call!("lease_read", r => r.lease_read());
    call!("change_membership", r => r.change_membership(Vec::new(), None));
    call!("reload_config", r => r.reload_config(r.reloadable_config()));
}

async fn assert_all_complete(mut calls: JoinSet<&'static str>) {
    let mut completed = Vec::new();
    with_timeout("a call", async {
        while let Some(call) = calls.join_next().await {
            completed.push(call.unwrap());
        }
    })
    .await;
    assert!(completed.len() >= CALL_KINDS && completed.len().is_multiple_of(CALL_KINDS), "{completed:?}");
}

#[tokio::test]
async fn shutdown_completes_with_hung_disk() {
    let fixture = start_fixture(&[]).await;
    fixture.disk_gate.close();
    let mut calls = JoinSet::new();
    spawn_every_call(&mut calls, &fixture.raft);
    spawn_every_call(&mut calls, &fixture.raft);
    tokio::task::yield_now().await;
    with_timeout("the shutdown", fixture.raft.shutdown()).await;
    assert_all_complete(calls).await;
    fixture.disk_gate.open();
}

#[tokio::test]
async fn shutdown_completes_with_hung_state_machine() {
    let fixture = start_fixture(&[]).await;
    fixture.apply_gate.close();
    let stuck = tokio::spawn({
        let raft = fixture.raft.clone();
        async move { raft.propose("stuck").await }
    });
    let committed = fixture.raft.metrics().borrow().commit_index;
    fixture.raft.wait_for("the commit", |m| m.commit_index > committed).await;
    let mut calls = JoinSet::new();
    spawn_every_call(&mut calls, &fixture.raft);
    tokio::task::yield_now().await;
    with_timeout("the shutdown", fixture.raft.shutdown()).await;
    assert_all_complete(calls).await;
    let stuck = with_timeout("the stuck proposal", stuck)
        .await
        .unwrap()
        .expect_err("the command should not be applied");
    assert!(stuck.may_be_applied(), "the command was committed, but the error is: {stuck}");
    fixture.apply_gate.open();
}

#[tokio::test]
async fn calls_and_shutdown_complete_with_hung_transport() {
    let fixture = start_fixture(&["b", "c"]).await;
    fixture.hanging.store(true, Ordering::Relaxed);
    let mut calls = JoinSet::new();
    spawn_every_call(&mut calls, &fixture.raft);
    let refused = with_timeout("the proposal", fixture.raft.propose("x")).await;
    assert!(refused.is_err(), "committed without a quorum: {refused:?}");
    with_timeout("the shutdown", fixture.raft.shutdown()).await;
    assert_all_complete(calls).await;
}

#[tokio::test]
async fn queued_log_rewrite_fails_once_the_server_has_failed() {
    let Fixture { raft, disk_gate, apply_gate, .. } = start_fixture(&[]).await;
    let propose = |command: &'static str| {
        let raft = raft.clone();
        tokio::spawn(async move { raft.propose(command).await })
    };
    let before = raft.current_metrics().last.index;
    apply_gate.close();
    propose("panic");
    raft.wait_for("the commit", |m| m.commit_index > before).await;
    // The disk thread blocks in this write, so it never takes the rewrite from its queue.
    disk_gate.close();
    propose("blocked");
    raft.wait_for("the append", |m| m.last.index > m.commit_index).await;

    let fail_the_server = async {
        let second = raft.rewrite_log().await;
        assert!(matches!(second, Err(raft::RepairError::Busy)), "the first should be pending: {second:?}");
        apply_gate.open();
    };
    let both = async { tokio::join!(raft.rewrite_log(), fail_the_server) };
    let (rewritten, ()) = with_timeout("the rewrite", both).await;
    assert!(matches!(rewritten, Err(raft::RepairError::Stopped)), "{rewritten:?}");
    disk_gate.open();
}

#[tokio::test]
async fn state_machine_panic_is_reported_and_fails_calls() {
    let fixture = start_fixture(&[]).await;
    let mut observer =
        fixture.raft.observe(|observation| matches!(observation, Observation::StorageFailed { .. }));
    let lost = with_timeout("the proposal", fixture.raft.propose("panic"))
        .await
        .expect_err("the command should not be applied");
    assert!(lost.may_be_applied(), "{lost}");
    let observation = with_timeout("the observation", observer.next()).await;
    assert!(
        matches!(&observation, Some(Observation::StorageFailed { reason }) if reason.contains("panicked")),
        "{observation:?}"
    );
    fixture.raft.wait_for("the metrics", |m| m.storage_failed).await;
    let mut calls = JoinSet::new();
    spawn_every_call(&mut calls, &fixture.raft);
    assert_all_complete(calls).await;
    with_timeout("the shutdown", fixture.raft.shutdown()).await;
}

/// Proposes to isolated leaders until one returns `OutcomeUnknown`.
async fn propose_until_unknown(cluster: &Cluster) -> Vec<(String, Result<Applied, ProposeError>)> {
    let mut outcomes = Vec::new();
    loop {
        let leader = cluster.leader().await;
        cluster.network.isolate(address(leader.id));
        let data = format!("isolated {}", outcomes.len());
        let proposal = tokio::spawn({
            let (raft, data) = (leader.raft.clone(), data.clone());
            async move { raft.propose(data).await }
        });
        let others = cluster.servers.iter().filter(|server| server.id != leader.id);
        wait_until("a new leader", || others.clone().any(|server| server.raft.metrics().borrow().ready))
            .await;
        cluster.network.heal();
        let outcome = proposal.await.unwrap();
        let unknown = outcome == Err(ProposeError::OutcomeUnknown);
        outcomes.push((data, outcome));
        if unknown {
            return outcomes;
        }
    }
}

/// Leaders are isolated and a server stops while hundreds of calls are pending. Every client must get a response, and
/// no command reported as rejected may be applied (R19 in `tests/simulation/catalogue.md`).
#[tokio::test]
async fn every_call_completes_once_with_accurate_outcome() {
    let config = Config { snapshot_threshold: 40, trailing_logs: 5, ..Config::default() };
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
    let mut proposals = JoinSet::new();
    let mut calls = JoinSet::new();
    let mut number = 0;
    let mut spawn_load = |cluster: &Cluster| {
        for _ in 0..20 {
            for server in &cluster.servers {
                let (raft, data) = (server.raft.clone(), format!("proposal {number}"));
                number += 1;
                proposals.spawn(async move { (data.clone(), raft.propose(data).await) });
            }
        }
        for server in &cluster.servers {
            spawn_every_call(&mut calls, &server.raft);
        }
    };
    for iteration in 0..4 {
        let leader = cluster.leader().await;
        spawn_load(&cluster);
        tokio::time::sleep(Duration::from_millis(20 * iteration)).await;
        cluster.network.isolate(address(leader.id));
        spawn_load(&cluster);
        tokio::time::sleep(Duration::from_millis(600)).await;
        cluster.network.heal();
    }
    let isolated_outcomes = with_timeout("an unknown outcome", propose_until_unknown(&cluster)).await;
    let stopped = cluster.leader().await;
    spawn_load(&cluster);
    stopped.raft.shutdown().await;
    spawn_load(&cluster);
    assert_all_complete(calls).await;

    let mut outcomes = Vec::new();
    with_timeout("a proposal", async {
        while let Some(outcome) = proposals.join_next().await {
            outcomes.push(outcome.unwrap());
        }
    })
    .await;
    assert_eq!(outcomes.len(), number);
    outcomes.extend(isolated_outcomes);
    let stopped = stopped.id;
    let mut cluster = cluster;
    cluster.servers.retain(|server| server.id != stopped);
    let raft = cluster.leader().await.raft.clone();
    raft.propose("the end").await.expect("two of three should be a quorum");
    cluster
        .wait_for("the last command", |server| server.commands().iter().any(|line| line == "the end"))
        .await;
    let applied = cluster.servers[0].commands();
    let (mut done, mut refused, mut unknown) = (0, 0, 0);
    for (data, outcome) in outcomes {
        let occurrences = applied.iter().filter(|line| **line == data).count();
        match outcome {
            Ok(_) => {
                assert_eq!(occurrences, 1, "{data} was acknowledged");
                done += 1;
            }
            Err(error) if !error.may_be_applied() => {
                assert_eq!(occurrences, 0, "{data} was applied despite: {error}");
                refused += 1;
            }
            Err(error) => {
                assert!(occurrences <= 1, "{data} was applied {occurrences} times after: {error}");
                assert_eq!(error, ProposeError::OutcomeUnknown);
                unknown += 1;
            }
        }
    }
    assert!(done > 0 && refused > 0 && unknown > 0, "{done} done, {refused} refused, {unknown} unknown");
}
