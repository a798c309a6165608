//! Durable storage for the term and vote, the log, and snapshots.
//!
//! [`LogStore`] and [`SnapshotStore`] each have a file and an in-memory implementation. All calls block; the
//! driver makes them from its disk thread. File access goes through [`FileSystem`], so the simulator can run the same
//! code on faulty disks. Start with [`DataDirectory`], which locks a directory and opens the stores in it.
//!
//! # Custom stores
//!
//! To keep the data elsewhere, implement [`LogStore`], [`SnapshotStore`] or both, and test them with
//! [`log_store_conformance`](crate::testing::log_store_conformance) and
//! [`snapshot_store_conformance`](crate::testing::snapshot_store_conformance).
//!
//! Term, vote and entries share one store, because each step of the core yields at most one write with all three, so a batch
//! costs one `fdatasync`. Two stores, like hashicorp/raft's `LogStore` and `StableStore`, would need two syncs, in an order
//! that drivers easily get wrong.
//!
//! # The log cache
//!
//! A server keeps in memory the entries that are not yet committed and synced, and the last 16 MiB of the others
//! (`RaftBuilder::log_cache_bytes`). Of older entries it keeps only the terms, the configurations and the approximate sizes.
//! At a start it verifies and indexes the whole log, so the index needs no file.
//!
//! It reads older entries in the background, about 512 KiB at a time: for a lagging follower, for its own state machine, and
//! for `Raft::entry`. A wrong checksum, or three I/O errors in a row, is damage. A lack of memory or descriptors is not.
//!
//! | the damaged entry is | the server |
//! |---|---|
//! | applied | sends followers a snapshot instead, and rewrites its log. Until it has stored a snapshot or a checkpoint for that, new entries stay in memory |
//! | not applied | fails like one that cannot write. Its next start finds the damage |
//!
//! A custom [`LogStore`] gets a cache by returning a [`LogReader`] from `recover_lazily`, or by forwarding that call to a
//! [`FileLog`]. Otherwise its whole log stays in memory, and is compacted after at most `snapshot_threshold_bytes`. A custom
//! driver opts in with `RaftCore::set_cache_limit`.
//!
//! # Background work on the disk
//!
//! A sync of the log waits for whatever else the disk has queued. Background work therefore proceeds in steps that each end
//! with a sync: 1 MiB of a snapshot or a preallocated segment, or 4 MiB of a deleted segment or snapshot. After each step it
//! waits for the log's current write, but no longer than the step took. So it has its full speed beside an idle log, and at
//! least half of it otherwise. `reclaim.rs` lists the cases in which a deleted file
//! is freed in one piece, which can pause writes.
//!
//! # Formats and damage
//!
//! `directory.rs` shows the files of a data directory. The log is described in `wal.rs`, and snapshots in `snapshot_file.rs`.
//!
//! At a start, a server truncates a torn tail: a corrupt last record with no valid record after it and no sign of having
//! been synced. Any other corruption of the log fails the start, with the file and the offset, because a server that has lost
//! acknowledged data must not vote. [`DataDirectory::replace_damaged`] sets such data aside for another server's snapshot.
//! While a server runs, a [`Scrubber`] finds damage, and `Raft::rewrite_log` and `Raft::retake_snapshot` repair it.
//!
//! A log that ends before the position in `log/synced` is damaged too. That file is written after each sync of the log, but
//! synced only every 256 writes or by the kernel. So a starting server cannot detect three kinds of loss:
//!
//! * The log loses up to 256 writes, and a power failure loses the updates of `log/synced` too.
//! * The log loses its end, and `log/synced` is lost with it.
//! * The whole directory is rolled back.
//!
//! A leader that remembers the server's acknowledgements still detects them.

mod directory;
mod fs;
mod hard_links;
mod identity;
pub(crate) mod lazy;
mod memory;
mod os;
pub(crate) mod pacer;
#[cfg(unix)]
mod privacy;
#[cfg(unix)]
mod reclaim;
pub(crate) mod scrub;
mod snapshot_file;
mod validation;
mod wal;

use std::fmt;
use std::io;

use raft_types::{EntryId, LogIndex, ServerId, Term};

use crate::core::{Entry, FetchError, HardState, SnapshotMeta, Write};
use crate::fence;

pub use directory::DataDirectory;
pub use fs::{File, FileSystem, LockGuard, StdFileSystem};
pub(crate) use lazy::LazyLog;
pub use lazy::LogReader;
pub(crate) use lazy::Origin;
pub use memory::{MemoryLog, MemorySnapshots};
pub(crate) use scrub::Scrubber;
pub use snapshot_file::FileSnapshots;
pub use wal::{FileLog, LogOptions};

/// Stores the Raft log, the current term and the vote.
///
/// An error from [`LogStore::write`] poisons the store: the on-disk state is unknown, so no later write may
/// be acknowledged. The driver does not write again unless [`LogStore::may_try_again`] returns true.
pub trait LogStore: Send + 'static {
    /// Records which server owns the store, at every start. Does nothing by default; a wrapper forwards it.
    ///
    /// # Errors
    /// It belongs to another server, whose votes and acknowledgements are not this one's.
    fn bind_id(&mut self, id: &ServerId) -> Result<(), StorageError> {
        let _ = id;
        Ok(())
    }

    /// Loads the persisted state. Called once, before any write.
    ///
    /// # Errors
    /// The store cannot be read, or its content cannot be trusted.
    fn recover(&mut self) -> Result<Recovered, StorageError>;

    /// Like [`LogStore::recover`], but may load only the newest `bytes` of entries and leave older committed ones on
    /// disk, for a [`LogReader`]. The server calls this method. By default it loads all entries, and the server then
    /// keeps the log short and in memory.
    ///
    /// # Errors
    /// As [`LogStore::recover`].
    fn recover_lazily(&mut self, bytes: usize) -> Result<LazyLog, StorageError> {
        let _ = bytes;
        self.recover().map(LazyLog::from)
    }

    /// Applies the writes in order and makes them all durable before returning, with as few syncs as
    /// possible. The fields of each write apply in the order in which [`Write`] declares them.
    ///
    /// # Errors
    /// After any failure the on-disk state is unknown until the next [`LogStore::recover`].
    fn write(&mut self, writes: &[Write]) -> Result<(), StorageError>;

    /// Like [`LogStore::write`], but takes ownership of the writes. The default calls [`LogStore::write`].
    ///
    /// # Errors
    /// See [`LogStore::write`].
    fn take(&mut self, writes: Vec<Write>) -> Result<(), StorageError> {
        self.write(&writes)
    }

    /// Returns whether writes never block, as in an in-memory store. If so, the driver calls
    /// [`LogStore::take`] inline instead of on the disk thread. Returning true from a store that does block
    /// delays heartbeats. False by default.
    #[doc(alias = "non_blocking")]
    fn never_waits(&self) -> bool {
        false
    }

    /// Returns whether the last [`LogStore::write`] failed because the disk is full and changed nothing. The
    /// driver then retries the same writes until space is available; meanwhile the server neither leads nor
    /// acknowledges anything. False by default.
    #[doc(alias = "retryable")]
    fn may_try_again(&self) -> bool {
        false
    }

    /// Atomically replaces the store's files with new ones that hold `state`, which equals the result of all writes so
    /// far. It reads nothing, so it repairs damage.
    ///
    /// # Errors
    /// The store is unchanged, or poisoned as after a failed write. By default the call is unsupported.
    fn rewrite(&mut self, state: &Recovered) -> Result<(), StorageError> {
        let _ = state;
        Err(StorageError::io("rewrite", "the log", io::ErrorKind::Unsupported.into()))
    }
}

/// The state loaded by [`LogStore::recover`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Term and vote.
    pub hard_state: HardState,
    /// The entry before the first of `entries`: zero, or the last one compacted.
    pub base: EntryId,
    /// The log entries, with consecutive indexes.
    pub entries: Vec<Entry>,
    /// The highest [`Write::commit`] since the log was last reset. A store that does not persist it returns
    /// zero; the entries are then applied only once a leader reports them committed.
    pub commit: LogIndex,
}

impl Recovered {
    /// Returns the newest snapshot that is consistent with this log, and removes newer ones. Those were
    /// stored but never installed, because the sender's term had ended, and entries from a later term have
    /// been acknowledged since.
    ///
    /// # Errors
    /// The store cannot list its snapshots or cannot remove one.
    pub fn newest_snapshot(
        &self,
        snapshots: &dyn SnapshotStore,
    ) -> Result<Option<SnapshotMeta>, StorageError> {
        newest_snapshot(snapshots, self.last().index, |index| self.term_at(index))
    }

    pub(crate) fn last(&self) -> EntryId {
        self.entries.last().map_or(self.base, |entry| entry.id)
    }

    fn term_at(&self, index: LogIndex) -> Option<Term> {
        let Some(position) = index.0.checked_sub(self.base.index.0)?.checked_sub(1) else {
            return Some(self.base.term);
        };
        self.entries.get(usize::try_from(position).ok()?).map(|entry| entry.id.term)
    }
}

fn newest_snapshot(
    snapshots: &dyn SnapshotStore,
    last: LogIndex,
    term_at: impl Fn(LogIndex) -> Option<Term>,
) -> Result<Option<SnapshotMeta>, StorageError> {
    // Terms never decrease along a log, and installing the snapshot would have dropped such an entry.
    let conflicts =
        |snapshot: EntryId| term_at(snapshot.index.min(last)).is_some_and(|term| term > snapshot.term);
    remove_newest_while(snapshots, |snapshot| {
        let is_stale = conflicts(snapshot);
        if is_stale {
            tracing::warn!(last = %snapshot, "removing a stale snapshot that conflicts with the log");
        }
        is_stale
    })
}

/// Removes snapshots, newest first, and returns the first for which `should_remove` is false.
pub(crate) fn remove_newest_while(
    snapshots: &dyn SnapshotStore,
    should_remove: impl Fn(EntryId) -> bool,
) -> Result<Option<SnapshotMeta>, StorageError> {
    let mut removed = None;
    loop {
        let last = match snapshots.latest()? {
            Some(meta) if should_remove(meta.last) => meta.last,
            kept => return Ok(kept),
        };
        if removed.replace(last) == Some(last) {
            let text = io::Error::other("it still exists after removal");
            return Err(StorageError::io("remove", format_args!("the snapshot at {last}"), text));
        }
        snapshots.remove(last)?;
    }
}

/// The minimum number of snapshots to retain. A snapshot that a user restores may fail to commit, and until it
/// commits, a restart needs the previous one.
const RETAINED_MIN: usize = 2;

/// Stores snapshots, ordered newest first by (term, index).
pub trait SnapshotStore: Send + Sync + 'static {
    /// Starts writing a snapshot. It becomes visible only once [`SnapshotSink::finish`] has returned.
    ///
    /// # Errors
    /// The disk is full or failing.
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError>;

    /// Starts or resumes receiving a snapshot. Returns the sink and the number of bytes already stored by an
    /// earlier attempt. Dropping the sink keeps the partial data for the next attempt, except after an error.
    /// `checksum`, the CRC-64 of the whole state, identifies the snapshot that the partial data belongs to.
    /// Only one transfer can run at a time.
    ///
    /// By default no partial data is kept, and every attempt starts at offset zero.
    ///
    /// # Errors
    /// The disk is full or failing, or another snapshot is being received.
    fn resume(
        &self,
        meta: &SnapshotMeta,
        checksum: u64,
    ) -> Result<(Box<dyn SnapshotSink>, u64), StorageError> {
        let _ = checksum;
        Ok((self.create(meta)?, 0))
    }

    /// Returns the CRC-64 (XZ) of the state of the newest snapshot at this entry. Returns `None`, the
    /// default, if the store does not know it; an interrupted transfer then starts over.
    ///
    /// # Errors
    /// The directory cannot be read.
    fn checksum(&self, last: EntryId) -> Result<Option<u64>, StorageError> {
        let _ = last;
        Ok(None)
    }

    /// Returns the newest snapshot with readable metadata, if any.
    ///
    /// # Errors
    /// The directory cannot be read.
    fn latest(&self) -> Result<Option<SnapshotMeta>, StorageError>;

    /// Opens the state of the newest snapshot at this entry, after checking its checksum.
    ///
    /// # Errors
    /// The snapshot does not exist, or its checksum does not match.
    fn open(&self, last: EntryId) -> Result<(SnapshotMeta, Box<dyn io::Read + Send>), StorageError>;

    /// Removes all snapshots at this entry, if any. Used for a snapshot that was stored but not installed.
    ///
    /// # Errors
    /// The directory cannot be modified.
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

    /// Atomically and durably replaces the checkpoint of a [durable state machine](crate::StateMachine), with the
    /// configuration at that entry. Returns false, the default, if the store does not support checkpoints; the server
    /// then takes snapshots instead.
    ///
    /// # Errors
    /// The store holds the old checkpoint or the new one.
    fn store_checkpoint(&self, meta: &SnapshotMeta) -> Result<bool, StorageError> {
        let _ = meta;
        Ok(false)
    }

    /// Returns the stored checkpoint, if any.
    ///
    /// # Errors
    /// It cannot be read, or is corrupt.
    fn load_checkpoint(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        Ok(None)
    }

    /// Atomically and durably replaces the record of [fences](fence). Returns false, the default, if the store does not
    /// support that; a restart then forgets them, and the server cannot rejoin while it runs.
    ///
    /// # Errors
    /// The store holds the old record or the new one. The server retries.
    fn store_fence(&self, record: &fence::Record) -> Result<bool, StorageError> {
        let _ = record;
        Ok(false)
    }

    /// Atomically and durably stores the server's [longest promise](crate::core::RaftCore::longest_promise). Returns false,
    /// the default, if the store does not support that; no lease can then rest on this server.
    ///
    /// # Errors
    /// The store holds the old value or the new one. The server promises no more than the old one.
    fn store_promise(&self, promise: std::time::Duration) -> Result<bool, StorageError> {
        let _ = promise;
        Ok(false)
    }

    /// Returns the stored promise, or zero if none was stored.
    ///
    /// # Errors
    /// It cannot be read. The server assumes the longest possible one.
    fn load_promise(&self) -> Result<std::time::Duration, StorageError> {
        Ok(std::time::Duration::ZERO)
    }

    /// Returns the stored record of fences, or the default one if none was stored.
    ///
    /// # Errors
    /// It cannot be read. The server does not start.
    fn load_fence(&self) -> Result<fence::Record, StorageError> {
        Ok(fence::Record::default())
    }
}

/// A snapshot being written. Dropping it without [`SnapshotSink::finish`] discards it.
pub trait SnapshotSink: io::Write + Send {
    /// Makes the snapshot durable and removes older ones beyond the retention count.
    ///
    /// # Errors
    /// The disk is full or failing; the snapshot is then discarded.
    fn finish(self: Box<Self>) -> Result<SnapshotMeta, StorageError>;

    /// Returns a reader of what has been written so far. With it, the leader [loads a backup](crate::Raft::restore) that no
    /// restart can find yet. If it returns `None`, the default, the leader keeps a copy of the backup in memory.
    ///
    /// # Errors
    /// The disk is full or failing.
    fn read_back(&mut self) -> io::Result<Option<Box<dyn io::Read + Send>>> {
        Ok(None)
    }
}

/// An error from a log or snapshot store.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// An I/O error. The on-disk state is unknown, so a log must be recovered before it is written again; an
    /// unfinished snapshot is ignored. Each operation documents its own guarantees.
    #[error("{action} {path}: {source}")]
    Io {
        /// The failed operation, such as "write".
        action: &'static str,
        /// The file or directory.
        path: String,
        /// The underlying error.
        source: io::Error,
    },
    /// Data that was durable is corrupt. Nothing was changed; restore the server from its peers.
    #[error(
        "{path} is corrupt at byte {offset}: {detail}; the server must not vote with it: keep these files, and join a new server with another data directory, or restore a backup if no other server has the data"
    )]
    Corrupt {
        /// The corrupt file.
        path: String,
        /// The byte offset of the corruption.
        offset: u64,
        /// A description of the corruption.
        detail: String,
    },
    /// The log has lost its end, as in a copy of a running server's files, and no other damage was found. Nothing was changed.
    /// See [`accept_short_log`](crate::recovery::accept_short_log).
    #[error(
        "{path} is corrupt at byte {offset}: {detail}; the server must not vote with it: keep these files, and join a new server with another data directory, or restore a backup if no other server has the data"
    )]
    ShortLog {
        /// The last file of the log.
        path: String,
        /// Where that ends.
        offset: u64,
        /// How far the log had been synced.
        detail: String,
    },
    /// The directory belongs to another program or server, or has an unsupported format version. Nothing was
    /// changed; a retry fails again.
    #[error("{path} is not a data directory of this program: {detail}")]
    Foreign {
        /// The file or directory.
        path: String,
        /// A description of the mismatch.
        detail: String,
    },
    /// Another process, or another server in this process, is using the directory. Nothing was changed; a
    /// retry is safe once it has stopped.
    #[error("{path} is in use by another process")]
    Locked {
        /// The lock file.
        path: String,
    },
    /// No snapshot at this entry. Nothing was changed; a retry fails again.
    #[error("there is no snapshot at {last}")]
    NoSnapshot {
        /// The requested entry.
        last: EntryId,
    },
}

impl StorageError {
    /// Wraps an I/O error.
    pub fn io(action: &'static str, path: impl fmt::Display, source: io::Error) -> Self {
        Self::Io { action, path: path.to_string(), source }
    }

    /// Returns whether stored data is corrupt, or the device cannot read it.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        const UNREADABLE: &[i32] = if cfg!(windows) {
            // ERROR_CRC, ERROR_IO_DEVICE and ERROR_FILE_CORRUPT.
            &[23, 1117, 1392]
        } else if cfg!(target_os = "linux") {
            // EIO, and the codes with which file systems report a checksum mismatch: EBADMSG and EUCLEAN.
            &[5, 74, 117]
        } else {
            &[5]
        };
        match self {
            Self::Corrupt { .. } | Self::ShortLog { .. } => true,
            Self::Io { action: "read", source, .. } => {
                source.raw_os_error().is_some_and(|code| UNREADABLE.contains(&code))
            }
            _ => false,
        }
    }

    /// Returns whether this is [`StorageError::ShortLog`].
    #[must_use]
    pub const fn is_short_log(&self) -> bool {
        matches!(self, Self::ShortLog { .. })
    }

    /// Returns whether the disk is full or the user's quota is exceeded.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_full(source))
    }
}

impl From<&StorageError> for FetchError {
    fn from(error: &StorageError) -> Self {
        // A lack of memory, of the system's resources, and of the process's file descriptors.
        const EXHAUSTED: [i32; 3] = if cfg!(windows) { [8, 1450, 4] } else { [12, 23, 24] };
        match error {
            StorageError::Corrupt { .. } => Self::Corrupt,
            StorageError::Io { source, .. }
                if source.raw_os_error().is_some_and(|code| EXHAUSTED.contains(&code)) =>
            {
                Self::Busy
            }
            _ => Self::Io,
        }
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
