//! Test utilities: stores with fault injection, a store that discards snapshots, and [`MemoryFileSystem`], a
//! simulated disk that loses unsynced data in a crash. For in-memory stores without faults see
//! [`MemoryLog`](crate::storage::MemoryLog) and [`MemorySnapshots`](crate::storage::MemorySnapshots). For
//! network partitions see `MemoryNetwork` in `transport`.
//!
//! If you write a store, test it with [`log_store_conformance`] or [`snapshot_store_conformance`].

mod conformance;
mod crash_disk;

use std::io::{self, Read};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use raft_types::EntryId;

use crate::core::{SnapshotMeta, Write};
use crate::storage::{LazyLog, LogStore, Recovered, SnapshotSink, SnapshotStore, StorageError};

pub use conformance::{log_store_conformance, snapshot_store_conformance};
pub use crash_disk::{Always, CrashChoice, Kept, LostPages, MemoryFileSystem, Torn};

/// A store operation that can be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// [`LogStore::recover`].
    Recover,
    /// [`LogStore::write`]; no part of the batch is applied.
    Write,
    /// [`SnapshotStore::create`].
    CreateSnapshot,
    /// Bytes written to a snapshot.
    WriteSnapshot,
    /// [`SnapshotSink::finish`].
    FinishSnapshot,
    /// [`SnapshotStore::latest`] and [`SnapshotStore::open`].
    ReadSnapshot,
}

/// A handle for injecting faults into a [`Faulty`] store while a server uses it. Clones share their state.
#[doc(alias = "fault injection")]
#[derive(Clone, Debug, Default)]
pub struct Faults(Arc<Mutex<Schedule>>);

#[derive(Debug, Default)]
struct Schedule {
    /// The scheduled faults, each with the number of operations that still succeed before it.
    next: Vec<(Operation, u64)>,
    failed: u64,
}

impl Faults {
    /// Creates a handle with no faults scheduled.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes one operation of this kind fail, after letting `skip` of them succeed.
    pub fn fail(&self, operation: Operation, skip: u64) {
        self.schedule().next.push((operation, skip));
    }

    /// How many operations failed so far.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.schedule().failed
    }

    /// Wraps a store so that these faults apply to it.
    pub fn store<S>(&self, store: S) -> Faulty<S> {
        Faulty { store, faults: self.clone() }
    }

    fn schedule(&self) -> MutexGuard<'_, Schedule> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn check(&self, operation: Operation) -> io::Result<()> {
        let mut schedule = self.schedule();
        let Some(at) = schedule.next.iter().position(|(scheduled, _)| *scheduled == operation) else {
            return Ok(());
        };
        if schedule.next[at].1 > 0 {
            schedule.next[at].1 -= 1;
            return Ok(());
        }
        schedule.next.remove(at);
        schedule.failed += 1;
        Err(io::Error::other(format!("injected fault in {operation:?}")))
    }

    /// Like `check`, but returns the injected fault as a `StorageError`.
    fn check_stored(&self, operation: Operation) -> Result<(), StorageError> {
        self.check(operation).map_err(|error| StorageError::io("use", "a faulty store", error))
    }
}

/// A store wrapper that fails operations as scheduled through [`Faults`].
#[derive(Clone, Debug)]
pub struct Faulty<S> {
    store: S,
    faults: Faults,
}

impl<S: LogStore> LogStore for Faulty<S> {
    fn bind_id(&mut self, id: &raft_types::ServerId) -> Result<(), StorageError> {
        self.store.bind_id(id)
    }

    fn recover(&mut self) -> Result<Recovered, StorageError> {
        self.faults.check_stored(Operation::Recover)?;
        self.store.recover()
    }

    fn recover_lazily(&mut self, bytes: usize) -> Result<LazyLog, StorageError> {
        self.faults.check_stored(Operation::Recover)?;
        self.store.recover_lazily(bytes)
    }

    fn write(&mut self, writes: &[Write]) -> Result<(), StorageError> {
        self.faults.check_stored(Operation::Write)?;
        self.store.write(writes)
    }

    fn rewrite(&mut self, state: &Recovered) -> Result<(), StorageError> {
        self.faults.check_stored(Operation::Write)?;
        self.store.rewrite(state)
    }
}

impl<S: SnapshotStore> SnapshotStore for Faulty<S> {
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        self.faults.check_stored(Operation::CreateSnapshot)?;
        Ok(Box::new(FaultySink { sink: self.store.create(meta)?, faults: self.faults.clone() }))
    }

    fn resume(
        &self,
        meta: &SnapshotMeta,
        checksum: u64,
    ) -> Result<(Box<dyn SnapshotSink>, u64), StorageError> {
        self.faults.check_stored(Operation::CreateSnapshot)?;
        let (sink, offset) = self.store.resume(meta, checksum)?;
        Ok((Box::new(FaultySink { sink, faults: self.faults.clone() }), offset))
    }

    fn store_checkpoint(&self, meta: &SnapshotMeta) -> Result<bool, StorageError> {
        self.faults.check_stored(Operation::CreateSnapshot)?;
        self.store.store_checkpoint(meta)
    }

    fn load_checkpoint(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        self.faults.check_stored(Operation::ReadSnapshot)?;
        self.store.load_checkpoint()
    }

    fn checksum(&self, last: EntryId) -> Result<Option<u64>, StorageError> {
        self.store.checksum(last)
    }

    fn latest(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        self.faults.check_stored(Operation::ReadSnapshot)?;
        self.store.latest()
    }

    fn open(&self, last: EntryId) -> Result<(SnapshotMeta, Box<dyn Read + Send>), StorageError> {
        self.faults.check_stored(Operation::ReadSnapshot)?;
        self.store.open(last)
    }

    fn remove(&self, last: EntryId) -> Result<(), StorageError> {
        self.store.remove(last)
    }

    fn mark_applied(&self, last: EntryId) -> Result<(), StorageError> {
        self.store.mark_applied(last)
    }

    fn clear_applied(&self) -> Result<(), StorageError> {
        self.store.clear_applied()
    }

    fn is_applied(&self, last: EntryId) -> bool {
        self.store.is_applied(last)
    }

    fn store_fence(&self, record: &crate::fence::Record) -> Result<bool, StorageError> {
        self.store.store_fence(record)
    }

    fn store_promise(&self, promise: Duration) -> Result<bool, StorageError> {
        self.store.store_promise(promise)
    }

    fn load_promise(&self) -> Result<Duration, StorageError> {
        self.store.load_promise()
    }

    fn load_fence(&self) -> Result<crate::fence::Record, StorageError> {
        self.store.load_fence()
    }
}

struct FaultySink {
    sink: Box<dyn SnapshotSink>,
    faults: Faults,
}

impl io::Write for FaultySink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.faults.check(Operation::WriteSnapshot)?;
        self.sink.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

impl SnapshotSink for FaultySink {
    fn read_back(&mut self) -> io::Result<Option<Box<dyn Read + Send>>> {
        self.sink.read_back()
    }

    fn finish(self: Box<Self>) -> Result<SnapshotMeta, StorageError> {
        self.faults.check_stored(Operation::FinishSnapshot)?;
        self.sink.finish()
    }
}

/// A snapshot store that discards everything, so the log is never compacted.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiscardSnapshots;

impl SnapshotStore for DiscardSnapshots {
    fn create(&self, _meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        Ok(Box::new(DiscardSink))
    }

    fn latest(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        Ok(None)
    }

    fn open(&self, last: EntryId) -> Result<(SnapshotMeta, Box<dyn Read + Send>), StorageError> {
        Err(StorageError::NoSnapshot { last })
    }

    fn remove(&self, _last: EntryId) -> Result<(), StorageError> {
        Ok(())
    }
}

struct DiscardSink;

impl io::Write for DiscardSink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SnapshotSink for DiscardSink {
    /// Always fails: on success the caller would compact the log.
    fn finish(self: Box<Self>) -> Result<SnapshotMeta, StorageError> {
        let source = io::Error::other("this store keeps no snapshots");
        Err(StorageError::io("keep", "a snapshot", source))
    }
}
