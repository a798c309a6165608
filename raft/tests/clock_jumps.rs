//! A server's clock jumps while the runtime's timers do not: forward, as after a suspend, or backward, which is a fault.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{Clock, Config, Configuration, Executor, Leadership, LeaseRead, Observation, Raft, Role, Server};

use crate::cluster_support::{Cluster, Journal, address};

const HOUR: Duration = Duration::from_secs(3600);

/// The system clock plus an adjustable offset, initially one hour.
#[derive(Clone)]
struct Leaping(Arc<AtomicU64>);

impl Leaping {
    fn new() -> Self {
        let leaping = Self(Arc::default());
        leaping.leap(HOUR);
        leaping
    }

    fn leap(&self, time: Duration) {
        self.0.fetch_add(u64::try_from(time.as_nanos()).unwrap(), Ordering::SeqCst);
    }

    fn leap_back(&self, time: Duration) {
        self.0.fetch_sub(u64::try_from(time.as_nanos()).unwrap(), Ordering::SeqCst);
    }

    fn clock(&self) -> Clock {
        let (system, leapt) = (Clock::system(), Arc::clone(&self.0));
        Clock::new(move || system.now() + Duration::from_nanos(leapt.load(Ordering::SeqCst)))
    }
}

/// Starts a single-voter cluster on a [`JumpingClock`].
async fn alone(network: &MemoryNetwork, config: &Config) -> (Raft, Leaping) {
    let time = Leaping::new();
    let raft = Raft::builder("a", Journal::default())
        .config(config.clone())
        .log_store(MemoryLog::new())
        .snapshots(MemorySnapshots::default())
        .transport(network.transport(address("a")))
        .executor(Executor::threads().with_clock(time.clock()))
        .start()
        .await
        .unwrap();
    let only = Configuration::new(vec![Server::voter("a", address("a"))]);
    raft.bootstrap(only).await.unwrap();
    let mut metrics = raft.metrics();
    metrics.wait_for(|now| now.role == Role::Leader && now.ready).await.unwrap();
    (raft, time)
}

/// Starts a leader on a [`JumpingClock`] and two followers on the cluster's clock.
async fn leader(config: &Config) -> (Cluster, Raft, Leaping) {
    let cluster = Cluster::new(&["b", "c"], config.clone()).await;
    let (raft, time) = alone(&cluster.network, config).await;
    for id in ["b", "c"] {
        raft.add_voter(id.into(), address(id).into(), None).await.unwrap();
    }
    (cluster, raft, time)
}

/// Retries until a read is served by a valid lease.
async fn permission(raft: &Raft) -> LeaseRead {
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
    let (cluster, raft, time) = leader(&config).await;
    let read = permission(&raft).await;
    let mut leadership = raft.leadership();
    assert!(matches!(leadership.next().await, Some(Leadership::Leader { .. })));
    // Prevents followers from renewing the lease.
    cluster.network.isolate(address("a"));

    time.leap(config.election_timeout);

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
    let (raft, time) = alone(&MemoryNetwork::new(), &config).await;
    let mut faults = raft.observe(|seen| matches!(seen, Observation::ClockWentBack { .. }));
    let read = permission(&raft).await;

    time.leap_back(HOUR);

    assert!(!read.is_valid(), "the lease should be invalid after a backward jump");
    let read = raft.lease_read().await.expect("the read should fall back to a quorum check");
    assert!(!read.is_by_lease());
    assert!(matches!(faults.next().await, Some(Observation::ClockWentBack { .. })));
    time.leap(HOUR);
    let read = raft.lease_read().await.expect("the read should fall back to a quorum check");
    assert!(!read.is_by_lease(), "leases should stay disabled for the rest of the term");
}
