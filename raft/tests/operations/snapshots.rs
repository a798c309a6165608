//! Taking, reading and sending snapshots on a running server.

use std::io;
use std::time::Duration;

use raft::storage::{FileSnapshots, MemorySnapshots, StorageError};
use raft::testing::{DiscardSnapshots, Faults, Operation};
use raft::{Config, LogIndex, SnapshotError};

use super::start;
use crate::support::{
    Cluster, CommandRecorder, RaftExt as _, Stores, address, memory_builder, start_single, wait_until,
};

#[tokio::test(start_paused = true)]
async fn open_snapshot_survives_newer_snapshots() {
    let stores = Stores { snapshots: MemorySnapshots::new(1), ..Stores::default() };
    let (raft, _) = start(Config::default(), &stores).await;
    raft.propose("one").await.unwrap();
    let first = raft.snapshot().await.unwrap();
    let (meta, mut state) = raft.open_snapshot(first.last).await.unwrap();
    assert_eq!(meta, first);
    raft.propose("two").await.unwrap();
    let second = raft.snapshot().await.unwrap();
    assert!(second.last > first.last);
    assert_eq!(io::read_to_string(&mut state).unwrap(), "one\n");
    assert!(
        raft.open_snapshot(first.last).await.is_ok(),
        "two snapshots should be kept even if the retention is one"
    );
    raft.propose("three").await.unwrap();
    raft.snapshot().await.unwrap();
    let error = raft.open_snapshot(first.last).await.err();
    assert!(matches!(error, Some(StorageError::NoSnapshot { last }) if last == first.last), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn size_threshold_ignores_snapshot_interval() {
    let config =
        Config { snapshot_threshold: 5, snapshot_interval: Duration::from_secs(3600), ..Config::default() };
    let (raft, _) = start(config, &Stores::default()).await;
    for _ in 0..50 {
        raft.propose("x").await.unwrap();
    }
    assert_eq!(raft.stats().last_snapshot.index, LogIndex::ZERO);
    let current = raft.reloadable_config();
    raft.reload_config(raft::ReloadableConfig { snapshot_threshold_bytes: 1000, ..current }).await.unwrap();
    raft.wait_for("the snapshot", |m| m.snapshot_index > LogIndex::ZERO).await;
}

#[tokio::test(start_paused = true)]
async fn discarding_snapshot_store_keeps_log() {
    let config = Config { trailing_logs: 0, snapshot_threshold: 3, ..Config::default() };
    let builder = memory_builder("a", CommandRecorder::default());
    let raft = start_single(builder.config(config).snapshots(DiscardSnapshots)).await;
    for _ in 0..20 {
        raft.propose("x").await.unwrap();
    }
    assert!(matches!(raft.snapshot().await, Err(SnapshotError::Storage(_))));
    raft.wait_for("the metrics", |m| m.log_bytes > 20 * 48).await;
    assert_eq!(raft.metrics().borrow().snapshot_index, LogIndex::ZERO);
    raft.propose("x").await.expect("the server should keep accepting commands");
}

/// A follower that is stopped while receiving a snapshot gets a complete one after its restart.
#[tokio::test(start_paused = true)]
async fn interrupted_snapshot_is_sent_again() {
    let directory = tempfile::tempdir().unwrap();
    let config = Config { trailing_logs: 0, ..Config::default() };
    let cluster = Cluster::bootstrapped(&["a"], config).await;
    let leader = cluster.leader().await.raft.clone();
    for n in 0..50 {
        leader.propose(format!("{n} {}", "x".repeat(10_000))).await.unwrap();
    }
    leader.snapshot().await.unwrap();
    let path = directory.path().join("snapshots");
    let faults = Faults::new();
    // The state arrives in several chunks. The second start finds the leftovers of the first.
    faults.fail(Operation::WriteSnapshot, 2);
    let start_follower = async |recorder: CommandRecorder| {
        let builder = cluster.builder("b", &Stores::default(), recorder).await;
        builder.snapshots(faults.store(FileSnapshots::open(&path, 2).unwrap())).start().await.unwrap()
    };
    let follower = start_follower(CommandRecorder::default()).await;
    leader.add_nonvoter("b".into(), address("b").into(), None).await.unwrap();
    wait_until("the write failure", || faults.failed() > 0).await;
    follower.shutdown().await;
    std::fs::create_dir(path.join("2-9-1.tmp")).unwrap();
    let recorder = CommandRecorder::default();
    let follower = start_follower(recorder.clone()).await;
    follower.wait_for("the snapshot", |m| m.applied_index >= LogIndex(52)).await;
    assert_eq!(recorder.count(), 50);
    assert!(!path.join("2-9-1.tmp").exists());
}
