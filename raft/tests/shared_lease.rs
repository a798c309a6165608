//! A lease read can share the result of an earlier one, and then completes without waiting for the server's event loop.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use raft::{Config, Executor, LeaseRead, Operation, Raft, RaftBuilder, ReadError};

use crate::support::{Cluster, CommandRecorder, Stores};

const APPLY_TIME: Duration = Duration::from_millis(100);

/// Starts three servers. The first is the leader, and has served a lease read that later ones can share.
async fn cluster() -> Vec<Raft> {
    let mut cluster = Cluster::in_memory(Config { lease_reads: true, ..Config::default() });
    // Only the leader's state machine is slow.
    let delay = |operation| if operation == Operation::Apply { APPLY_TIME } else { Duration::ZERO };
    let slow = |builder: RaftBuilder| builder.executor(Executor::tasks(delay));
    cluster.add_with("a", Stores::default(), CommandRecorder::default(), slow).await;
    let cluster = cluster.with_voters(&["b", "c"]).await;
    let servers: Vec<Raft> = cluster.servers.into_iter().map(|server| server.raft).collect();
    let leader = &servers[0];
    // Heartbeats grant the lease, and advertise follower reads.
    tokio::time::sleep(APPLY_TIME).await;
    leader.barrier().await.unwrap();
    assert!(leader.lease_read().await.unwrap().is_by_lease());
    assert!(try_shared_read(leader).is_some_and(|read| read.is_valid()));
    servers
}

/// Returns a lease read if it completes on the first poll, which only a shared one does.
fn try_shared_read(raft: &Raft) -> Option<LeaseRead> {
    match pin!(raft.lease_read()).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(read) => read.ok(),
        Poll::Pending => None,
    }
}

#[tokio::test(start_paused = true)]
async fn read_includes_write_visible_on_follower() {
    let servers = cluster().await;
    let write = servers[0].submit("x").await.unwrap().id.index;
    while servers[1].linearizable_read().await.unwrap() < write {}
    assert!(try_shared_read(&servers[0]).is_none(), "the leader has not applied the write");
    let (first, second) = tokio::join!(servers[0].lease_read(), async {
        tokio::time::sleep(APPLY_TIME / 100).await;
        try_shared_read(&servers[0])
    });
    assert!(second.is_none(), "a read that waits for the state machine is not shared");
    assert_eq!(first.unwrap().index, write);
}

#[tokio::test(start_paused = true)]
async fn no_read_is_shared_after_a_transfer() {
    let servers = cluster().await;
    servers[0].transfer_leadership(None).await.unwrap();
    assert!(try_shared_read(&servers[0]).is_none());
}

#[tokio::test(start_paused = true)]
async fn no_read_is_shared_after_a_shutdown() {
    let servers = cluster().await;
    servers[0].shutdown().await;
    assert!(matches!(servers[0].lease_read().await, Err(ReadError::Stopped)));
}

#[tokio::test(start_paused = true)]
async fn read_is_renewed_before_lease_expires() {
    let servers = cluster().await;
    let step = Config::default().election_timeout / 10;
    for _ in 0..30 {
        let read = servers[0].lease_read().await.unwrap();
        tokio::time::sleep(step).await;
        assert!(read.is_by_lease() && read.is_valid());
    }
}

#[tokio::test(start_paused = true)]
async fn promise_outlasts_restarts_with_other_settings() {
    let config = Config { lease_reads: true, election_timeout: Duration::from_secs(4), ..Config::default() };
    let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
    cluster.leader().await.raft.barrier().await.unwrap();
    cluster.config = Config::default();
    cluster.restart_all().await;
    for is_promised in [true, false] {
        let restarted = tokio::time::Instant::now();
        cluster.restart_all().await;
        cluster.leader().await.raft.barrier().await.unwrap();
        assert_eq!(restarted.elapsed() >= Duration::from_secs(4), is_promised);
        tokio::time::sleep(APPLY_TIME).await;
    }
}
