//! Every call completes, even if the disk, state machine or transport hangs.

use std::time::Duration;

use raft::internals::Repairs;
use raft::storage::MemoryLog;
use raft::{Applied, Config, Observation, ProposeError, Raft};
use tokio::task::JoinHandle;

use crate::support::{
    Cluster, CommandRecorder, Gate, GatedLog, HookedTransport, RaftExt as _, Stores, address, memory_builder,
    no_elections, start_single, voters, wait_until, with_timeout,
};

/// Starts a single voter. Also returns the gates that block its disk and its state machine.
async fn start() -> (Raft, Gate, Gate) {
    let disk_gate = Gate::default();
    let recorder = CommandRecorder::default();
    let builder = memory_builder("a", recorder.clone());
    let raft = start_single(builder.log_store(GatedLog(MemoryLog::new(), disk_gate.clone()))).await;
    raft.propose("before").await.unwrap();
    (raft, disk_gate, recorder.apply_gate)
}

/// Spawns one call of every kind, and ignores the results.
fn spawn_every_call(raft: &Raft) -> Vec<JoinHandle<()>> {
    vec![
        raft.spawn(async |raft| _ = raft.propose("x").await),
        raft.spawn(async |raft| _ = raft.submit("x").await),
        raft.spawn(async |raft| _ = raft.barrier().await),
        raft.spawn(async |raft| _ = raft.linearizable_read().await),
        raft.spawn(async |raft| _ = raft.verify_leader().await),
        raft.spawn(async |raft| _ = raft.add_nonvoter("z".into(), "z:1".into(), None).await),
        raft.spawn(async |raft| _ = raft.add_voter("y".into(), "y:1".into(), None).await),
        raft.spawn(async |raft| _ = raft.remove_server("z".into(), None).await),
        raft.spawn(async |raft| _ = raft.snapshot().await),
        raft.spawn(async |raft| _ = raft.transfer_leadership(None).await),
        raft.spawn(async |raft| _ = raft.bootstrap(voters(&["a"])).await),
        raft.spawn(async |raft| _ = raft.lease_read().await),
        raft.spawn(async |raft| _ = raft.change_membership(Vec::new(), None).await),
        raft.spawn(async |raft| _ = raft.reload_config(raft.reloadable_config()).await),
    ]
}

/// Skips the seconds for which a shutdown waits for a hung thread.
async fn shut_down_hung_server(raft: &Raft) {
    tokio::time::pause();
    with_timeout("the shutdown", raft.shutdown()).await;
    tokio::time::resume();
}

async fn assert_all_complete(calls: Vec<JoinHandle<()>>) {
    for (number, call) in calls.into_iter().enumerate() {
        with_timeout(&format!("call {number}"), call).await.unwrap();
    }
}

#[tokio::test]
async fn shutdown_completes_with_hung_disk() {
    let (raft, disk_gate, _) = start().await;
    disk_gate.close();
    let mut calls = spawn_every_call(&raft);
    calls.extend(spawn_every_call(&raft));
    disk_gate.reached().await;
    shut_down_hung_server(&raft).await;
    assert_all_complete(calls).await;
    disk_gate.open();
}

#[tokio::test]
async fn shutdown_completes_with_hung_state_machine() {
    let (raft, _, apply_gate) = start().await;
    apply_gate.close();
    let stuck = raft.spawn(async |raft| raft.propose("stuck").await);
    apply_gate.reached().await;
    let calls = spawn_every_call(&raft);
    tokio::task::yield_now().await;
    shut_down_hung_server(&raft).await;
    assert_all_complete(calls).await;
    let stuck = with_timeout("the stuck proposal", stuck)
        .await
        .unwrap()
        .expect_err("the command should not be applied");
    assert!(stuck.may_be_applied(), "the command was committed, but the error is: {stuck}");
    apply_gate.open();
}

#[tokio::test(start_paused = true)]
async fn calls_and_shutdown_complete_with_hung_transport() {
    let mut cluster = Cluster::in_memory(Config::default());
    let transport = HookedTransport::new(&cluster.network, "a");
    let machine = CommandRecorder::default();
    cluster.add_with("a", Stores::default(), machine, |builder| builder.transport(transport.clone())).await;
    // The others vote, but never campaign.
    cluster.config = no_elections();
    let cluster = cluster.with_voters(&["b", "c"]).await;
    let raft = cluster["a"].raft.clone();
    raft.propose("before").await.unwrap();
    transport.set_filter(|_, _, _| false);
    let calls = spawn_every_call(&raft);
    let refused = with_timeout("the proposal", raft.propose("x")).await;
    assert!(refused.is_err(), "committed without a quorum: {refused:?}");
    with_timeout("the shutdown", raft.shutdown()).await;
    assert_all_complete(calls).await;
}

#[tokio::test]
async fn queued_log_rewrite_fails_once_the_server_has_failed() {
    let (raft, disk_gate, apply_gate) = start().await;
    let propose = |command: &'static str| raft.spawn(async move |raft| raft.propose(command).await);
    apply_gate.close();
    propose("panic");
    apply_gate.reached().await;
    // The disk thread blocks in this write, so it never takes the rewrite from its queue.
    disk_gate.close();
    propose("blocked");
    disk_gate.reached().await;

    let fail_the_server = async {
        let second = Repairs(&raft).rewrite_log().await;
        assert!(matches!(second, Err(raft::RepairError::Busy)), "the first should be pending: {second:?}");
        apply_gate.open();
    };
    let both = async { tokio::join!(Repairs(&raft).rewrite_log(), fail_the_server) };
    let (rewritten, ()) = with_timeout("the rewrite", both).await;
    assert!(matches!(rewritten, Err(raft::RepairError::Stopped)), "{rewritten:?}");
    disk_gate.open();
}

#[tokio::test]
async fn state_machine_panic_is_reported_and_fails_calls() {
    let (raft, ..) = start().await;
    let mut observer = raft.observe(|observation| matches!(observation, Observation::StorageFailed { .. }));
    let lost = with_timeout("the proposal", raft.propose("panic"))
        .await
        .expect_err("the command should not be applied");
    assert!(lost.may_be_applied(), "{lost}");
    let observation = with_timeout("the observation", observer.next()).await;
    assert!(
        matches!(&observation, Some(Observation::StorageFailed { reason }) if reason.contains("injected panic")),
        "{observation:?}"
    );
    raft.wait_for("the metrics", |m| m.storage_failed).await;
    let calls = spawn_every_call(&raft);
    assert_all_complete(calls).await;
    with_timeout("the shutdown", raft.shutdown()).await;
}

/// Proposes to isolated leaders until one returns `OutcomeUnknown`.
async fn propose_until_unknown(cluster: &Cluster) -> Vec<(String, Result<Applied, ProposeError>)> {
    let mut outcomes = Vec::new();
    loop {
        let leader = cluster.leader().await;
        cluster.network.isolate(address(leader.id));
        let data = format!("isolated {}", outcomes.len());
        let command = data.clone();
        let proposal = leader.raft.spawn(async move |raft| raft.propose(command).await);
        let others = cluster.servers.iter().filter(|server| server.id != leader.id);
        wait_until("a new leader", || others.clone().any(|server| server.raft.metrics().borrow().ready))
            .await;
        cluster.network.heal();
        let outcome = proposal.await.unwrap();
        let unknown = matches!(outcome, Err(ProposeError::OutcomeUnknown { .. }));
        outcomes.push((data, outcome));
        if unknown {
            return outcomes;
        }
    }
}

/// Leaders are isolated and a server stops while hundreds of calls are pending. Every client must get a response, and
/// no command reported as rejected may be applied (R19 in `tests/simulation/catalogue.md`).
#[tokio::test(start_paused = true)]
async fn every_call_completes_once_with_accurate_outcome() {
    let config = Config { snapshot_threshold: 40, trailing_logs: 5, ..Config::default() };
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
    let mut proposals = Vec::new();
    let mut calls = Vec::new();
    let mut spawn_load = |cluster: &Cluster| {
        for _ in 0..20 {
            for server in &cluster.servers {
                let data = format!("proposal {}", proposals.len());
                proposals.push(server.raft.spawn(async move |raft| (data.clone(), raft.propose(data).await)));
            }
        }
        calls.extend(cluster.servers.iter().flat_map(|server| spawn_every_call(&server.raft)));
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
    let mut outcomes = with_timeout("an unknown outcome", propose_until_unknown(&cluster)).await;
    let stopped = cluster.leader().await;
    spawn_load(&cluster);
    stopped.raft.shutdown().await;
    spawn_load(&cluster);
    assert_all_complete(calls).await;

    for proposal in proposals {
        outcomes.push(with_timeout("a proposal", proposal).await.unwrap());
    }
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
                std::assert_matches!(error, ProposeError::OutcomeUnknown { .. });
                unknown += 1;
            }
        }
    }
    assert!(done > 0 && refused > 0 && unknown > 0, "{done} done, {refused} refused, {unknown} unknown");
}
