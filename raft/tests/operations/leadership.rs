//! Watching leadership, and losing it to a disk failure.

use std::time::Duration;

use raft::storage::MemoryLog;
use raft::testing::{Faults, Operation};
use raft::{Config, Leadership, ProposeError};

use crate::support::{
    Cluster, CommandRecorder, RaftExt as _, TestServer, memory_builder, start_single, with_timeout,
};

#[tokio::test(start_paused = true)]
async fn disk_failure_stops_participation() {
    let faults = Faults::new();
    let log = MemoryLog::new();
    let builder = || memory_builder("a", CommandRecorder::default()).log_store(faults.store(log.clone()));
    let raft = start_single(builder()).await;
    raft.propose("kept").await.unwrap();
    faults.fail(Operation::Write, 1);
    raft.propose("the last").await.expect("the fault should skip one write");
    let lost = with_timeout("the response", raft.propose("lost")).await.expect_err("the write should fail");
    assert!(lost.may_be_applied(), "{lost}");
    raft.wait_for("the storage failure", |m| m.storage_failed).await;
    assert_eq!(raft.propose("x").await, Err(ProposeError::Stopped));
    raft.shutdown().await;

    faults.fail(Operation::Recover, 0);
    let again = builder().start().await;
    assert!(matches!(again, Err(raft::StartError::Storage(_))), "{again:?}");
}

#[tokio::test(start_paused = true)]
async fn slow_leadership_subscriber_sees_latest_state() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let first = cluster.leader().await;
    let mut watch = first.raft.leadership();
    assert!(matches!(watch.next().await, Some(Leadership::Leader { .. })));
    let others: Vec<&TestServer> = cluster.servers.iter().filter(|server| server.id != first.id).collect();
    let mut from = first;
    for to in [others[0], first, others[1]] {
        with_timeout("the transfer", from.raft.transfer_leadership(Some(to.id.into()))).await.unwrap();
        to.raft.wait_for("readiness", |m| m.ready && m.has_current_term_entry()).await;
        from = to;
    }
    let follows = |m: &raft::Metrics| m.leader.as_ref().is_some_and(|l| l.id == others[1].id.into());
    first.raft.wait_for("the new leader", follows).await;
    let observed = with_timeout("the latest state", watch.next()).await;
    let Some(Leadership::Follower { leader: Some(leader) }) = observed else { panic!("{observed:?}") };
    assert_eq!((leader.id, leader.address), (others[1].id.into(), others[1].raft.address().clone()));
    // No older state is queued behind it.
    assert!(tokio::time::timeout(Duration::from_millis(50), watch.next()).await.is_err());
}
