//! Recovers a log without loading its older entries into memory, and finds its origin.

use raft_types::{EntryId, LogIndex, Term};

use super::wal::Evicted;
use super::{Recovered, SnapshotStore, StorageError, newest_snapshot};
use crate::core::{RestoreError, SnapshotMeta};

/// The state loaded by [`LogStore::recover_lazily`](super::LogStore::recover_lazily).
#[derive(Debug)]
pub struct LazyLog {
    /// The entries in memory. Their base is the last evicted entry, if there is one.
    pub(crate) recent: Recovered,
    pub(crate) evicted: Option<Evicted>,
    /// Whether the store could leave entries on disk, so that a long log needs no memory at a restart.
    #[cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "the driver reads it"))]
    pub(crate) is_lazy: bool,
}

/// The stored state to which the log's entries apply.
#[derive(Debug)]
pub(crate) struct Origin {
    pub(crate) snapshot: Option<SnapshotMeta>,
    /// Set only if there is a gap between the snapshot and the log.
    pub(crate) checkpoint: Option<SnapshotMeta>,
}

impl Origin {
    pub(crate) fn meta(&self) -> Option<&SnapshotMeta> {
        self.checkpoint.as_ref().or(self.snapshot.as_ref())
    }

    pub(crate) fn last(&self) -> EntryId {
        self.meta().map_or_else(EntryId::default, |meta| meta.last)
    }

    /// Returns the snapshot to restore into a state machine whose last entry, `applied`, precedes the origin.
    ///
    /// # Errors
    /// The origin is a checkpoint, so the state machine held the only copy of that state and has lost it.
    pub(crate) fn to_restore(&self, applied: EntryId) -> Result<Option<&SnapshotMeta>, StorageError> {
        let Some(checkpoint) = &self.checkpoint else { return Ok(self.snapshot.as_ref()) };
        let detail = format!("it is at entry {applied}, but the log needs the state at {}", checkpoint.last);
        Err(StorageError::Corrupt { path: "the state machine's database".to_owned(), offset: 0, detail })
    }
}

impl From<Recovered> for LazyLog {
    fn from(recent: Recovered) -> Self {
        Self { recent, evicted: None, is_lazy: false }
    }
}

impl LazyLog {
    /// Reads the remaining entries, and returns what [`LogStore::recover`](super::LogStore::recover) would have.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn load(self) -> Result<Recovered, StorageError> {
        let Self { mut recent, evicted: Some(mut evicted), .. } = self else { return Ok(self.recent) };
        let mut entries = Vec::new();
        while !evicted.is_exhausted() {
            entries.append(&mut evicted.read()?);
        }
        entries.append(&mut recent.entries);
        Ok(Recovered { base: evicted.base, entries, ..recent })
    }

    /// Returns the entry before the log's first one.
    #[must_use]
    pub fn base(&self) -> EntryId {
        self.evicted.as_ref().map_or(self.recent.base, |evicted| evicted.base)
    }

    fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.recent.term_at(index).or_else(|| self.evicted.as_ref()?.term_at(index))
    }

    /// Whether the log contains this entry, or starts right after it.
    pub(crate) fn holds(&self, id: EntryId) -> bool {
        self.term_at(id.index) == Some(id.term)
    }

    /// Finds the origin, and removes snapshots that conflict with the log. The inner error reports a gap between the
    /// origin and the log.
    pub(crate) fn origin(
        &self,
        snapshots: &dyn SnapshotStore,
    ) -> Result<Result<Origin, RestoreError>, StorageError> {
        let snapshot = newest_snapshot(snapshots, self.recent.last().index, |index| self.term_at(index))?;
        let origin = Origin { snapshot, checkpoint: None };
        let Some(gap) =
            RestoreError::check(self.recent.base, origin.last()).err().filter(|_| !self.holds(origin.last()))
        else {
            return Ok(Ok(origin));
        };
        let checkpoint = snapshots.load_checkpoint()?.filter(|meta| self.holds(meta.last));
        Ok(if checkpoint.is_some() {
            Ok(Origin { checkpoint, ..origin })
        } else {
            Err(RestoreError { base: self.base(), ..gap })
        })
    }
}
