//! Compaction without a snapshot: a log that is longer on disk than in memory, and checkpoints.

use std::sync::Arc;

use bytes::Bytes;
use raft::internals::Repairs;
use raft::storage::{FileSystem, LogOptions};
use raft::testing::MemoryFileSystem;
use raft::transport::MemoryNetwork;
use raft::{Config, LogIndex, Metrics, StartError};

use crate::support::storage::{KEEP_DIR_ENTRIES, KEEP_UNSYNCED, LOSE_UNSYNCED};
use crate::support::{Cluster, Counter, NEVER, RaftExt as _, Stores, address, retry, voters};

const MIB: usize = 1 << 20;

/// Starts voters whose log and snapshots are files on simulated disks. `a` is the leader.
async fn start(ids: &[&'static str], machine: impl Fn() -> Counter) -> Cluster<Counter> {
    // A large snapshot blocks the simulated disk, for seconds on a busy machine.
    let mut cluster = Cluster::in_memory(Config { disk_stall_limit: NEVER, ..Config::default() });
    for id in ids {
        cluster.add_with(id, Stores::on_disk(), machine(), |builder| builder).await;
    }
    let leader = &cluster["a"].raft;
    leader.bootstrap(voters(&["a"])).await.unwrap();
    leader.wait_until_ready().await;
    for id in &ids[1..] {
        leader.add_voter((*id).into(), address(id).into(), None).await.unwrap();
    }
    cluster
}

fn durable() -> Counter {
    Counter { database: Some(Arc::default()), ..Counter::default() }
}

impl Cluster<Counter> {
    async fn wait_on(&self, id: &str, condition: impl Fn(&Metrics) -> bool) {
        self[id].raft.wait_for(&format!("the metrics of {id}"), condition).await;
    }

    async fn write(&self, count: usize, bytes: usize) {
        let commands = std::iter::repeat_n(Bytes::from(vec![1; bytes]), count);
        for result in self["a"].raft.propose_all(commands).await {
            result.unwrap();
        }
    }

    /// Returns a server's count after a linearizable read.
    async fn count(&self, id: &str) -> u64 {
        retry("a read", async || self[id].raft.linearizable_read().await).await;
        self[id].machine.count()
    }

    fn disk(&self, id: &str) -> &MemoryFileSystem {
        self[id].stores.disk.as_ref().unwrap()
    }

    fn snapshots(&self, id: &str) -> usize {
        let names = self.disk(id).list("data/snapshots".as_ref()).unwrap();
        names.iter().filter(|name| *name != "checkpoint").count()
    }

    /// Makes these servers drop their whole log, which holds `count` commands.
    async fn checkpoint(&self, ids: &[&str], count: u64) {
        for id in ids {
            assert_eq!(self.count(id).await, count);
            Repairs(&self[*id].raft).compact_to_checkpoint().await.unwrap();
            self.wait_on(id, |metrics| metrics.log_bytes == 0).await;
        }
    }
}

/// Restarts a server with a limit that leaves most of its log on disk.
async fn restart_with_blocked_replay(cluster: &mut Cluster<Counter>, id: &'static str) {
    cluster[id].machine.apply_gate.close();
    cluster.config.snapshot_threshold_bytes = 1000;
    cluster.resume(id).await.unwrap();
    let metrics = cluster[id].raft.current_metrics();
    assert!(metrics.log_bytes < 3000 && metrics.commit_index > metrics.applied_index, "{metrics:?}");
}

#[tokio::test]
async fn long_log_is_replayed_from_disk() {
    let mut cluster = start(&["a"], Counter::default).await;
    cluster.write(10, 100).await;
    cluster["a"].raft.snapshot().await.unwrap();
    cluster["a"].raft.add_nonvoter("z".into(), address("z").into(), None).await.unwrap();
    for _ in 0..60 {
        cluster.write(5, 100).await;
    }
    cluster.stop("a").await;
    restart_with_blocked_replay(&mut cluster, "a").await;
    cluster.wait_on("a", |metrics| metrics.ready && metrics.configuration.servers().len() == 2).await;

    // The rewrite must not drop the entries that are only on disk.
    let raft = cluster["a"].raft.clone();
    let (rewritten, ()) = tokio::join!(Repairs(&raft).rewrite_log(), async {
        raft.verify_leader().await.unwrap();
        cluster["a"].machine.apply_gate.open();
    });
    rewritten.unwrap();
    assert_eq!(cluster.count("a").await, 310);
    cluster.stop("a").await;
    cluster.resume("a").await.unwrap();
    assert_eq!(cluster.count("a").await, 310);
}

#[tokio::test]
async fn leader_snapshot_ends_replay() {
    let mut cluster = start(&["a", "b", "c"], Counter::default).await;
    for _ in 0..30 {
        cluster.write(1, 100_000).await;
    }
    cluster.write(1, 1).await;
    assert_eq!(cluster.count("c").await, 31);
    // A follower can apply committed entries before its own disk has them. The restart needs the small last entry.
    cluster.wait_on("c", |metrics| metrics.durable_index == metrics.last.index).await;
    cluster.stop("c").await;
    cluster.write(1, 1).await;
    cluster["a"].raft.snapshot().await.unwrap();
    cluster["a"].raft.compact_log().await;
    cluster.wait_on("a", |metrics| metrics.log_bytes == 0).await;
    restart_with_blocked_replay(&mut cluster, "c").await;
    cluster.wait_on("c", |metrics| metrics.snapshot_index > LogIndex::ZERO).await;
    cluster["c"].machine.apply_gate.open();
    assert_eq!(cluster.count("c").await, 32);
}

#[tokio::test(start_paused = true)]
async fn log_grows_with_state_on_disk_only() {
    let mut cluster = start(&["a"], || Counter { padding_mib: 110, ..Counter::default() }).await;
    let first = cluster["a"].raft.snapshot().await.unwrap().last.index;
    for _ in 0..105 {
        cluster.write(1, MIB).await;
    }
    cluster
        .wait_on("a", |metrics| metrics.bytes_since_snapshot > 105 * MIB && metrics.log_bytes <= 16 * MIB)
        .await;
    cluster.stop("a").await;
    cluster.resume("a").await.unwrap();
    assert_eq!(cluster.count("a").await, 105);
    assert_eq!(cluster["a"].raft.current_metrics().snapshot_index, first);
    cluster.write(10, MIB).await;
    cluster.wait_on("a", |metrics| metrics.snapshot_index > first).await;
}

#[tokio::test(start_paused = true)]
async fn durable_state_is_snapshotted_only_for_followers() {
    let mut cluster = start(&["a", "b", "c"], durable).await;
    cluster.stop("c").await;
    cluster.write(30_000, 1).await;
    for id in ["a", "b"] {
        cluster.wait_on(id, |metrics| metrics.checkpoint_index > LogIndex::ZERO).await;
    }
    cluster.checkpoint(&["a", "b"], 30_000).await;
    cluster.write(1, 1).await;
    assert_eq!(
        (cluster.snapshots("a"), cluster.snapshots("b")),
        (0, 0),
        "no snapshot is needed while c is down"
    );

    cluster.stop("b").await;
    for id in ["b", "c"] {
        cluster.resume(id).await.unwrap();
    }
    assert_eq!((cluster.count("b").await, cluster.count("c").await), (30_001, 30_001));
    assert_eq!(cluster["b"].raft.current_metrics().configuration.voters_count(), 3);
    assert_eq!(cluster.snapshots("c"), 1);
}

#[tokio::test(start_paused = true)]
async fn checkpoint_replaces_older_snapshots() {
    let cluster = start(&["a", "b"], durable).await;
    cluster["a"].raft.snapshot().await.unwrap();
    cluster.write(1, 1).await;
    cluster.checkpoint(&["a", "b"], 1).await;
    assert_eq!((cluster.snapshots("a"), cluster["a"].raft.current_metrics().snapshot_index.0), (0, 0));
}

/// After a checkpoint the database is the only copy of the state, so its loss must be reported as damage.
#[tokio::test(start_paused = true)]
async fn missing_database_after_checkpoint_is_damage() {
    let mut cluster = start(&["a", "b", "c"], durable).await;
    cluster.write(5, 1).await;
    cluster.checkpoint(&["a", "b", "c"], 5).await;
    cluster.write(1, 1).await;
    cluster.stop("c").await;
    cluster["c"].machine.database = Some(Arc::default());
    let error = cluster.resume("c").await.unwrap_err();
    assert!(matches!(&error, StartError::Storage(damage) if damage.is_damage()), "{error}");
}

/// A sole voter has no peer to recover from, so it takes a snapshot and refuses to replace it with a checkpoint.
#[tokio::test(start_paused = true)]
async fn last_voter_keeps_snapshot() {
    let mut cluster = start(&["a", "b"], durable).await;
    cluster.write(5, 1).await;
    cluster.checkpoint(&["a", "b"], 5).await;
    cluster["a"].raft.remove_server("b".into(), None).await.unwrap();
    cluster.wait_on("a", |metrics| metrics.snapshot_index > LogIndex::ZERO).await;
    Repairs(&cluster["a"].raft).compact_to_checkpoint().await.unwrap_err();
    cluster.stop("a").await;
    cluster["a"].machine.database = Some(Arc::default());
    cluster.resume("a").await.unwrap();
    assert_eq!(cluster.count("a").await, 5);
}

#[tokio::test(start_paused = true)]
async fn quorum_recovery_continues_from_a_checkpoint() {
    for is_online in [true, false] {
        let mut cluster = start(&["a", "b"], durable).await;
        cluster.write(5, 1).await;
        cluster.checkpoint(&["a", "b"], 5).await;
        cluster.write(2, 1).await;
        cluster.stop("b").await;
        cluster.wait_on("a", |metrics| metrics.leader.is_none()).await;
        let (raft, alone) = (&cluster["a"].raft, voters(&["a"]));
        if is_online {
            Repairs(raft).recover(raft.current_metrics().last, alone).await.unwrap();
        } else {
            cluster.stop("a").await;
            let mut directory = cluster["a"].stores.directory();
            let mut machine = cluster["a"].machine.clone();
            let mut log = directory.log(LogOptions::default()).unwrap();
            let snapshots = directory.snapshots(2).unwrap();
            raft::recovery::recover_cluster(&mut log, &snapshots, &mut machine, &alone).unwrap();
            drop((directory, log, snapshots));
            cluster.resume("a").await.unwrap();
        }
        assert_eq!(cluster.count("a").await, 7);
    }
}

#[tokio::test(start_paused = true)]
async fn crash_during_checkpoint_loses_nothing() {
    let mut cluster = start(&["a", "b", "c"], durable).await;
    for _ in 0..3 {
        cluster.write(30, 100).await;
        cluster.count("c").await;
        cluster["c"].raft.snapshot().await.unwrap();
        cluster["c"].raft.compact_log().await;
    }
    cluster.write(30, 100).await;
    assert_eq!(cluster.count("c").await, 120);
    cluster.stop("c").await;
    let before = cluster.disk("c").image();
    let mut steps = 0;
    // The server is alone, so that only the checkpoint uses the disk.
    cluster.network = MemoryNetwork::new();
    for mut crash in [LOSE_UNSYNCED, KEEP_DIR_ENTRIES, KEEP_UNSYNCED] {
        for operations in 0.. {
            let fs = before.image();
            cluster["c"].stores.disk = Some(fs.clone());
            cluster.resume("c").await.unwrap();
            let started = fs.operations();
            fs.stop_after(Some(operations));
            if Repairs(&cluster["c"].raft).compact_to_checkpoint().await.is_ok() {
                // A rewrite waits for all earlier writes.
                let _ = Repairs(&cluster["c"].raft).rewrite_log().await;
            }
            cluster.stop("c").await;
            let is_complete = fs.operations() - started < operations;
            fs.crash(&mut crash);
            cluster
                .resume("c")
                .await
                .unwrap_or_else(|error| panic!("after {operations} operations: {error}"));
            let metrics = cluster["c"].raft.current_metrics();
            assert_eq!((cluster["c"].machine.count(), metrics.configuration.voters_count()), (120, 3));
            cluster.stop("c").await;
            steps += 1;
            if is_complete {
                assert!(
                    metrics.checkpoint_index > LogIndex::ZERO && cluster.snapshots("c") == 0,
                    "{metrics:?}"
                );
                break;
            }
        }
    }
    assert!(steps > 45, "{steps}");
}
