//! A leader whose state machine hangs must not keep the cluster from serving clients (L12 in
//! `tests/simulation/catalogue.md`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raft::{Config, Executor, Observation, Operation};

use crate::support::{Cluster, CommandRecorder, RaftExt as _, Stores, with_timeout};

/// A new leader's state machine hangs on entries that earlier leaders committed. It serves no read of any kind until it
/// has caught up, and then every read sees all of them.
#[tokio::test]
async fn l12_leader_serves_no_read_until_caught_up() {
    let config = Config { lease_reads: true, ..Config::default() };
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], config.clone()).await;
    let successor = &cluster["b"];
    successor.machine.apply_gate.close();
    for n in 0..5 {
        cluster["a"].raft.propose(format!("{n}")).await.unwrap();
    }
    cluster["a"].raft.transfer_leadership(Some("b".into())).await.unwrap();
    let committed = successor.raft.wait_until_ready().await.commit_index;
    let confirmed = successor.raft.spawn(async |raft| raft.linearizable_read().await.unwrap());
    let leased = successor.raft.spawn(async |raft| raft.lease_read().await.unwrap().index);
    let barrier = successor.raft.spawn(async |raft| raft.barrier().await.is_ok());
    tokio::time::sleep(config.election_timeout / 2).await;
    assert!(!confirmed.is_finished() && !leased.is_finished() && !barrier.is_finished());
    assert_eq!(successor.commands(), Vec::<String>::new());
    successor.machine.apply_gate.open();
    let confirmed = with_timeout("the read", confirmed).await.unwrap();
    let leased = with_timeout("the lease read", leased).await.unwrap();
    assert!(confirmed >= committed && leased >= committed, "{confirmed}, {leased}, {committed}");
    assert!(with_timeout("the barrier", barrier).await.unwrap());
    assert_eq!(successor.commands(), ["0", "1", "2", "3", "4"]);
    cluster.shutdown().await;
}

/// Only the leader's state machine hangs, so leadership moves to a follower, which serves. The caller of the stalled
/// command stops waiting.
#[tokio::test(start_paused = true)]
async fn l12_hung_state_machine_transfers_leadership() {
    let config = Config::default();
    let limit = config.apply_stall_limit.unwrap();
    let hangs = Arc::<AtomicBool>::default();
    let shared = Arc::clone(&hangs);
    let executor = Executor::tasks(move |operation| match operation {
        Operation::Apply if shared.load(Ordering::SeqCst) => limit * 3 / 2,
        _ => Duration::ZERO,
    });
    let mut cluster = Cluster::in_memory(config);
    cluster
        .add_with("a", Stores::default(), CommandRecorder::default(), |builder| builder.executor(executor))
        .await;
    let cluster = cluster.with_voters(&["b", "c"]).await;
    let old = &cluster["a"].raft;
    let mut stalls = old.observe(|observation| matches!(observation, Observation::ApplyStalled { .. }));
    hangs.store(true, Ordering::SeqCst);
    let command = old.spawn(async |raft| raft.propose("slow").await);
    let Some(Observation::ApplyStalled { stalled, to }) = with_timeout("the stall", stalls.next()).await
    else {
        panic!("the leader stopped");
    };
    assert!(stalled > limit);
    let successor = &cluster[to.as_str()];
    successor.raft.wait_until_ready().await;
    with_timeout("a read on the new leader", successor.raft.linearizable_read()).await.unwrap();
    assert_eq!(successor.commands(), ["slow"]);
    std::assert_matches!(
        with_timeout("the command", command).await.unwrap(),
        Err(raft::ProposeError::OutcomeUnknown { .. })
    );
    hangs.store(false, Ordering::SeqCst);
    cluster.shutdown().await;
}
