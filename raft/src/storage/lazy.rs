//! Recovers a log without loading its older entries into memory, and finds its origin.

use std::fmt;
use std::sync::Arc;

use raft_types::{EntryId, LogIndex, Term};

use super::{Recovered, SnapshotStore, StorageError, newest_snapshot};
use crate::core::{Entry, LogSummary, RestoreError, SnapshotMeta};

/// Reads the entries of a log while its [`LogStore`](super::LogStore) is written from another thread.
pub trait LogReader: Send + Sync + 'static {
    /// Returns consecutive entries from `from` on: at least one, none after `through`, and not much more than a megabyte
    /// unless the first is larger. They are committed, and their writes have returned. Blocks.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`], or another error that persists, counts as damage to the log. No error counts if `from`
    /// has been compacted or replaced by a snapshot meanwhile.
    fn read(&self, from: LogIndex, through: LogIndex) -> Result<Vec<Entry>, StorageError>;
}

impl fmt::Debug for dyn LogReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LogReader")
    }
}

/// The state loaded by [`LogStore::recover_lazily`](super::LogStore::recover_lazily).
#[derive(Debug)]
pub struct LazyLog {
    base: EntryId,
    /// The entries after `base` that were not loaded.
    pub(crate) summary: LogSummary,
    /// The entries after those.
    pub(crate) recent: Recovered,
    pub(crate) reader: Option<Arc<dyn LogReader>>,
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
        Self { base: recent.base, summary: LogSummary::default(), recent, reader: None }
    }
}

impl LazyLog {
    /// Describes a log that `reader` can read. After `state.base` it has the committed entries in `summary`, if any, and then
    /// `state.entries`.
    #[must_use]
    pub fn new(state: Recovered, mut summary: LogSummary, reader: Arc<dyn LogReader>) -> Self {
        let base = state.base;
        summary.compact_through(base.index);
        let recent = Recovered { base: summary.last().unwrap_or(base), ..state };
        Self { base, summary, recent, reader: Some(reader) }
    }

    /// Returns the reader, if the store has one. It also sees later writes.
    #[must_use]
    pub fn reader(&self) -> Option<Arc<dyn LogReader>> {
        self.reader.clone()
    }

    /// Reads the remaining entries, and returns what [`LogStore::recover`](super::LogStore::recover) would have.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn load(self) -> Result<Recovered, StorageError> {
        let Self { base, mut recent, reader, .. } = self;
        let Some(reader) = reader.filter(|_| recent.base != base) else { return Ok(recent) };
        let mut entries = Vec::new();
        let mut next = base.index.next();
        while next <= recent.base.index {
            entries.append(&mut reader.read(next, recent.base.index)?);
            let missing = || {
                StorageError::io("read", format_args!("entry {next}"), std::io::ErrorKind::NotFound.into())
            };
            next = entries
                .last()
                .map(|entry| entry.id.index.next())
                .filter(|after| *after > next)
                .ok_or_else(missing)?;
        }
        entries.append(&mut recent.entries);
        Ok(Recovered { base, entries, ..recent })
    }

    /// Returns the entry before the log's first one.
    #[must_use]
    pub const fn base(&self) -> EntryId {
        self.base
    }

    fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index <= self.base.index {
            return (index == self.base.index).then_some(self.base.term);
        }
        self.recent.term_at(index).or_else(|| self.summary.spans.term_at(index))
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
        let Err(gap) = RestoreError::check(self.base, origin.last()) else { return Ok(Ok(origin)) };
        let checkpoint = snapshots.load_checkpoint()?.filter(|meta| self.holds(meta.last));
        Ok(if checkpoint.is_some() { Ok(Origin { checkpoint, ..origin }) } else { Err(gap) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_holds_its_base_while_later_entries_are_not_loaded() {
        let recent = Recovered { base: EntryId::new(2, 9), ..Recovered::default() };
        let log = LazyLog { base: EntryId::new(1, 5), ..recent.into() };
        assert_eq!([4, 5].map(|index| log.holds(EntryId::new(1, index))), [false, true]);
    }
}
