//! Servers that keep little of their log in memory, and read the rest from the disk.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use raft::core::{Entry, LogSummary, Write};
use raft::internals::LazyLog;
use raft::storage::{FileLog, FileSystem, LogOptions, LogReader, LogStore, Recovered, StorageError};
use raft::{Config, EntryError, LogIndex, Observation, ProposeError};

use crate::support::storage::{
    append, compact, disk, expected_states, open_log, truncate_and_append, write_script,
};
use crate::support::{
    Cluster, CommandRecorder, Gate, RaftExt as _, Stores, address, all_applied, bootstrap_all, no_elections,
    retry, wait_until, with_timeout,
};

const CACHE_BYTES: usize = 2000;
const EIO: i32 = 5;

/// Delays reads, and fails them with these error codes.
#[derive(Clone, Default)]
struct ReadFaults {
    gate: Gate,
    errors: Arc<Mutex<VecDeque<i32>>>,
}

struct Faulty<T>(T, ReadFaults);

impl LogReader for Faulty<Arc<dyn LogReader>> {
    fn read(&self, from: LogIndex, through: LogIndex) -> Result<Vec<Entry>, StorageError> {
        self.1.gate.wait();
        let code = self.1.errors.lock().unwrap().pop_front();
        match code {
            Some(code) => Err(StorageError::io("read", "the log", io::Error::from_raw_os_error(code))),
            None => self.0.read(from, through),
        }
    }
}

impl LogStore for Faulty<FileLog> {
    fn recover(&mut self) -> Result<Recovered, StorageError> {
        self.0.recover()
    }

    fn recover_lazily(&mut self, bytes: usize) -> Result<LazyLog, StorageError> {
        let log = self.0.recover_lazily(bytes)?;
        let reader = Faulty(log.reader().unwrap(), self.1.clone());
        Ok(LazyLog::new(log.load()?, LogSummary::default(), Arc::new(reader)))
    }

    fn write(&mut self, writes: &[Write]) -> Result<(), StorageError> {
        self.0.write(writes)
    }

    fn rewrite(&mut self, state: &Recovered) -> Result<(), StorageError> {
        self.0.rewrite(state)
    }
}

/// Starts the leader `a` with 100 commands, most of which are only on disk.
async fn start(config: Config) -> (Cluster, ReadFaults) {
    let (mut cluster, faults) = (Cluster::in_memory(config), ReadFaults::default());
    let stores = Stores::on_disk();
    let log = FileLog::new(Arc::new(stores.disk.clone().unwrap()), "data/log", LogOptions::default());
    let configure = |builder: raft::RaftBuilder| {
        builder.log_store(Faulty(log, faults.clone())).log_cache_bytes(CACHE_BYTES)
    };
    cluster.add_with("a", stores, CommandRecorder::default(), configure).await;
    bootstrap_all(&cluster.servers).await;
    write(&cluster, 0..100).await;
    let last = cluster["a"].raft.barrier().await.unwrap().index;
    cluster["a"]
        .raft
        .wait_for("a small cache", |it| it.applied_index >= last && it.log_bytes <= CACHE_BYTES)
        .await;
    (cluster, faults)
}

fn command(number: usize) -> String {
    format!("{number:0100}")
}

async fn write(cluster: &Cluster, numbers: std::ops::Range<usize>) {
    for number in numbers {
        with_timeout("a commit", cluster["a"].raft.propose(command(number))).await.unwrap();
    }
}

async fn add_follower(cluster: &mut Cluster) {
    cluster.add("b").await;
    cluster["a"].raft.add_nonvoter("b".into(), address("b").into(), None).await.unwrap();
}

/// Returns whether the follower needed a snapshot.
async fn catch_up(cluster: &Cluster, count: usize) -> bool {
    wait_until("equal states", || all_applied(&cluster.servers, count)).await;
    cluster["b"].raft.current_metrics().restored_index > LogIndex::ZERO
}

#[tokio::test]
async fn leader_commits_while_a_read_for_a_follower_hangs() {
    let (mut cluster, faults) = start(no_elections()).await;
    faults.gate.close();
    add_follower(&mut cluster).await;
    faults.gate.reached().await;
    write(&cluster, 100..200).await;
    faults.gate.open();
    assert!(!catch_up(&cluster, 200).await);
}

#[tokio::test]
async fn read_that_compaction_overtakes_is_not_damage() {
    let (mut cluster, faults) = start(no_elections()).await;
    let leader = cluster["a"].raft.clone();
    let mut failures = leader
        .observe(|it| matches!(it, Observation::LogRepaired { .. } | Observation::StorageFailed { .. }));
    faults.gate.close();
    add_follower(&mut cluster).await;
    faults.gate.reached().await;
    leader.snapshot().await.unwrap();
    leader.compact_log().await;
    assert!(catch_up(&cluster, 100).await);
    let index = leader.propose("first").await.unwrap().id.index;
    write(&cluster, 0..50).await;
    faults.gate.open();
    assert_eq!(leader.entry(index).await.unwrap().data, "first");
    cluster.shutdown().await;
    assert_eq!(failures.next().await, None);
}

#[cfg(unix)]
#[tokio::test(start_paused = true)]
async fn only_a_persistent_io_error_is_damage() {
    const EMFILE: i32 = 24;
    for (code, count, is_damage) in [(EIO, 2, false), (EMFILE, 20, false), (EIO, 3, true)] {
        let (mut cluster, faults) = start(Config::default()).await;
        faults.errors.lock().unwrap().extend(vec![code; count]);
        add_follower(&mut cluster).await;
        assert_eq!(catch_up(&cluster, 100).await, is_damage, "{count} times error {code}");
    }
}

#[tokio::test(start_paused = true)]
async fn leader_repairs_the_damage_that_a_read_finds() {
    let (mut cluster, _) = start(Config::default()).await;
    let mut repairs = cluster["a"].raft.observe(|it| matches!(it, Observation::LogRepaired { .. }));
    let fs = cluster["a"].stores.disk.clone().unwrap();
    let directory = Path::new("data/log");
    fs.flip(&directory.join(&fs.list(directory).unwrap()[0]), 3000, 1);
    add_follower(&mut cluster).await;
    assert!(catch_up(&cluster, 100).await);
    assert!(with_timeout("the repair", repairs.next()).await.is_some());

    let index = cluster["a"].raft.propose("after").await.unwrap().id.index;
    write(&cluster, 0..99).await;
    cluster["a"].raft.wait_for("a small cache", |it| it.log_bytes <= CACHE_BYTES).await;
    assert_eq!(cluster["a"].raft.entry(index).await.unwrap().data, "after");
    cluster.restart("a").await;
    catch_up(&cluster, 200).await;
}

#[tokio::test]
async fn backlog_is_bounded_on_disk_and_applied_from_there() {
    let (cluster, _) =
        start(Config { log_bytes_max: 60_000, snapshot_threshold_bytes: 30_000, ..no_elections() }).await;
    let server = &cluster["a"];
    server.machine.apply_gate.close();
    let mut proposals = Vec::new();
    let refusal = loop {
        match server.raft.submit(command(100 + proposals.len())).await {
            Ok(proposal) => proposals.push(proposal),
            Err(error) => break error,
        }
        assert!(proposals.len() < 500);
    };
    assert_eq!(refusal, ProposeError::Overloaded);
    server.raft.wait_for("a small cache", |it| it.commit_index.0 > 400 && it.log_bytes <= CACHE_BYTES).await;
    server.machine.apply_gate.open();
    retry("a barrier", async || server.raft.barrier().await).await;
    assert_eq!(server.commands(), Vec::from_iter((0..100 + proposals.len()).map(command)));
}

#[tokio::test(start_paused = true)]
async fn unreadable_unapplied_entry_stops_the_server() {
    let (cluster, faults) = start(Config::default()).await;
    faults.errors.lock().unwrap().extend([EIO; 3]);
    let raft = &cluster["a"].raft;
    assert!(raft.propose(vec![b'x'; 2 * CACHE_BYTES]).await.unwrap_err().may_be_applied());
    raft.wait_for("the failure", |metrics| metrics.storage_failed).await;
    assert_eq!(raft.entry(LogIndex(1)).await, Err(EntryError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn application_reads_committed_entries() {
    let (cluster, _) = start(Config::default()).await;
    let raft = &cluster["a"].raft;
    let commit = raft.barrier().await.unwrap().index;
    let mut commands = Vec::new();
    for index in (1..=commit.0).rev() {
        commands
            .extend(Some(raft.entry(LogIndex(index)).await.unwrap().data).filter(|data| !data.is_empty()));
    }
    assert_eq!(commands, Vec::from_iter((0..100).rev().map(command)));
    assert_eq!(raft.entry(commit.next()).await, Err(EntryError::NotCommitted { commit }));
    raft.snapshot().await.unwrap();
    raft.compact_log().await;
    assert_eq!(raft.entry(commit).await, Err(EntryError::Compacted { first: commit.next() }));
}

#[test]
fn reader_follows_writes_and_recovery() {
    let large = vec![
        vec![append(1, 1..=3, 200_000), append(1, 4..=6, 200_000), append(1, 7..=9, 10)],
        vec![append(1, 10..=12, 10), truncate_and_append(11, 2, 14)],
        vec![truncate_and_append(5, 3, 8), compact(1, 2)],
    ];
    for (calls, segment_bytes) in [(write_script(), 300), (write_script(), 1 << 20), (large, 4 << 20)] {
        let fs = disk();
        let mut log = open_log(&fs, segment_bytes);
        let reader = log.recover_lazily(0).unwrap().reader().unwrap();
        for (call, state) in calls.iter().zip(&expected_states(&calls)[1..]) {
            log.write(call).unwrap();
            let recovered = open_log(&fs.image(), segment_bytes).recover_lazily(0).unwrap().reader().unwrap();
            for (position, entry) in state.entries.iter().enumerate() {
                for reader in [&reader, &recovered] {
                    let read = reader.read(entry.id.index, LogIndex(u64::MAX)).unwrap();
                    assert!(!read.is_empty() && state.entries[position..].starts_with(&read), "{}", entry.id);
                }
            }
        }
    }
}
