//! Describes the intact log of a server that has lost its snapshot.

use raft_types::{EntryId, History};

use crate::core::landmark;
use crate::storage::{LogStore, SnapshotStore, StorageError};

/// What another server's snapshot has to agree with.
#[derive(Clone, Debug)]
pub struct KeptLog {
    /// The entry before the first one.
    pub base: EntryId,
    /// The history up to the last entry.
    pub history: History,
    /// The last entry that is known to be committed.
    pub committed: EntryId,
}

impl KeptLog {
    /// Reads a log that has not been recovered yet. Returns `None` if it is damaged. Blocks.
    ///
    /// # Errors
    /// Any I/O error that is not damage.
    pub fn read(log: &mut dyn LogStore, snapshots: &dyn SnapshotStore) -> Result<Option<Self>, StorageError> {
        let log = match log.recover_lazily(0) {
            Err(error) if error.is_damage() => return Ok(None),
            log => log?,
        };
        let base = log.base();
        // The metadata of a damaged snapshot is usually intact, and has the marks of the compacted terms.
        let metas = [snapshots.latest(), snapshots.load_checkpoint()].into_iter().flatten().flatten();
        let origin = metas.filter(|meta| log.holds(meta.last)).max_by_key(|meta| meta.last);
        let mut history =
            origin.map_or_else(|| History::new(None, base).tentative(true), |meta| meta.history());
        let origin = history.last();
        let mut committed = if history.is_tentative() { EntryId::default() } else { origin };
        for entry in log
            .summary
            .landmarks
            .iter()
            .chain(&log.recent.entries)
            .filter(|entry| entry.id.index > origin.index)
        {
            landmark::append(&mut history, entry.id, &entry.kind, &entry.extensions);
        }
        history.skip_to(log.recent.last());
        // The base may be a restore that the cluster has abandoned.
        let index = log.recent.commit.min(history.last().index);
        if let Some((term, _)) = history.mark_at(index).filter(|_| index > base.index) {
            committed = committed.max(EntryId { term, index });
        }
        Ok(Some(Self { base, history, committed }))
    }
}
