//! A leader whose state machine hangs or fails must not keep the cluster from serving clients (L12 in
//! `tests/simulation/catalogue.md`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raft::{Config, Executor, Observation, Operation, Role};

use crate::support::{
    Cluster, RaftExt as _, Stores, TestServer, bootstrap_all, wait_for_leader, with_timeout,
};

/// A new leader's state machine hangs on entries that earlier leaders committed. It serves no read of any kind until it
/// has caught up, and then every read sees all of them.
#[tokio::test]
async fn l12_leader_serves_no_read_until_caught_up() {
    let config = Config { lease_reads: true, ..Config::default() };
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], config.clone()).await;
    let servers = &cluster.servers;
    let old = wait_for_leader(servers).await;
    let successor = (old + 1) % 3;
    servers[successor].recorder.apply_gate.close();
    for n in 0..5 {
        servers[old].raft.propose(format!("{n}")).await.unwrap();
    }
    let id = servers[successor].raft.id().clone();
    servers[old].raft.transfer_leadership(Some(id)).await.unwrap();
    let committed = servers[successor].raft.wait_until_ready().await.commit_index;
    let (confirmed, leased, barrier) = {
        let raft = servers[successor].raft.clone();
        let (for_lease, for_barrier) = (raft.clone(), raft.clone());
        (
            tokio::spawn(async move { raft.linearizable_read().await.expect("the leader should stay") }),
            tokio::spawn(async move { for_lease.lease_read().await.expect("the leader should stay").index }),
            tokio::spawn(async move { for_barrier.barrier().await.is_ok() }),
        )
    };
    tokio::time::sleep(config.election_timeout / 2).await;
    assert!(!confirmed.is_finished() && !leased.is_finished() && !barrier.is_finished());
    assert_eq!(servers[successor].commands(), Vec::<String>::new());
    servers[successor].recorder.apply_gate.open();
    let confirmed = with_timeout("the read", confirmed).await.unwrap();
    let leased = with_timeout("the lease read", leased).await.unwrap();
    assert!(confirmed >= committed && leased >= committed, "{confirmed}, {leased}, {committed}");
    assert!(with_timeout("the barrier", barrier).await.unwrap());
    assert_eq!(servers[successor].commands(), ["0", "1", "2", "3", "4"]);
    cluster.shutdown().await;
}

/// Only the leader's state machine hangs, so leadership moves to a follower, which serves. The stalled command still
/// gets its response once it is applied.
#[tokio::test(start_paused = true)]
async fn l12_hung_state_machine_transfers_leadership() {
    let config = Config::default();
    let limit = config.apply_stall_limit.unwrap();
    let hangs: [Arc<AtomicBool>; 3] = Default::default();
    let executors = hangs.clone().map(|hangs| {
        Executor::tasks(move |operation| match operation {
            Operation::Apply if hangs.load(Ordering::SeqCst) => limit * 3 / 2,
            _ => Duration::ZERO,
        })
    });
    let mut cluster = Cluster::new(&[], config).await;
    for (id, executor) in ["a", "b", "c"].into_iter().zip(executors) {
        let configure = |builder| cluster.configure(id, builder).executor(executor);
        let server = TestServer::start(id, Stores::default(), configure).await;
        cluster.servers.push(server);
    }
    let servers = &cluster.servers;
    bootstrap_all(servers).await;
    let old = wait_for_leader(servers).await;
    let mut stalls =
        servers[old].raft.observe(|observation| matches!(observation, Observation::ApplyStalled { .. }));
    hangs[old].store(true, Ordering::SeqCst);
    let raft = servers[old].raft.clone();
    let command = tokio::spawn(async move { raft.propose("slow").await });
    let Some(Observation::ApplyStalled { stalled, to }) = with_timeout("the stall", stalls.next()).await
    else {
        panic!("the leader stopped");
    };
    assert!(stalled > limit);
    let successor = servers.iter().find(|server| *server.raft.id() == to).unwrap();
    successor.raft.wait_until_ready().await;
    with_timeout("a read on the new leader", successor.raft.linearizable_read()).await.unwrap();
    assert_eq!(successor.commands(), ["slow"]);
    assert!(!command.is_finished(), "the proposal returned before it was applied");
    hangs[old].store(false, Ordering::SeqCst);
    with_timeout("the command", command).await.unwrap().expect("the stalled command should succeed");
    cluster.shutdown().await;
}

/// Only the leader's state machine fails, so leadership moves to a follower.
#[tokio::test]
async fn l12_failed_state_machine_steps_leader_down() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let servers = &cluster.servers;
    let old = wait_for_leader(servers).await;
    servers[old].raft.propose("kept").await.unwrap();
    // Holds the followers back, so that only the leader panics on the next command.
    let others = [(old + 1) % 3, (old + 2) % 3];
    others.iter().for_each(|other| servers[*other].recorder.apply_gate.close());
    let raft = servers[old].raft.clone();
    let outcome = with_timeout("the command", raft.propose("panic")).await;
    assert!(outcome.is_err_and(|error| error.may_be_applied()), "the outcome should be unknown");
    raft.wait_for("stepping down", |m| m.storage_failed && m.role != Role::Leader).await;
    assert!(raft.linearizable_read().await.is_err(), "a failed server served a read");
    assert!(raft.lease_read().await.is_err());
    let new = wait_for_leader(servers).await;
    assert_ne!(new, old);
    others.iter().for_each(|other| servers[*other].recorder.apply_gate.open());
    cluster.shutdown().await;
}
