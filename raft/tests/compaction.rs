//! Compaction without a snapshot: a log that is longer on disk than in memory, and checkpoints.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use raft::core::Entry;
use raft::storage::{DataDirectory, FileSystem, LogOptions};
use raft::testing::MemoryFileSystem;
use raft::transport::MemoryNetwork;
use raft::{
    Checkpoint, Clock, Config, EntryId, Executor, LogIndex, Metrics, Raft, SnapshotWriter, StartError,
    StateMachine,
};

use crate::support::storage::{KEEP_DIR_ENTRIES, KEEP_UNSYNCED, LOSE_UNSYNCED};
use crate::support::{Gate, NEVER, TIMEOUT, address, steady_clock, voters};

const MIB: usize = 1 << 20;

/// Counts commands. A durable one keeps its count and position in `database`.
#[derive(Clone, Default)]
struct Counter {
    count: Arc<Mutex<u64>>,
    database: Option<Arc<Mutex<(u64, EntryId)>>>,
    /// The size of a snapshot beyond the count.
    padding: usize,
    delay: Duration,
    /// Blocks `apply` while closed.
    apply_gate: Gate,
}

impl StateMachine for Counter {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.apply_gate.wait();
        std::thread::sleep(self.delay);
        *self.count.lock().unwrap() += commands.len() as u64;
        vec![Bytes::new(); commands.len()]
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let stored = self.database.as_ref().map(|database| *database.lock().unwrap());
        *self.count.lock().unwrap() = stored.unwrap_or_default().0;
        Ok(stored.map(|(_, applied)| Checkpoint::new(applied)))
    }

    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        *self.database.as_ref().unwrap().lock().unwrap() = (*self.count.lock().unwrap(), checkpoint.applied);
        Ok(())
    }

    fn snapshot(&self) -> SnapshotWriter {
        let (count, padding) = (*self.count.lock().unwrap(), self.padding);
        Box::new(move |out| {
            out.write_all(&count.to_le_bytes()).and_then(|()| out.write_all(&vec![0; padding]))
        })
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let mut count = [0; 8];
        state.read_exact(&mut count).map(|()| *self.count.lock().unwrap() = u64::from_le_bytes(count))
    }
}

/// Servers whose log and snapshots are files on simulated disks.
struct DiskCluster {
    network: MemoryNetwork,
    clock: Clock,
    config: Config,
    disks: BTreeMap<&'static str, (MemoryFileSystem, Counter)>,
    running: BTreeMap<&'static str, Raft>,
}

impl DiskCluster {
    /// `a` is the leader.
    async fn new(ids: &[&'static str], machine: impl Fn() -> Counter) -> Self {
        // A large snapshot blocks the simulated disk, for seconds on a busy machine.
        let config = Config { disk_stall_limit: NEVER, ..Config::default() };
        let (network, clock) = (MemoryNetwork::new(), steady_clock());
        let mut cluster = Self { network, clock, config, disks: BTreeMap::new(), running: BTreeMap::new() };
        for id in ids {
            cluster.disks.insert(id, (MemoryFileSystem::new(), machine()));
            cluster.start(id).await.unwrap();
        }
        let leader = &cluster.running["a"];
        leader.bootstrap(voters(&["a"])).await.unwrap();
        cluster.wait_for("a", |metrics| metrics.ready).await;
        for id in &ids[1..] {
            leader.add_voter((*id).into(), address(id).into(), None).await.unwrap();
        }
        cluster
    }

    async fn durable(ids: &[&'static str]) -> Self {
        Self::new(ids, || Counter { database: Some(Arc::default()), ..Counter::default() }).await
    }

    fn directory(&self, id: &str) -> DataDirectory {
        DataDirectory::open_on(Arc::new(self.disks[id].0.clone()), "data").unwrap()
    }

    async fn start(&mut self, id: &'static str) -> Result<(), StartError> {
        let (mut directory, mut options) = (self.directory(id), LogOptions::default());
        options.segment_bytes = 4096;
        options.spare_after_writes = u32::MAX; // disables preallocation of segments
        let builder = Raft::builder(id, self.disks[id].1.clone()).config(self.config.clone());
        let builder = builder.log_store(directory.log(options)?).snapshots(directory.snapshots(2)?);
        let builder = builder.executor(Executor::threads().with_clock(self.clock.clone()));
        self.running.insert(id, builder.transport(self.network.transport(address(id))).start().await?);
        Ok(())
    }

    async fn stop(&mut self, id: &str) {
        self.running.remove(id).unwrap().shutdown().await;
    }

    async fn wait_for(&self, id: &str, condition: impl Fn(&Metrics) -> bool) {
        let mut metrics = self.running[id].metrics();
        let result = tokio::time::timeout(2 * TIMEOUT, metrics.wait_for(|metrics| condition(metrics))).await;
        assert!(result.is_ok_and(|result| result.is_ok()), "{id}: {:?}", self.running[id].current_metrics());
    }

    async fn write(&self, count: usize, bytes: usize) {
        let commands = std::iter::repeat_n(Bytes::from(vec![1; bytes]), count);
        for result in self.running["a"].propose_all(commands).await {
            result.unwrap();
        }
    }

    /// Returns a server's count after a linearizable read.
    async fn count(&self, id: &str) -> u64 {
        for attempt in 0.. {
            let Err(error) = self.running[id].linearizable_read().await else { break };
            assert!(attempt < 6000, "{id}: {error}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        *self.disks[id].1.count.lock().unwrap()
    }

    fn snapshots(&self, id: &str) -> usize {
        self.disks[id]
            .0
            .list("data/snapshots".as_ref())
            .unwrap()
            .iter()
            .filter(|name| *name != "checkpoint")
            .count()
    }

    /// Makes every server drop its whole log, which holds `count` commands.
    async fn checkpoint(&self, count: u64) {
        for (id, raft) in &self.running {
            assert_eq!(self.count(id).await, count);
            raft.compact_to_checkpoint().await.unwrap();
            self.wait_for(id, |metrics| metrics.log_bytes == 0).await;
        }
    }
}

/// Restarts a server with a limit that leaves most of its log on disk.
async fn restart_with_blocked_replay(cluster: &mut DiskCluster, id: &'static str) {
    cluster.disks[id].1.apply_gate.close();
    cluster.config.snapshot_threshold_bytes = 1000;
    cluster.start(id).await.unwrap();
    let metrics = cluster.running[id].current_metrics();
    assert!(metrics.log_bytes < 3000 && metrics.bytes_since_snapshot > 10_000, "{metrics:?}");
}

#[tokio::test]
async fn long_log_is_replayed_from_disk() {
    let mut cluster = DiskCluster::new(&["a"], Counter::default).await;
    cluster.write(10, 100).await;
    cluster.running["a"].snapshot().await.unwrap();
    cluster.running["a"].add_nonvoter("z".into(), address("z").into(), None).await.unwrap();
    for _ in 0..60 {
        cluster.write(5, 100).await;
    }
    cluster.stop("a").await;
    restart_with_blocked_replay(&mut cluster, "a").await;
    cluster.wait_for("a", |metrics| metrics.ready && metrics.configuration.servers().len() == 2).await;

    // The rewrite must not drop the entries that are only on disk.
    let raft = cluster.running["a"].clone();
    let (rewritten, ()) = tokio::join!(raft.rewrite_log(), async {
        raft.verify_leader().await.unwrap();
        cluster.disks["a"].1.apply_gate.open();
    });
    rewritten.unwrap();
    assert_eq!(cluster.count("a").await, 310);
    cluster.stop("a").await;
    cluster.start("a").await.unwrap();
    assert_eq!(cluster.count("a").await, 310);
}

#[tokio::test]
async fn leader_snapshot_ends_replay() {
    let mut cluster = DiskCluster::new(&["a", "b", "c"], Counter::default).await;
    for _ in 0..30 {
        cluster.write(1, 100_000).await;
    }
    cluster.write(1, 1).await;
    assert_eq!(cluster.count("c").await, 31);
    // A follower can apply committed entries before its own disk has them. The restart needs the small last entry.
    cluster.wait_for("c", |metrics| metrics.durable_index == metrics.last.index).await;
    cluster.stop("c").await;
    cluster.write(1, 1).await;
    cluster.running["a"].snapshot().await.unwrap();
    cluster.running["a"].compact_log().await;
    cluster.wait_for("a", |metrics| metrics.log_bytes == 0).await;
    restart_with_blocked_replay(&mut cluster, "c").await;
    cluster.wait_for("c", |metrics| metrics.snapshot_index > LogIndex::ZERO).await;
    cluster.disks["c"].1.apply_gate.open();
    assert_eq!(cluster.count("c").await, 32);
}

#[tokio::test]
#[ignore = "slow"]
async fn log_grows_with_state_on_disk_only() {
    let mut cluster = DiskCluster::new(&["a"], || Counter { padding: 110 * MIB, ..Counter::default() }).await;
    let first = cluster.running["a"].snapshot().await.unwrap().last.index;
    for _ in 0..105 {
        cluster.write(1, MIB).await;
    }
    cluster
        .wait_for("a", |metrics| metrics.bytes_since_snapshot > 105 * MIB && metrics.log_bytes < 80 * MIB)
        .await;
    cluster.stop("a").await;
    cluster.start("a").await.unwrap();
    assert_eq!(cluster.count("a").await, 105);
    assert_eq!(cluster.running["a"].current_metrics().snapshot_index, first);
    cluster.write(10, MIB).await;
    cluster.wait_for("a", |metrics| metrics.snapshot_index > first).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_commands_keep_the_log_short() {
    let machine = || Counter { padding: 110 * MIB, delay: Duration::from_millis(10), ..Counter::default() };
    let cluster = DiskCluster::new(&["a"], machine).await;
    let first = cluster.running["a"].snapshot().await.unwrap().last.index;
    for _ in 0..65 {
        cluster.write(1, MIB).await;
    }
    cluster.wait_for("a", |metrics| metrics.snapshot_index > first).await;
}

#[tokio::test]
async fn durable_state_is_snapshotted_only_for_followers() {
    let mut cluster = DiskCluster::durable(&["a", "b", "c"]).await;
    cluster.stop("c").await;
    cluster.write(30_000, 1).await;
    for id in ["a", "b"] {
        cluster.wait_for(id, |metrics| metrics.checkpoint_index > LogIndex::ZERO).await;
    }
    cluster.checkpoint(30_000).await;
    cluster.write(1, 1).await;
    assert_eq!(
        (cluster.snapshots("a"), cluster.snapshots("b")),
        (0, 0),
        "no snapshot is needed while c is down"
    );

    cluster.stop("b").await;
    for id in ["b", "c"] {
        cluster.start(id).await.unwrap();
    }
    assert_eq!((cluster.count("b").await, cluster.count("c").await), (30_001, 30_001));
    assert_eq!(cluster.running["b"].current_metrics().configuration.voters_count(), 3);
    assert_eq!(cluster.snapshots("c"), 1);
}

#[tokio::test]
async fn checkpoint_replaces_older_snapshots() {
    let cluster = DiskCluster::durable(&["a", "b"]).await;
    cluster.running["a"].snapshot().await.unwrap();
    cluster.write(1, 1).await;
    cluster.checkpoint(1).await;
    assert_eq!((cluster.snapshots("a"), cluster.running["a"].current_metrics().snapshot_index.0), (0, 0));
}

/// After a checkpoint the database is the only copy of the state, so its loss must be reported as damage.
#[tokio::test]
async fn missing_database_after_checkpoint_is_damage() {
    let mut cluster = DiskCluster::durable(&["a", "b", "c"]).await;
    cluster.write(5, 1).await;
    cluster.checkpoint(5).await;
    cluster.write(1, 1).await;
    cluster.stop("c").await;
    cluster.disks.get_mut("c").unwrap().1.database = Some(Arc::default());
    let error = cluster.start("c").await.unwrap_err();
    assert!(matches!(&error, StartError::Storage(damage) if damage.is_damage()), "{error}");
}

/// A sole voter has no peer to recover from, so it takes a snapshot and refuses to replace it with a checkpoint.
#[tokio::test]
async fn last_voter_keeps_snapshot() {
    let mut cluster = DiskCluster::durable(&["a", "b"]).await;
    cluster.write(5, 1).await;
    cluster.checkpoint(5).await;
    cluster.running["a"].remove_server("b".into(), None).await.unwrap();
    cluster.wait_for("a", |metrics| metrics.snapshot_index > LogIndex::ZERO).await;
    cluster.running["a"].compact_to_checkpoint().await.unwrap_err();
    cluster.stop("a").await;
    cluster.disks.get_mut("a").unwrap().1.database = Some(Arc::default());
    cluster.start("a").await.unwrap();
    assert_eq!(cluster.count("a").await, 5);
}

#[tokio::test]
async fn quorum_recovery_continues_from_a_checkpoint() {
    for is_online in [true, false] {
        let mut cluster = DiskCluster::durable(&["a", "b"]).await;
        cluster.write(5, 1).await;
        cluster.checkpoint(5).await;
        cluster.write(2, 1).await;
        cluster.stop("b").await;
        cluster.wait_for("a", |metrics| metrics.leader.is_none()).await;
        let (raft, alone) = (&cluster.running["a"], voters(&["a"]));
        if is_online {
            raft.recover(raft.current_metrics().last, alone).await.unwrap();
        } else {
            cluster.stop("a").await;
            let (mut directory, mut machine) = (cluster.directory("a"), cluster.disks["a"].1.clone());
            let (mut log, snapshots) =
                (directory.log(LogOptions::default()).unwrap(), directory.snapshots(2).unwrap());
            raft::recovery::recover_cluster(&mut log, &snapshots, &mut machine, &alone).unwrap();
            drop((directory, log, snapshots));
            cluster.start("a").await.unwrap();
        }
        assert_eq!(cluster.count("a").await, 7);
    }
}

#[tokio::test]
async fn crash_during_checkpoint_loses_nothing() {
    let mut cluster = DiskCluster::durable(&["a", "b", "c"]).await;
    for _ in 0..3 {
        cluster.write(30, 100).await;
        cluster.count("c").await;
        cluster.running["c"].snapshot().await.unwrap();
        cluster.running["c"].compact_log().await;
    }
    cluster.write(30, 100).await;
    assert_eq!(cluster.count("c").await, 120);
    cluster.stop("c").await;
    let (before, mut steps) = (cluster.disks["c"].0.image(), 0);
    // The server is alone, so that only the checkpoint uses the disk.
    cluster.network = MemoryNetwork::new();
    for mut crash in [LOSE_UNSYNCED, KEEP_DIR_ENTRIES, KEEP_UNSYNCED] {
        for operations in 0.. {
            let fs = before.image();
            cluster.disks.get_mut("c").unwrap().0 = fs.clone();
            cluster.start("c").await.unwrap();
            let started = fs.operations();
            fs.stop_after(Some(operations));
            if cluster.running["c"].compact_to_checkpoint().await.is_ok() {
                // A rewrite waits for all earlier writes.
                let _ = cluster.running["c"].rewrite_log().await;
            }
            cluster.stop("c").await;
            let is_complete = fs.operations() - started < operations;
            fs.crash(&mut crash);
            cluster.start("c").await.unwrap_or_else(|error| panic!("after {operations} operations: {error}"));
            let metrics = cluster.running["c"].current_metrics();
            assert_eq!(
                (*cluster.disks["c"].1.count.lock().unwrap(), metrics.configuration.voters_count()),
                (120, 3)
            );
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
