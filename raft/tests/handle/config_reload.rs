//! Reloading the timeouts and snapshot settings of a running server.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raft::core::Request;
use raft::storage::LogStore;
use raft::{Config, LogIndex, ReloadError, SnapshotSchedule};

use crate::support::{
    Cluster, CommandRecorder, HookedTransport, RaftExt as _, Stores, TestServer, memory_builder, voters,
};

#[tokio::test(start_paused = true)]
async fn config_reloads_at_runtime() {
    let cluster = Cluster::bootstrapped(&["a"], Config::default()).await;
    let raft = &cluster.servers[0].raft;
    for n in 0..20 {
        raft.propose(format!("{n}")).await.unwrap();
    }
    assert_eq!(raft.stats().last_snapshot.index, LogIndex::ZERO);
    let before = raft.reloadable_config();
    let invalid = raft::ReloadableConfig { election_timeout: before.heartbeat_interval, ..before.clone() };
    let refused = raft.reload_config(invalid).await;
    assert!(
        matches!(&refused, Err(ReloadError::Config(error)) if error.name == "election_timeout"),
        "{refused:?}"
    );
    let endless = raft::ReloadableConfig { heartbeat_interval: Duration::MAX, ..before.clone() };
    let refused = raft.reload_config(endless).await;
    assert!(matches!(&refused, Err(ReloadError::Config(error)) if error.name == "heartbeat_interval"));
    assert_eq!(raft.reloadable_config(), before, "a rejected reload changed the config");

    let updated = raft::ReloadableConfig { snapshot_threshold: 10, trailing_logs: 3, ..before };
    raft.reload_config(updated.clone()).await.unwrap();
    assert_eq!(raft.reloadable_config(), updated);
    raft.propose("one more").await.unwrap();
    cluster.wait_for("a snapshot", |server| server.raft.stats().last_snapshot.index > LogIndex(10)).await;
    // Of about twenty entries, three are kept before the snapshot.
    let entries = |server: &TestServer| server.stores.log.clone().recover().unwrap().entries.len();
    cluster.wait_for("a shorter log", |server| entries(server) <= 3 + 1).await;
    raft.shutdown().await;
    assert_eq!(raft.reload_config(updated).await, Err(ReloadError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn heartbeats_and_elections_use_reloaded_timeouts() {
    let mut cluster = Cluster::in_memory(Config::default());
    let sent = Arc::<AtomicU64>::default();
    let counter = Arc::clone(&sent);
    let transport = HookedTransport::new(&cluster.network, "a");
    transport.set_filter(move |_, _, request| {
        counter.fetch_add(u64::from(matches!(request, Request::Append { .. })), Ordering::Relaxed);
        true
    });
    cluster
        .add_with("a", Stores::default(), CommandRecorder::default(), |builder| builder.transport(transport))
        .await;
    let cluster = cluster.with_voters(&["b", "c"]).await;
    let heartbeats = async || {
        let before = sent.load(Ordering::Relaxed);
        tokio::time::sleep(Duration::from_secs(30)).await;
        sent.load(Ordering::Relaxed) - before
    };
    // One empty append to each of two followers: every 50 ms at first, every second after the reload.
    let fast_count = heartbeats().await;
    assert!((1_000..=1_400).contains(&fast_count), "{fast_count}");
    for TestServer { raft, .. } in &cluster.servers {
        let (heartbeat_interval, election_timeout) = (Duration::from_secs(1), Duration::from_secs(4));
        let updated =
            raft::ReloadableConfig { heartbeat_interval, election_timeout, ..raft.reloadable_config() };
        raft.reload_config(updated).await.unwrap();
    }
    let slow_count = heartbeats().await;
    assert!((30..=75).contains(&slow_count), "{slow_count}");
    // No follower campaigns within four seconds of its last contact with the leader.
    let term = cluster["a"].raft.stats().term;
    cluster.stop("a").await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(
        cluster.servers.iter().all(|server| server.raft.stats().term == term),
        "an election started too early"
    );
    cluster["b"].raft.wait_for("the election", |m| m.term > term && m.leader.is_some()).await;
}

#[tokio::test(start_paused = true)]
async fn chosen_snapshot_schedule_outlasts_a_new_threshold() {
    let mut snapshots = Vec::new();
    for chosen in [None, Some(SnapshotSchedule::Adaptive)] {
        let builder = memory_builder("a", CommandRecorder::default());
        let raft =
            chosen.into_iter().fold(builder, raft::RaftBuilder::snapshot_schedule).start().await.unwrap();
        raft.bootstrap(voters(&["a"])).await.unwrap();
        raft.wait_until_ready().await;
        raft.propose("x".repeat(100_000)).await.unwrap();
        raft.snapshot().await.unwrap();
        let first = raft.stats().last_snapshot.index;
        raft.reload_config(raft::ReloadableConfig { snapshot_threshold: 10, ..raft.reloadable_config() })
            .await
            .unwrap();
        for _ in 0..20 {
            raft.propose("x").await.unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        snapshots.push((raft.snapshot_schedule(), raft.stats().last_snapshot.index > first));
    }
    assert_eq!(snapshots, [(SnapshotSchedule::ExactEntries, true), (SnapshotSchedule::Adaptive, false)]);
}

/// The entry count is checked between one and two intervals after the last snapshot, at a different time on each
/// server.
#[tokio::test(start_paused = true)]
async fn snapshot_interval_is_jittered() {
    let interval = Duration::from_secs(10);
    let mut delays = Vec::new();
    for seed in 0..5 {
        let raft = memory_builder("a", CommandRecorder::default())
            .config(Config { snapshot_threshold: 1, snapshot_interval: interval, ..Config::default() })
            .seed(seed)
            .start()
            .await
            .unwrap();
        let start_time = tokio::time::Instant::now();
        raft.bootstrap(voters(&["a"])).await.unwrap();
        raft.wait_until_ready().await;
        let mut last = start_time;
        for _ in 0..3 {
            let before = raft.stats().last_snapshot.index;
            raft.propose("x").await.unwrap();
            raft.wait_for("the snapshot", |m| m.snapshot_index > before).await;
            delays.push(last.elapsed());
            last = tokio::time::Instant::now();
        }
        raft.shutdown().await;
    }
    let slack = Duration::from_millis(200);
    assert!(
        delays.iter().all(|delay| (interval - slack..=2 * interval + slack).contains(delay)),
        "{delays:?}"
    );
    assert!(delays.iter().any(|delay| *delay < interval * 3 / 2), "{delays:?}");
    assert!(delays.iter().any(|delay| *delay > interval * 3 / 2), "{delays:?}");
}

#[tokio::test(start_paused = true)]
async fn election_timeout_cannot_be_reloaded_with_lease_reads() {
    let cluster = Cluster::bootstrapped(&["a"], Config { lease_reads: true, ..Config::default() }).await;
    let raft = &cluster.servers[0].raft;
    let before = raft.reloadable_config();
    let longer = raft::ReloadableConfig { election_timeout: 2 * before.election_timeout, ..before.clone() };
    let refused = raft.reload_config(longer).await;
    assert!(
        matches!(&refused, Err(ReloadError::Config(error)) if error.name == "election_timeout"),
        "{refused:?}"
    );
    raft.reload_config(raft::ReloadableConfig { trailing_logs: 1, ..before })
        .await
        .expect("other fields should still reload");
}
