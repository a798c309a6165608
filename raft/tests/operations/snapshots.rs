//! Taking, reading and sending snapshots on a running server.

use std::io::{self};
use std::time::Duration;

use raft::core::SnapshotMeta;
use raft::storage::{FileSnapshots, MemoryLog, MemorySnapshots, SnapshotStore, StorageError};
use raft::testing::{DiscardSnapshots, Faults, Operation};
use raft::{Config, EntryId, LogIndex, SnapshotError};

use super::start_with_stores;
use crate::support::{Cluster, CommandRecorder, RaftExt as _, Stores, address, memory_builder, wait_until};

#[tokio::test]
async fn open_snapshot_survives_newer_snapshots() {
    let (raft, _, _) = start_with_stores(Config::default(), MemoryLog::new(), MemorySnapshots::new(1)).await;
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

/// The server crashed after storing a leader's snapshot, but before resetting its log. No leader is left to resend it.
#[tokio::test]
async fn snapshot_received_before_crash_is_installed_on_restart() {
    let (log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    let (raft, _, _) = start_with_stores(Config::default(), log.clone(), snapshots.clone()).await;
    raft.propose("replaced").await.unwrap();
    let term = raft.stats().term;
    let (last, configuration) = (raft.stats().last, raft.configuration().configuration);
    raft.shutdown().await;
    let meta = SnapshotMeta {
        last: EntryId::new(term.0 + 1, last.index.0 + 20),
        configuration,
        configuration_index: LogIndex(1),
        size: 0,
    };
    let mut sink = snapshots.create(&meta).unwrap();
    io::Write::write_all(&mut sink, b"received\n").unwrap();
    sink.finish().unwrap();
    let (raft, recorder, _) = start_with_stores(Config::default(), log, snapshots).await;
    assert_eq!(recorder.commands(), ["received"]);
    raft.propose("and more").await.unwrap();
    assert_eq!(recorder.commands(), ["received", "and more"]);
    assert!(raft.stats().last.index > meta.last.index);
    raft.shutdown().await;
}

#[tokio::test]
async fn size_threshold_ignores_snapshot_interval() {
    let config =
        Config { snapshot_threshold: 5, snapshot_interval: Duration::from_secs(3600), ..Config::default() };
    let (raft, _, _) = start_with_stores(config, MemoryLog::new(), MemorySnapshots::default()).await;
    for _ in 0..50 {
        raft.propose("x").await.unwrap();
    }
    assert_eq!(raft.stats().last_snapshot.index, LogIndex::ZERO);
    let current = raft.reloadable_config();
    raft.reload_config(raft::ReloadableConfig { snapshot_threshold_bytes: 1000, ..current }).await.unwrap();
    raft.wait_for("the snapshot", |m| m.snapshot_index > LogIndex::ZERO).await;
}

#[tokio::test]
async fn discarding_snapshot_store_keeps_log() {
    let config = Config { trailing_logs: 0, snapshot_threshold: 3, ..Config::default() };
    let (raft, _, _) = start_with_stores(config, MemoryLog::new(), DiscardSnapshots).await;
    for _ in 0..20 {
        raft.propose("x").await.unwrap();
    }
    assert!(matches!(raft.snapshot().await, Err(SnapshotError::Storage(_))));
    raft.wait_for("the metrics", |m| m.log_bytes > 20 * 48).await;
    assert_eq!(raft.metrics().borrow().snapshot_index, LogIndex::ZERO);
    raft.propose("x").await.expect("the server should keep accepting commands");
}

/// A follower that is stopped while receiving a snapshot gets a complete one after its restart.
#[tokio::test]
async fn interrupted_snapshot_is_sent_again() {
    let directory = tempfile::tempdir().unwrap();
    let config = Config { trailing_logs: 0, ..Config::default() };
    let cluster = Cluster::bootstrapped(&["a"], config.clone()).await;
    let leader = cluster.leader().await.raft.clone();
    for n in 0..50 {
        leader.propose(format!("{n} {}", "x".repeat(10_000))).await.unwrap();
    }
    leader.snapshot().await.unwrap();
    let path = directory.path().join("snapshots");
    let faults = Faults::new();
    // The state arrives in several chunks. The second start finds the leftovers of the first.
    faults.fail(Operation::WriteSnapshot, 2);
    let mut starts = 0;
    loop {
        let recorder = CommandRecorder::default();
        let store = FileSnapshots::open(&path, 2).unwrap();
        let follower = memory_builder("b", recorder.clone())
            .config(config.clone())
            .snapshots(faults.store(store))
            .transport(cluster.network.transport(address("b")))
            .start()
            .await
            .unwrap();
        starts += 1;
        if starts == 1 {
            leader.add_nonvoter("b".into(), address("b").into(), None).await.unwrap();
            wait_until("the write failure", || faults.failed() > 0).await;
            follower.shutdown().await;
            std::fs::create_dir(path.join("2-9-1.tmp")).unwrap();
            continue;
        }
        follower.wait_for("the snapshot", |m| m.applied_index >= LogIndex(52)).await;
        assert_eq!(recorder.commands().len(), 50);
        break;
    }
    assert!(!path.join("2-9-1.tmp").exists());
}

#[tokio::test]
async fn new_server_gets_snapshot_after_compaction() {
    let cluster = Cluster::bootstrapped(&["a"], Config::default()).await;
    let leader = &cluster.leader().await.raft;
    leader.propose("old").await.unwrap();
    let snapshot = leader.snapshot().await.unwrap();
    leader.compact_log().await;
    let added = cluster.start("b", Stores::default()).await;
    leader.add_nonvoter("b".into(), address("b").into(), None).await.unwrap();
    let caught_up = added.raft.wait_for("catching up", |m| m.applied_index > snapshot.last.index).await;
    let installed = caught_up.snapshot_index;
    assert_eq!((installed, added.commands()), (snapshot.last.index, vec!["old".to_owned()]));
}
