//! In-memory stores for tests, the simulator and diskless servers. All data is lost when the process exits.

use std::io::{self, Read};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use raft_types::{EntryId, LogIndex};

use super::validation::LogState;
use super::{LogStore, RETAINED_MIN, Recovered, SnapshotSink, SnapshotStore, StorageError};
use crate::core::entries::Entries;
use crate::core::{SnapshotMeta, Write};
use crate::fence::Record;

/// An in-memory log. Clones share it, so a test can restart a server with its previous state.
#[derive(Clone, Debug, Default)]
pub struct MemoryLog {
    shared: Arc<Mutex<LogContents>>,
}

#[derive(Clone, Debug, Default)]
struct LogContents {
    log_state: LogState,
    entries: Entries,
}

impl MemoryLog {
    /// An empty log.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns an independent copy, so that a test can return to this state.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self { shared: Arc::new(Mutex::new(self.content().clone())) }
    }

    /// Returns the total size of the entries in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.content().entries.bytes(0..usize::MAX)
    }

    fn content(&self) -> MutexGuard<'_, LogContents> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogContents {
    fn count_before(&self, index: LogIndex) -> usize {
        let count = self.entries.get(0).map_or(0, |first| index.ahead_of(first.id.index));
        usize::try_from(count).unwrap_or(usize::MAX)
    }

    /// Validates and applies one write.
    fn apply(&mut self, write: Write) -> Result<(), StorageError> {
        let log_state = self
            .log_state
            .clone()
            .after(&write)
            .map_err(|detail| invalid_write("the log in memory", &detail))?;
        if write.reset_to.is_some() {
            self.entries.clear();
        }
        if let Some(from) = write.truncate_from {
            self.entries.truncate(self.count_before(from));
        }
        self.entries.take(write.entries);
        self.entries.drop_first(self.count_before(log_state.base.index.next()));
        self.log_state = log_state;
        Ok(())
    }
}

impl LogStore for MemoryLog {
    fn recover(&mut self) -> Result<Recovered, StorageError> {
        let content = self.content();
        let LogState { hard_state, base, commit, .. } = content.log_state.clone();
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

/// The error for an invalid write, which is a bug in the caller. That write changed nothing.
pub(super) fn invalid_write(path: impl std::fmt::Display, detail: &str) -> StorageError {
    StorageError::io("append to", path, io::Error::new(io::ErrorKind::InvalidInput, detail))
}

/// Metadata, state, and insertion sequence number.
type StoredSnapshot = (SnapshotMeta, Bytes, u64);

/// Snapshots in memory. Clones share them.
#[derive(Clone, Debug)]
pub struct MemorySnapshots {
    shared: Arc<Mutex<Vec<StoredSnapshot>>>,
    /// The last entry of the snapshot that the state machine is recorded to hold.
    applied: Arc<Mutex<Option<EntryId>>>,
    fence: Arc<Mutex<Record>>,
    promise: Arc<Mutex<Duration>>,
    retain: usize,
}

impl MemorySnapshots {
    /// Keeps the `retain` newest snapshots, at least two.
    #[must_use]
    pub fn new(retain: usize) -> Self {
        Self {
            shared: Arc::default(),
            applied: Arc::default(),
            fence: Arc::default(),
            promise: Arc::default(),
            retain: retain.max(RETAINED_MIN),
        }
    }

    fn applied(&self) -> MutexGuard<'_, Option<EntryId>> {
        self.applied.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn list(&self) -> MutexGuard<'_, Vec<StoredSnapshot>> {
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

    fn store_fence(&self, record: &Record) -> Result<bool, StorageError> {
        self.fence.lock().unwrap_or_else(PoisonError::into_inner).clone_from(record);
        Ok(true)
    }

    fn store_promise(&self, promise: Duration) -> Result<bool, StorageError> {
        *self.promise.lock().unwrap_or_else(PoisonError::into_inner) = promise;
        Ok(true)
    }

    fn load_promise(&self) -> Result<Duration, StorageError> {
        Ok(*self.promise.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn load_fence(&self) -> Result<Record, StorageError> {
        Ok(self.fence.lock().unwrap_or_else(PoisonError::into_inner).clone())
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
    fn read_back(&mut self) -> io::Result<Option<Box<dyn Read + Send>>> {
        Ok(Some(Box::new(io::Cursor::new(self.state.clone()))))
    }

    fn finish(self: Box<Self>) -> Result<SnapshotMeta, StorageError> {
        let Self { store, mut meta, state } = *self;
        meta.size = state.len() as u64;
        let mut list = store.list();
        // Insert before snapshots at the same entry, so that the most recently stored one wins.
        let at = list.partition_point(|(other, ..)| other.last > meta.last);
        let last_sequence = list.iter().map(|(.., sequence)| *sequence).max().unwrap_or_default();
        list.insert(at, (meta.clone(), state.into(), last_sequence + 1));
        // Like `FileSnapshots`, always keep the two most recently stored snapshots.
        let mut position = 0;
        list.retain(|(.., sequence)| {
            position += 1;
            position <= store.retain || *sequence >= last_sequence
        });
        Ok(meta)
    }
}
