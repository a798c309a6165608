//! A state machine and a snapshot store whose calls fail on demand.

use std::io::{self, Read};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use raft::core::{Entry, SnapshotMeta};
use raft::fence::Record;
use raft::internals::Repairs;
use raft::storage::{MemorySnapshots, SnapshotSink, SnapshotStore, StorageError};
use raft::transport::SnapshotState;
use raft::{
    Checkpoint, Config, Configuration, Digester, EntryId, LogIndex, Raft, SnapshotHeader, SnapshotWriter,
    StateMachine,
};

use crate::support::{Cluster, Counter, Stores, bootstrap_all};

/// A [`Counter`] whose snapshot header is the two low bytes of its count. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct Scripted {
    pub(super) counter: Counter,
    /// The result of `never_blocks` and `needs_restore`.
    pub(super) is_in_memory: bool,
    pub(super) calls: Arc<Mutex<Vec<&'static str>>>,
    pub(super) failures: Arc<Mutex<Vec<(&'static str, io::Error)>>>,
}

impl Scripted {
    pub(super) fn durable() -> Self {
        Self { counter: Counter { database: Some(Arc::default()), ..Counter::default() }, ..Self::default() }
    }

    /// Makes one more call with this name fail. `digest` and `open` panic.
    pub(super) fn fail(&self, name: &'static str) {
        self.fail_with(name, io::Error::other("injected"));
    }

    pub(super) fn fail_with(&self, name: &'static str, error: io::Error) {
        self.failures.lock().unwrap().push((name, error));
    }

    pub(super) fn calls_of(&self, name: &str) -> usize {
        self.calls.lock().unwrap().iter().filter(|it| **it == name).count()
    }

    fn call(&self, name: &'static str) -> io::Result<()> {
        self.calls.lock().unwrap().push(name);
        let mut failures = self.failures.lock().unwrap();
        failures.iter().position(|it| it.0 == name).map_or(Ok(()), |at| Err(failures.remove(at).1))
    }
}

impl StateMachine for Scripted {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.counter.apply(commands)
    }

    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        self.call("apply").map(|()| self.apply(commands))
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        self.counter.load_checkpoint()
    }

    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        self.call("commit").and_then(|()| self.counter.commit_checkpoint(checkpoint))
    }

    fn snapshot(&self) -> SnapshotWriter {
        let (result, writer) = (self.call("write"), self.counter.snapshot());
        Box::new(|out| result.and_then(|()| writer(out)))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        self.call("restore").and_then(|()| self.counter.restore(state))
    }

    fn digest(&self) -> Option<Digester> {
        self.call("digest").unwrap();
        let result = self.call("hash").map(|()| self.counter.count());
        Some(Box::new(|| result))
    }

    fn needs_restore(&self) -> bool {
        self.is_in_memory
    }

    fn never_blocks(&self) -> bool {
        self.is_in_memory
    }

    fn snapshot_header(&mut self) -> Option<Arc<dyn SnapshotHeader>> {
        Some(Arc::new(self.clone()))
    }

    fn configuration_committed(&mut self, _: LogIndex, _: &Configuration) {
        self.call("configuration").unwrap();
    }
}

impl SnapshotHeader for Scripted {
    fn load(&self, _: &mut dyn Read) -> io::Result<()> {
        self.call("header")
    }

    fn replace(&self, backup: &mut dyn Read) -> io::Result<Vec<u8>> {
        backup.read_exact(&mut [0; 2])?;
        Ok(self.counter.count().to_le_bytes()[..2].to_vec())
    }
}

/// A store whose calls fail as the state machine's do.
pub(super) struct ScriptedSnapshots(pub(super) MemorySnapshots, pub(super) Scripted);

impl ScriptedSnapshots {
    fn call(&self, name: &'static str) -> Result<&MemorySnapshots, StorageError> {
        self.1.call(name).map(|()| &self.0).map_err(|error| StorageError::io(name, "the snapshots", error))
    }
}

impl SnapshotStore for ScriptedSnapshots {
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        self.0.create(meta)
    }

    fn latest(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        self.call("list")?.latest()
    }

    fn open(&self, last: EntryId) -> Result<(SnapshotMeta, SnapshotState), StorageError> {
        self.call("open").unwrap().open(last)
    }

    fn remove(&self, last: EntryId) -> Result<(), StorageError> {
        self.0.remove(last)
    }

    fn clear_applied(&self) -> Result<(), StorageError> {
        self.call("unmark")?.clear_applied()
    }

    fn store_fence(&self, record: &Record) -> Result<bool, StorageError> {
        self.0.store_fence(record)
    }
}

/// Starts voters that have applied two commands. The first is the leader.
pub(super) async fn start(
    ids: &[&'static str],
    stores: fn() -> Stores,
    machine: fn() -> Scripted,
) -> Cluster<Scripted> {
    let mut cluster = Cluster::in_memory(Config { lease_reads: true, ..Config::default() });
    for id in ids {
        cluster.add_with(id, stores(), machine(), |builder| builder).await;
    }
    bootstrap_all(&cluster.servers).await;
    cluster.servers[0].raft.propose_all(["x", "y"]).await;
    wait_for_count(&cluster, 2).await;
    cluster
}

pub(super) async fn wait_for_count(cluster: &Cluster<Scripted>, count: u64) {
    cluster.wait_for("the count", |server| server.machine.counter.count() == count).await;
}

pub(super) async fn backup(raft: &Raft) -> (SnapshotMeta, SnapshotState) {
    raft.open_snapshot(Repairs(raft).retake_snapshot().await.unwrap().last).await.unwrap()
}

/// Fails once with this error, and then ends.
pub(super) struct FailingReader(pub(super) Option<io::ErrorKind>);

impl Read for FailingReader {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.0.take().map_or(Ok(0), |kind| Err(kind.into()))
    }
}
