//! What survives a crash: term and vote, the log, snapshots.
//!
//! Two traits, each with a file and a memory implementation. All calls block; the driver makes them from its
//! disk thread. Files go through [`FileSystem`], so that the simulator runs the same code over disks that
//! fail. [`DataDirectory`] is where a server begins: it guards a directory and gives the stores in it.

mod directory;
mod fs;
mod memory;
mod shape;
mod snapshot_file;
mod wal;

use std::fmt;
use std::io;

use raft_types::{EntryId, LogIndex};

use crate::core::{Entry, HardState, SnapshotMeta, Write};

pub use crate::testing::{Always, CrashChoice, Kept, LostPages, MemoryFileSystem, Torn};
pub use directory::DataDirectory;
pub use fs::{File, FileSystem, LockGuard, StdFileSystem};
pub use memory::{MemoryLog, MemorySnapshots};
pub use snapshot_file::FileSnapshots;
pub use wal::{FileLog, LogOptions};

/// The log together with term and vote.
///
/// An error from [`LogStore::write`] poisons the store: nobody knows what is on the disk then, so nothing
/// later may be acknowledged. The driver never calls it again, but for [`LogStore::may_try_again`].
pub trait LogStore: Send + 'static {
    /// What is on disk. Called once, before any write.
    ///
    /// # Errors
    /// A store that cannot be read or whose content cannot be trusted.
    fn recover(&mut self) -> Result<Recovered, StorageError>;

    /// Carries out these writes in order and makes all of them durable before returning, with as few syncs as
    /// possible. Within each write the fields apply in the order in which [`Write`] declares them.
    ///
    /// # Errors
    /// Any failure; what is durable is then unknown until the next [`LogStore::recover`].
    fn write(&mut self, writes: &[Write]) -> Result<(), StorageError>;

    /// The same with writes that the store may keep. By default it gives them to [`LogStore::write`].
    ///
    /// # Errors
    /// As there.
    fn take(&mut self, writes: Vec<Write>) -> Result<(), StorageError> {
        self.write(&writes)
    }

    /// Whether a write never waits for anything, as in memory: the driver then calls [`LogStore::take`] where
    /// it stands, and wakes no thread for it. A store that says so wrongly delays heartbeats. False by
    /// default.
    fn never_waits(&self) -> bool {
        false
    }

    /// Whether the last call of [`LogStore::write`] failed because the disk is full, and left everything as
    /// it was. The driver then tries the same writes again until there is room; meanwhile the server neither
    /// leads nor acknowledges anything. False by default.
    fn may_try_again(&self) -> bool {
        false
    }
}

/// What a [`LogStore`] found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Term and vote.
    pub hard_state: HardState,
    /// The entry before the first of `entries`: zero, or the last one compacted.
    pub base: EntryId,
    /// The log, consecutive.
    pub entries: Vec<Entry>,
    /// The highest [`Write::commit`] since the log was last reset; a store that does not keep it says zero,
    /// and the entries wait for a leader.
    pub commit: LogIndex,
}

impl Recovered {
    /// The newest snapshot that can be of this log's history. Newer ones go: each was stored and never taken,
    /// because the term of whoever sent it was over, and entries of a newer one were acknowledged since.
    ///
    /// # Errors
    /// The store cannot tell, or cannot remove one.
    pub fn newest_snapshot(
        &self,
        snapshots: &dyn SnapshotStore,
    ) -> Result<Option<SnapshotMeta>, StorageError> {
        let mut refused = None;
        loop {
            let Some(meta) = snapshots.latest()? else { return Ok(None) };
            if !self.refutes(meta.last) {
                return Ok(Some(meta));
            }
            tracing::warn!(last = %meta.last, "a snapshot came too late before the restart: it goes");
            if refused.replace(meta.last) == Some(meta.last) {
                let text = io::Error::other("it is still there after it was removed");
                return Err(StorageError::io("remove", format_args!("the snapshot at {}", meta.last), text));
            }
            snapshots.remove(meta.last)?;
        }
    }

    /// Whether an entry at or before a snapshot's last one is of a newer term. Terms never fall along a log,
    /// and who took the snapshot would have dropped that entry.
    fn refutes(&self, snapshot: EntryId) -> bool {
        let at = snapshot.index.min(self.entries.last().map_or(self.base.index, |entry| entry.id.index));
        let term = match at.0.checked_sub(self.base.index.0) {
            None => return false,
            Some(0) => self.base.term,
            Some(offset) => {
                let entry = usize::try_from(offset - 1).ok().and_then(|position| self.entries.get(position));
                entry.map_or(self.base.term, |entry| entry.id.term)
            }
        };
        term > snapshot.term
    }
}

/// Snapshots that a store keeps at least: while it is not decided whether one from outside becomes the state
/// of the cluster, the one before it is what a restart needs.
const RETAINED_MIN: usize = 2;

/// Snapshots, newest first by (term, index).
pub trait SnapshotStore: Send + Sync + 'static {
    /// Starts a snapshot; it counts only once [`SnapshotSink::finish`] returned.
    ///
    /// # Errors
    /// A full or broken disk.
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError>;

    /// Goes on with a snapshot that comes from elsewhere, of which an earlier attempt may have left a part.
    /// Gives the sink, and how many bytes of the state it has already. Dropping the sink keeps what it has
    /// for the next attempt, except after an error; the checksum, CRC-64 over the whole state, says which
    /// state it is a part of. One at a time.
    ///
    /// By default nothing is kept, and every attempt begins at zero.
    ///
    /// # Errors
    /// A full or broken disk, or another one that is being written.
    fn resume(
        &self,
        meta: &SnapshotMeta,
        checksum: u64,
    ) -> Result<(Box<dyn SnapshotSink>, u64), StorageError> {
        let _ = checksum;
        Ok((self.create(meta)?, 0))
    }

    /// The CRC-64 (XZ) of the state of the newest snapshot at this entry. `None`, as by default, where the
    /// store does not know it; a transfer that breaks then starts over.
    ///
    /// # Errors
    /// A directory that cannot be read.
    fn checksum(&self, last: EntryId) -> Result<Option<u64>, StorageError> {
        let _ = last;
        Ok(None)
    }

    /// The newest snapshot whose metadata reads well; `None` if there is none.
    ///
    /// # Errors
    /// A directory that cannot be read.
    fn latest(&self) -> Result<Option<SnapshotMeta>, StorageError>;

    /// Opens the state of the newest snapshot at this entry, after checking its checksum.
    ///
    /// # Errors
    /// No such snapshot, or a checksum that does not fit.
    fn open(&self, last: EntryId) -> Result<(SnapshotMeta, Box<dyn io::Read + Send>), StorageError>;

    /// Removes every snapshot at this entry; nothing if there is none. For one that was stored and then not
    /// used.
    ///
    /// # Errors
    /// A directory that cannot be changed.
    fn remove(&self, last: EntryId) -> Result<(), StorageError>;

    /// Records that the state machine holds this snapshot or a later state. Does nothing by default.
    ///
    /// The marks let a server with [`Config::restore_on_start`](crate::Config::restore_on_start) off skip the
    /// restore. Implement all three methods or none.
    ///
    /// # Errors
    /// The mark cannot be stored.
    fn mark_applied(&self, last: EntryId) -> Result<(), StorageError> {
        let _ = last;
        Ok(())
    }

    /// Durably removes all marks, because a restore is about to begin.
    ///
    /// # Errors
    /// A mark may remain. The restore does not begin.
    fn clear_applied(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Returns whether this snapshot is marked as applied. False by default, so that it is restored.
    fn is_applied(&self, last: EntryId) -> bool {
        let _ = last;
        false
    }
}

/// A snapshot being written. Dropping it without [`SnapshotSink::finish`] discards it.
pub trait SnapshotSink: io::Write + Send {
    /// Makes the snapshot durable and drops older ones beyond the number to keep.
    ///
    /// # Errors
    /// A full or broken disk; the snapshot then does not count.
    fn finish(self: Box<Self>) -> Result<SnapshotMeta, StorageError>;
}

/// Why a store cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// The operating system refused. What reached the disk is unknown, so a log must not be written again
    /// before it was recovered; of a snapshot nothing counts that was not finished. The error of an operation
    /// says more of that operation.
    #[error("{action} {path}: {source}")]
    Io {
        /// What was tried, as in "write".
        action: &'static str,
        /// On what.
        path: String,
        /// What it said.
        source: io::Error,
    },
    /// Bytes that were once durable are not what they were. Nothing was changed; restore the server from its
    /// peers.
    #[error(
        "{path} is corrupt at byte {offset}: {detail}; the server must not vote with it: remove the data directory and join it again as a new server"
    )]
    Corrupt {
        /// Which file.
        path: String,
        /// Where.
        offset: u64,
        /// What is wrong.
        detail: String,
    },
    /// The directory is not this program's, or a version that it does not know. Nothing was changed; a retry
    /// fails again.
    #[error("{path} is not a data directory of this program: {detail}")]
    Foreign {
        /// Which file or directory.
        path: String,
        /// What was found.
        detail: String,
    },
    /// Another process uses the directory, or another server of this one. Nothing was changed; a retry is
    /// safe once that has stopped.
    #[error("{path} is in use by another process")]
    Locked {
        /// The lock file.
        path: String,
    },
    /// No snapshot at this entry. Nothing was changed; a retry fails again.
    #[error("there is no snapshot at {last}")]
    NoSnapshot {
        /// The entry asked for.
        last: EntryId,
    },
}

impl StorageError {
    /// Wraps an error of the operating system.
    pub fn io(action: &'static str, path: impl fmt::Display, source: io::Error) -> Self {
        Self::Io { action, path: path.to_string(), source }
    }

    /// Whether there is no room left, on the disk or for this user.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_full(source))
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
