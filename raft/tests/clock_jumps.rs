//! A server's clock jumps while the runtime's timers do not: forward, as after a suspend, or backward, which is a
//! fault.
//!
//! No lease may stay valid once another leader can be elected (L06 in `tests/simulation/catalogue.md`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raft::{Clock, Config, Leadership, LeaseRead, Observation, RaftBuilder, Time};
use tokio::time::{Instant, sleep};

use crate::support::{Cluster, CommandRecorder, Stores, address, executor};

const HOUR_MS: u64 = 3_600_000;

/// Starts a leader `a` and these followers. Returns a read that the lease served, and the offset of the leader's clock
/// in milliseconds, initially one hour.
async fn start(followers: &[&'static str]) -> (Cluster, LeaseRead, Arc<AtomicU64>) {
    let offset = Arc::new(AtomicU64::new(HOUR_MS));
    let shared = Arc::clone(&offset);
    let start = Instant::now();
    let clock = Clock::new(move || Time::from_millis(shared.load(Ordering::SeqCst)) + start.elapsed());
    let mut cluster = Cluster::in_memory(Config { lease_reads: true, ..Config::default() });
    let jumping = |builder: RaftBuilder| builder.executor(executor().with_clock(clock));
    cluster.add_with("a", Stores::default(), CommandRecorder::default(), jumping).await;
    let cluster = cluster.with_voters(followers).await;
    sleep(Duration::from_secs(1)).await;
    let read = cluster["a"].raft.lease_read().await.unwrap();
    assert!(read.is_by_lease() && read.is_valid());
    (cluster, read, offset)
}

#[tokio::test(start_paused = true)]
async fn l06_suspended_leader_loses_lease_and_steps_down() {
    let (cluster, read, offset) = start(&["b", "c"]).await;
    let raft = &cluster["a"].raft;
    let election_timeout = cluster.config.election_timeout;
    let mut leadership = raft.leadership();
    assert!(matches!(leadership.next().await, Some(Leadership::Leader { .. })));
    // Prevents followers from renewing the lease.
    cluster.network.isolate(address("a"));

    offset.fetch_add(u64::try_from(election_timeout.as_millis()).unwrap(), Ordering::SeqCst);

    assert!(!read.is_valid(), "the lease should expire when the clock jumps");
    if let Ok(read) = raft.lease_read().await {
        panic!("an isolated leader served a read: {read:?}");
    }
    let change = tokio::time::timeout(election_timeout / 2, leadership.next()).await;
    assert!(matches!(change, Ok(Some(Leadership::Follower { .. }))), "{change:?}");
}

#[tokio::test(start_paused = true)]
async fn l06_backward_clock_jump_invalidates_lease() {
    let (cluster, read, offset) = start(&[]).await;
    let raft = &cluster["a"].raft;
    let mut faults = raft.observe(|observation| matches!(observation, Observation::ClockWentBack { .. }));

    offset.fetch_sub(HOUR_MS, Ordering::SeqCst);

    assert!(!read.is_valid(), "the lease should be invalid after a backward jump");
    let read = raft.lease_read().await.expect("the read should fall back to a quorum check");
    assert!(!read.is_by_lease());
    assert!(matches!(faults.next().await, Some(Observation::ClockWentBack { .. })));
    offset.fetch_add(HOUR_MS, Ordering::SeqCst);
    let read = raft.lease_read().await.expect("the read should fall back to a quorum check");
    assert!(!read.is_by_lease(), "leases should stay disabled for the rest of the term");
}
