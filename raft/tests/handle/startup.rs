//! What a start loads, restores and refuses.

use std::path::Path;
use std::time::Duration;

use raft::storage::{FileSystem as _, MemorySnapshots};
use raft::testing::DiscardSnapshots;
use raft::{Config, EntryId, SnapshotSchedule, StartError};

use super::scripted::{Scripted, start, wait_for_count};
use crate::support::logs::capture_thread;
use crate::support::storage::command;
use crate::support::{CommandRecorder, RaftExt as _, Stores, TestServer, memory_builder, start_single};

#[tokio::test(start_paused = true)]
async fn damaged_snapshot_is_skipped_unless_a_database_would_have_to_be_empty() {
    for (is_durable, snapshots, starts) in [(false, 1, true), (true, 1, false), (true, 2, true)] {
        let machine = if is_durable { Scripted::durable } else { Scripted::default };
        let mut cluster = start(&["a"], Stores::on_disk, machine).await;
        for _ in 0..snapshots {
            cluster["a"].raft.barrier().await.unwrap();
            cluster["a"].raft.snapshot().await.unwrap();
        }
        cluster.shutdown().await;
        let (disk, directory) = (cluster["a"].stores.disk.clone().unwrap(), Path::new("data/snapshots"));
        let states =
            disk.list(directory).unwrap().into_iter().map(|name| directory.join(name).join("state.bin"));
        disk.flip(&states.filter(|path| disk.content(path).is_ok()).max().unwrap(), 0, 1);
        cluster["a"].machine = machine();
        match cluster.resume("a").await {
            Ok(()) if starts => wait_for_count(&cluster, 2).await,
            Err(StartError::Storage(error)) if !starts => assert!(error.is_damage() && !error.is_short_log()),
            other => panic!("{is_durable} {snapshots}: {other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn database_behind_the_snapshot_is_restored() {
    let mut cluster = start(&["a"], Stores::default, Scripted::durable).await;
    cluster["a"].raft.snapshot().await.unwrap();
    cluster.shutdown().await;
    *cluster["a"].machine.counter.database.as_ref().unwrap().lock().unwrap() = (0, EntryId::new(1, 1));
    cluster.resume("a").await.unwrap();
    assert_eq!(cluster["a"].machine.counter.count(), 2);
}

#[tokio::test(start_paused = true)]
async fn start_fails_without_valid_settings_and_a_usable_snapshot() {
    for (restore_on_start, call) in [(true, "restore"), (false, "header")] {
        let (stores, machine) = (Stores::default(), Scripted::default());
        let builder = || {
            stores.builder("a", machine.clone()).config(Config {
                restore_on_start,
                trailing_logs: 0,
                ..Config::default()
            })
        };
        let raft = start_single(builder()).await;
        raft.snapshot().await.unwrap();
        raft.barrier().await.unwrap();
        raft.shutdown().await;
        machine.fail(call);
        assert!(matches!(builder().start().await, Err(StartError::Restore(_))), "{call}");
        let with_gap = builder().snapshots(MemorySnapshots::default()).start().await;
        assert!(matches!(with_gap, Err(StartError::Storage(error)) if error.is_damage()));
        let failure =
            builder().config(Config { inflight_max: 0, ..Config::default() }).try_start().await.unwrap_err();
        assert!(format!("{failure:?}").contains("inflight_max"));
    }
}

#[tokio::test(start_paused = true)]
async fn digest_request_is_skipped_only_if_it_is_replayed_from_disk() {
    let stores = Stores::on_disk();
    // The cache holds nothing or everything. Each run adds one request.
    for (cache_bytes, expected) in [(0, 1), (0, 1), (1 << 20, 2)] {
        let machine = Scripted::default();
        let raft = start_single(stores.builder("a", machine.clone()).log_cache_bytes(cache_bytes)).await;
        raft.barrier().await.unwrap();
        raft.request_digests().await.unwrap();
        raft.barrier().await.unwrap();
        raft.shutdown().await;
        assert_eq!(machine.calls_of("digest"), expected, "{cache_bytes}");
    }
}

#[tokio::test(start_paused = true)]
async fn term_or_entry_alone_is_state() {
    for (term, entries, is_current) in [(2, Vec::new(), false), (0, vec![command(0, 1, 0)], true)] {
        let raft = TestServer::start("a", Stores::with_log(term, entries), |builder| builder).await.raft;
        assert!(raft.has_state());
        assert_eq!(raft.current_metrics().has_current_term_entry(), is_current);
    }
}

#[tokio::test(start_paused = true)]
async fn each_threshold_is_adaptive_only_at_its_default() {
    for (snapshot_threshold, snapshot_threshold_bytes, expected) in [
        (16_384, 64 << 20, SnapshotSchedule::Adaptive),
        (16_384, 1, SnapshotSchedule::ExactBytes),
        (1, 64 << 20, SnapshotSchedule::ExactEntries),
        (1, 1, SnapshotSchedule::Exact),
    ] {
        let config = Config { snapshot_threshold, snapshot_threshold_bytes, ..Config::default() };
        let raft = memory_builder("a", Scripted::default()).config(config).start().await.unwrap();
        assert_eq!(raft.snapshot_schedule(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn checkpoint_keeps_a_snapshot_that_a_start_can_continue_from() {
    let mut cluster = start(&["a", "b"], Stores::on_disk, Scripted::durable).await;
    cluster.stop("b").await;
    (cluster.config.snapshot_threshold, cluster.config.snapshot_interval) = (32, Duration::ZERO);
    let builder = cluster.builder("b", &cluster["b"].stores, cluster["b"].machine.clone()).await;
    let raft = builder.snapshot_schedule(SnapshotSchedule::Adaptive).start().await.unwrap();
    let last = raft.snapshot().await.unwrap().last;
    raft.compact_log().await;
    cluster["a"].raft.propose_all(["x"; 32]).await;
    raft.wait_for("a checkpoint", |metrics| metrics.checkpoint_index > last.index).await;
    assert!(raft.open_snapshot(last).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn store_without_promises_causes_a_warning_only_with_lease_reads() {
    for lease_reads in [false, true] {
        let logs = capture_thread();
        let builder = memory_builder("a", Scripted::default()).snapshots(DiscardSnapshots);
        builder.config(Config { lease_reads, ..Config::default() }).start().await.unwrap();
        assert_eq!(logs.contains(&["no lease can rest on this server"]), lease_reads);
    }
}

#[tokio::test(start_paused = true)]
async fn directory_belongs_to_the_first_valid_id_that_starts_on_it() {
    let stores = Stores::on_disk();
    let start = async |id| stores.builder(id, CommandRecorder::default()).start().await;
    assert!(matches!(start("").await, Err(StartError::Config(_))));
    start("a").await.unwrap().shutdown().await;
    let error = start("b").await.unwrap_err().to_string();
    assert!(error.contains("belongs to server a, not to b"), "{error}");
    start("a").await.unwrap();
}
