//! Describes what is still readable on a server that cannot start from its own data.

use raft_types::{EntryId, History, LogIndex};

use crate::storage::{FileLog, LogStore as _, SnapshotStore, StorageError};

/// What another server's snapshot has to agree with.
#[derive(Clone, Debug, Default)]
pub struct Remains {
    /// If the log is intact: the entry before its first one, and its history, which may end with uncommitted entries.
    pub log: Option<(EntryId, History)>,
    /// Parts of the committed history.
    pub committed: Vec<History>,
    /// The index of an entry that another side is known to lack.
    pub disputed: Option<LogIndex>,
}

impl Remains {
    /// Reads a log that has not been recovered yet. Blocks.
    ///
    /// # Errors
    /// Any I/O error that is not damage.
    pub fn read(log: &mut FileLog, snapshots: &dyn SnapshotStore) -> Result<Self, StorageError> {
        let base = match log.recover_lazily(0) {
            Err(error) if error.is_damage() => None,
            log => Some(log?.base()),
        };
        // The metadata of a damaged snapshot is usually intact, and has the marks of the compacted terms.
        let metas = [snapshots.latest(), snapshots.load_checkpoint()].into_iter().flatten().flatten();
        let origin = metas.max_by_key(|meta| meta.last).map(|meta| meta.history());
        let (mut committed, end) = log.salvage();
        // The record by which a snapshot replaced the log may be the damaged one.
        committed.retain(|part| origin.as_ref().is_none_or(|it| it.last() < part.last()));
        committed.extend(origin.filter(|it| !it.is_tentative()));
        let disputed = snapshots.load_fence()?.disputed_index();
        Ok(Self { log: base.map(|base| (base, end)), committed, disputed })
    }
}
