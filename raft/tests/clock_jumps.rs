//! A server's clock jumps while the runtime's timers do not: forward, as after a suspend, or backward, which is a
//! fault.
//!
//! No lease may stay valid once another leader can be elected (L06 in `tests/simulation/catalogue.md`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raft::transport::MemoryNetwork;
use raft::{Clock, Config, Executor, Leadership, LeaseRead, Observation, Raft};

use crate::support::{Cluster, CommandRecorder, address, memory_builder, start_single};

const HOUR: Duration = Duration::from_secs(3600);

/// The system clock plus an adjustable offset, initially one hour.
#[derive(Clone)]
struct JumpingClock(Arc<AtomicU64>);

impl JumpingClock {
    fn new() -> Self {
        let clock = Self(Arc::default());
        clock.jump_forward(HOUR);
        clock
    }

    fn jump_forward(&self, time: Duration) {
        self.0.fetch_add(u64::try_from(time.as_nanos()).unwrap(), Ordering::SeqCst);
    }

    fn jump_back(&self, time: Duration) {
        self.0.fetch_sub(u64::try_from(time.as_nanos()).unwrap(), Ordering::SeqCst);
    }

    fn clock(&self) -> Clock {
        let (system, offset) = (Clock::system(), Arc::clone(&self.0));
        Clock::new(move || system.now() + Duration::from_nanos(offset.load(Ordering::SeqCst)))
    }
}

/// Starts a single-voter cluster on a [`JumpingClock`].
async fn start_single_voter(network: &MemoryNetwork, config: &Config) -> (Raft, JumpingClock) {
    let time = JumpingClock::new();
    let builder = memory_builder("a", CommandRecorder::default())
        .config(config.clone())
        .transport(network.transport(address("a")));
    let raft = start_single(builder.executor(Executor::threads().with_clock(time.clock()))).await;
    (raft, time)
}

/// Starts a leader on a [`JumpingClock`] and two followers on the cluster's clock.
async fn start_with_followers(config: &Config) -> (Cluster, Raft, JumpingClock) {
    let cluster = Cluster::new(&["b", "c"], config.clone()).await;
    let (raft, time) = start_single_voter(&cluster.network, config).await;
    for id in ["b", "c"] {
        raft.add_voter(id.into(), address(id).into(), None).await.unwrap();
    }
    (cluster, raft, time)
}

/// Retries until a read is served by a valid lease.
async fn valid_lease_read(raft: &Raft) -> LeaseRead {
    loop {
        let read = raft.lease_read().await.unwrap();
        if read.is_by_lease() && read.is_valid() {
            return read;
        }
    }
}

#[tokio::test]
async fn l06_suspended_leader_loses_lease_and_steps_down() {
    let config = Config { lease_reads: true, ..Config::default() };
    let (cluster, raft, time) = start_with_followers(&config).await;
    let read = valid_lease_read(&raft).await;
    let mut leadership = raft.leadership();
    assert!(matches!(leadership.next().await, Some(Leadership::Leader { .. })));
    // Prevents followers from renewing the lease.
    cluster.network.isolate(address("a"));

    time.jump_forward(config.election_timeout);

    assert!(!read.is_valid(), "the lease should expire when the clock jumps");
    if let Ok(read) = raft.lease_read().await {
        panic!("an isolated leader served a read: {read:?}");
    }
    let change = tokio::time::timeout(config.election_timeout / 2, leadership.next()).await;
    assert!(matches!(change, Ok(Some(Leadership::Follower { .. }))), "{change:?}");
}

#[tokio::test]
async fn l06_backward_clock_jump_invalidates_lease() {
    let config = Config { lease_reads: true, ..Config::default() };
    let (raft, time) = start_single_voter(&MemoryNetwork::new(), &config).await;
    let mut faults = raft.observe(|observation| matches!(observation, Observation::ClockWentBack { .. }));
    let read = valid_lease_read(&raft).await;

    time.jump_back(HOUR);

    assert!(!read.is_valid(), "the lease should be invalid after a backward jump");
    let read = raft.lease_read().await.expect("the read should fall back to a quorum check");
    assert!(!read.is_by_lease());
    assert!(matches!(faults.next().await, Some(Observation::ClockWentBack { .. })));
    time.jump_forward(HOUR);
    let read = raft.lease_read().await.expect("the read should fall back to a quorum check");
    assert!(!read.is_by_lease(), "leases should stay disabled for the rest of the term");
}
