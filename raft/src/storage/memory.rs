//! Stores that forget everything when the process ends: for tests, the simulator and servers without a disk.

use std::io::{self, Read};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use raft_types::{EntryId, LogIndex};

use super::shape::Shape;
use super::{LogStore, RETAINED_MIN, Recovered, SnapshotSink, SnapshotStore, StorageError};
use crate::core::entries::Entries;
use crate::core::{SnapshotMeta, Write};

/// A log in memory. Clones share it, so a test can start a server again with what the last one left.
#[derive(Clone, Debug, Default)]
pub struct MemoryLog {
    shared: Arc<Mutex<Content>>,
}

#[derive(Clone, Debug, Default)]
struct Content {
    shape: Shape,
    entries: Entries,
}

impl MemoryLog {
    /// An empty log.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A log of its own with the same content, for a test that goes back to it.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self { shared: Arc::new(Mutex::new(self.content().clone())) }
    }

    /// How many bytes its entries hold.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.content().entries.bytes(0..usize::MAX)
    }

    fn content(&self) -> MutexGuard<'_, Content> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Content {
    fn count_before(&self, index: LogIndex) -> usize {
        let count = self.entries.get(0).map_or(0, |first| index.ahead_of(first.id.index));
        usize::try_from(count).unwrap_or(usize::MAX)
    }

    /// Carries out one write, or says why it does not fit.
    fn apply(&mut self, write: Write) -> Result<(), StorageError> {
        let shape =
            self.shape.clone().after(&write).map_err(|detail| misfit("the log in memory", &detail))?;
        if write.reset_to.is_some() {
            self.entries.clear();
        }
        if let Some(from) = write.truncate_from {
            self.entries.truncate(self.count_before(from));
        }
        self.entries.take(write.entries);
        self.entries.drop_first(self.count_before(shape.base.index.next()));
        self.shape = shape;
        Ok(())
    }
}

impl LogStore for MemoryLog {
    fn recover(&mut self) -> Result<Recovered, StorageError> {
        let content = self.content();
        let Shape { hard_state, base, commit, .. } = content.shape.clone();
        Ok(Recovered { hard_state, base, entries: content.entries.copy(0..content.entries.len()), commit })
    }

    fn write(&mut self, writes: &[Write]) -> Result<(), StorageError> {
        self.take(writes.to_vec())
    }

    fn take(&mut self, writes: Vec<Write>) -> Result<(), StorageError> {
        let mut content = self.content();
        writes.into_iter().try_for_each(|write| content.apply(write))
    }

    fn never_waits(&self) -> bool {
        true
    }
}

/// A write that does not fit the log: a defect of the caller, nothing was changed by that write.
pub(super) fn misfit(path: impl std::fmt::Display, detail: &str) -> StorageError {
    StorageError::io("append to", path, io::Error::new(io::ErrorKind::InvalidInput, detail))
}

/// What it stands for, its state, and as which one it was stored.
type Stored = (SnapshotMeta, Bytes, u64);

/// Snapshots in memory. Clones share them.
#[derive(Clone, Debug)]
pub struct MemorySnapshots {
    shared: Arc<Mutex<Vec<Stored>>>,
    /// The snapshot that was last marked as applied.
    applied: Arc<Mutex<Option<EntryId>>>,
    retain: usize,
}

impl MemorySnapshots {
    /// Keeps the `retain` newest snapshots, at least two.
    #[must_use]
    pub fn new(retain: usize) -> Self {
        Self { shared: Arc::default(), applied: Arc::default(), retain: retain.max(RETAINED_MIN) }
    }

    fn applied(&self) -> MutexGuard<'_, Option<EntryId>> {
        self.applied.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn list(&self) -> MutexGuard<'_, Vec<Stored>> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for MemorySnapshots {
    /// Keeps two.
    fn default() -> Self {
        Self::new(2)
    }
}

impl SnapshotStore for MemorySnapshots {
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        Ok(Box::new(MemorySink { store: self.clone(), meta: meta.clone(), state: Vec::new() }))
    }

    fn latest(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        Ok(self.list().first().map(|(meta, ..)| meta.clone()))
    }

    fn open(&self, last: EntryId) -> Result<(SnapshotMeta, Box<dyn Read + Send>), StorageError> {
        let list = self.list();
        let found = list.iter().find(|(meta, ..)| meta.last == last);
        let (meta, state, _) = found.ok_or(StorageError::NoSnapshot { last })?;
        Ok((meta.clone(), Box::new(io::Cursor::new(state.clone()))))
    }

    fn mark_applied(&self, last: EntryId) -> Result<(), StorageError> {
        *self.applied() = Some(last);
        Ok(())
    }

    fn clear_applied(&self) -> Result<(), StorageError> {
        *self.applied() = None;
        Ok(())
    }

    fn is_applied(&self, last: EntryId) -> bool {
        *self.applied() == Some(last)
    }

    fn remove(&self, last: EntryId) -> Result<(), StorageError> {
        self.list().retain(|(meta, ..)| meta.last != last);
        Ok(())
    }
}

struct MemorySink {
    store: MemorySnapshots,
    meta: SnapshotMeta,
    state: Vec<u8>,
}

impl io::Write for MemorySink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.state.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SnapshotSink for MemorySink {
    fn finish(self: Box<Self>) -> Result<SnapshotMeta, StorageError> {
        let Self { store, mut meta, state } = *self;
        meta.size = state.len() as u64;
        let mut list = store.list();
        // Before those that are as new: the latest of them counts.
        let at = list.partition_point(|(other, ..)| other.last > meta.last);
        let before = list.iter().map(|(.., number)| *number).max().unwrap_or_default();
        list.insert(at, (meta.clone(), state.into(), before + 1));
        // Neither the one that was just stored nor the one before it, as in files.
        let mut place = 0;
        list.retain(|(.., number)| {
            place += 1;
            place <= store.retain || *number >= before
        });
        Ok(meta)
    }
}
