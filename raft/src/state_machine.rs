//! The trait that an application implements to have its state replicated.

pub(crate) mod ledger_guard;
pub(crate) mod persistence;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use raft_types::{Configuration, EntryId, LogIndex};

use crate::core::Entry;

/// The replicated state machine. It must be deterministic: every server applies the same commands in the same
/// order.
///
/// Calls may block, unless [`StateMachine::never_blocks`] returns true. They never overlap, except that a
/// [`SnapshotWriter`] runs concurrently with later calls of [`StateMachine::apply`].
///
/// # State on disk
/// A *durable* state machine keeps its state in a database. It implements [`StateMachine::try_apply`],
/// [`StateMachine::load_checkpoint`] and [`StateMachine::commit_checkpoint`]. At start it is restored only if
/// it is behind the newest snapshot, and it receives only the entries after its checkpoint.
/// `docs/guides/durable-state.md` is the guide.
///
/// # Wrappers
/// To time, log or decode the commands of another state machine, use [`InterceptStateMachine`](crate::InterceptStateMachine),
/// which forwards the optional methods.
///
/// # Memory
/// [`Entry::data`] is a separate allocation, shared only with the log, so a state machine may keep all or
/// most of it without copying. A small slice keeps the whole buffer alive, even after log compaction: copy a
/// single value out of a large command (`Bytes::copy_from_slice`). On the proposing server the buffer is the
/// one passed to [`Raft::propose`](crate::Raft::propose), so it should hold only the command.
pub trait StateMachine: Send + 'static {
    /// Applies committed commands in order and returns one response for each, in the same order. Only
    /// commands are passed; gaps in the indexes are entries of other kinds.
    ///
    /// It must not wait for its own server to apply anything. Such calls on the handle fail with an error
    /// when made from here. When made from another thread that this method waits for, they fail after
    /// [`Config::apply_stall_limit`](crate::Config::apply_stall_limit) at the earliest.
    ///
    /// A panic or a wrong number of responses is treated as a storage failure: the server stops participating
    /// until it is restarted, and then applies the same command again.
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes>;

    /// Like [`StateMachine::apply`], but it can fail. The server always calls this method, which by default
    /// calls `apply`.
    ///
    /// # Errors
    /// A local failure, such as a full disk. The server stops taking part until it is restarted, and then
    /// passes the same commands again. Reject an invalid command in its response, not with an error: every
    /// server would fail on it.
    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        Ok(self.apply(commands))
    }

    /// Returns the last committed checkpoint with all stored records, or the default checkpoint for an empty
    /// database. Called once at start. The default, `None`, means that the state machine is not durable.
    ///
    /// With `Some`, [`Config::restore_on_start`](crate::Config::restore_on_start) and
    /// [`StateMachine::needs_restore`] are ignored.
    ///
    /// # Errors
    /// The database cannot be read. The server does not start.
    #[doc(alias = "applied_index", alias = "last_applied")]
    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        Ok(None)
    }

    /// Atomically stores the checkpoint together with all changes since the previous one. It must be durable, unless
    /// [`Checkpoint::may_skip_sync`] is set.
    ///
    /// Only durable state machines receive this call: after `try_apply` and before clients get the responses,
    /// before `snapshot`, and both before and after `restore`. The checkpoint before a restore is at index 0, so
    /// that a restore need not be atomic.
    ///
    /// It is a separate call because a wrapper such as [`sessions`](crate::sessions) learns the responses only after
    /// `try_apply`, and must store them in the same transaction. It also lets the server record entries that are not commands.
    ///
    /// # Errors
    /// As for [`StateMachine::try_apply`].
    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        let _ = checkpoint;
        Ok(())
    }

    /// Captures the current state and returns a writer that serializes it later.
    ///
    /// This must be as cheap as a command, however large the state is: nothing is applied meanwhile, and
    /// every client waits. Cloning a `HashMap` with a million keys takes a good part of a second. Make copies
    /// cheap with a persistent map, with an `Arc` per independently changing part (`Arc::make_mut`), or with
    /// a database that has its own snapshots.
    ///
    /// The writer may be slow: it runs on its own thread, concurrently with later commands.
    /// [`Config::snapshot_threshold`](crate::Config::snapshot_threshold) controls how often.
    ///
    /// Serialize deterministically, for example maps in key order. An interrupted transfer to a follower resumes only with a
    /// byte-identical snapshot.
    ///
    /// A panic here has the same effect as in [`StateMachine::apply`]; a panic in the writer only fails the
    /// snapshot.
    fn snapshot(&self) -> SnapshotWriter;

    /// Replaces the state by a snapshot's.
    ///
    /// # Errors
    /// The snapshot is invalid, or cannot be loaded. After a [backup](crate::Raft::restore), the server restores its previous
    /// state. Otherwise it stops participating, but a running server tries again if a durable state machine fails with
    /// [`io::ErrorKind::StorageFull`].
    fn restore(&mut self, state: &mut dyn io::Read) -> io::Result<()>;

    /// Returns up to 4 MiB that a snapshot of the current state keeps in its metadata, where an earlier version of the state
    /// machine does not read them. They may get lost, so they must not affect the state. Empty by default; a wrapper forwards
    /// it.
    fn snapshot_annex(&self) -> Bytes {
        Bytes::new()
    }

    /// Receives those bytes, just after [`StateMachine::restore`]. Does nothing by default; a wrapper forwards it.
    fn restore_annex(&mut self, annex: &[u8]) {
        let _ = annex;
    }

    /// Captures the current state and returns a function that hashes it later, so that [replicas can be
    /// compared](crate::digest). The default, `None`, opts out.
    ///
    /// Equal states must have equal digests, however they were reached. Like [`StateMachine::snapshot`], this call
    /// pauses all commands, and the function runs on its own thread.
    fn digest(&self) -> Option<Digester> {
        None
    }

    /// Whether later entries depend on state that is held only in memory. If so, it is restored at startup
    /// regardless of [`Config::restore_on_start`](crate::Config::restore_on_start). False by default; a
    /// wrapper returns true if it or the inner state machine needs a restore.
    fn needs_restore(&self) -> bool {
        false
    }

    /// For a wrapper that begins each snapshot with data about the cluster rather than the application. First called at
    /// start, before [`StateMachine::needs_restore`]. `None` by default; a wrapper that adds nothing to snapshots
    /// forwards it.
    fn snapshot_header(&mut self) -> Option<Arc<dyn SnapshotHeader>> {
        None
    }

    /// Whether applying a command always takes microseconds: no I/O, no contended lock, no long computation. Called
    /// once at start. False by default.
    ///
    /// If true, the server applies commands on its own task, which saves two thread switches per batch. A slow call
    /// then delays heartbeats and can cause an election, and `apply_stall_limit` cannot detect it. Snapshots,
    /// restores, large backlogs and durable state machines still use the apply thread.
    #[doc(alias = "inline")]
    fn never_blocks(&self) -> bool {
        false
    }

    /// A configuration was committed. Does nothing by default.
    fn configuration_committed(&mut self, index: LogIndex, configuration: &Configuration) {
        let _ = (index, configuration);
    }
}

impl StateMachine for Box<dyn StateMachine> {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        (**self).apply(commands)
    }

    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        (**self).try_apply(commands)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        (**self).load_checkpoint()
    }

    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        (**self).commit_checkpoint(checkpoint)
    }

    fn snapshot(&self) -> SnapshotWriter {
        (**self).snapshot()
    }

    fn restore(&mut self, state: &mut dyn io::Read) -> io::Result<()> {
        (**self).restore(state)
    }

    fn snapshot_annex(&self) -> Bytes {
        (**self).snapshot_annex()
    }

    fn restore_annex(&mut self, annex: &[u8]) {
        (**self).restore_annex(annex);
    }

    fn digest(&self) -> Option<Digester> {
        (**self).digest()
    }

    fn needs_restore(&self) -> bool {
        (**self).needs_restore()
    }

    fn snapshot_header(&mut self) -> Option<Arc<dyn SnapshotHeader>> {
        (**self).snapshot_header()
    }

    fn never_blocks(&self) -> bool {
        (**self).never_blocks()
    }

    fn configuration_committed(&mut self, index: LogIndex, configuration: &Configuration) {
        (**self).configuration_committed(index, configuration);
    }
}

/// The [first part](StateMachine::snapshot_header) of each snapshot. Like the membership, it is loaded at every start,
/// and restoring a backup leaves it unchanged.
pub trait SnapshotHeader: Send + Sync + 'static {
    /// Loads the header of a snapshot that is not restored, because
    /// [`Config::restore_on_start`](crate::Config::restore_on_start) is off.
    ///
    /// # Errors
    /// The header cannot be read. The server does not start.
    fn load(&self, snapshot: &mut dyn io::Read) -> io::Result<()>;

    /// Reads a backup's header, and returns the bytes to store in place of all that it has read. Called on the leader
    /// that restores the backup, once its whole log is applied.
    ///
    /// # Errors
    /// The header cannot be read. The restore fails and changes nothing.
    fn replace(&self, backup: &mut dyn io::Read) -> io::Result<Vec<u8>>;
}

/// Writes the state captured by [`StateMachine::snapshot`].
pub type SnapshotWriter = Box<dyn FnOnce(&mut dyn io::Write) -> io::Result<()> + Send>;

/// Hashes the state captured by [`StateMachine::digest`].
pub type Digester = Box<dyn FnOnce() -> io::Result<u64> + Send>;

/// The position in the log of a durable state machine, committed in one transaction with its state. The log can be
/// compacted up to a checkpoint without a snapshot.
#[derive(Clone, Debug, Default, Eq)]
#[non_exhaustive]
pub struct Checkpoint {
    /// The last entry that the state includes.
    pub applied: EntryId,
    /// Opaque records of wrappers such as [`sessions`](crate::sessions), to be kept in a table of their own.
    /// A commit carries only the changes, with `None` for a deletion.
    pub records: BTreeMap<Bytes, Option<Bytes>>,
    /// Whether a power cut may undo this commit, as long as it leaves a whole earlier one. The log is compacted only
    /// up to a commit without this flag. The flag is neither stored nor compared.
    pub may_skip_sync: bool,
}

impl PartialEq for Checkpoint {
    fn eq(&self, other: &Self) -> bool {
        self.applied == other.applied && self.records == other.records
    }
}

impl Checkpoint {
    /// Creates a checkpoint without records.
    #[must_use]
    pub const fn new(applied: EntryId) -> Self {
        Self { applied, records: BTreeMap::new(), may_skip_sync: false }
    }
}
