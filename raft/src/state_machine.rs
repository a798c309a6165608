//! The trait that an application implements to have its state replicated.

pub(crate) mod persistence;

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use raft_types::{Configuration, EntryId, LogIndex};

use crate::core::Entry;

/// What the log is for: deterministic, applied in the same order on every server.
///
/// All calls come from one task that may block; none overlaps another, except that a [`SnapshotWriter`] runs
/// beside later calls of [`StateMachine::apply`].
///
/// # State on disk
/// A *durable* state machine keeps its state in a database. It implements [`StateMachine::try_apply`],
/// [`StateMachine::load_checkpoint`] and [`StateMachine::commit_checkpoint`]. At start it is restored only if
/// it is behind the newest snapshot, and it receives only the entries after its checkpoint.
/// `docs/durable-state.md` is the guide.
///
/// # Memory
/// [`Entry::data`] is a buffer of its own, shared with the log and with nothing else: a state machine may
/// keep it, or most of it, as it is. A small slice of it keeps all of it alive, for as long as the slice
/// lives and long after the log has let go of it: one value out of a command that brought a hundred should be
/// copied (`Bytes::copy_from_slice`). On the server that proposed it, a command is in the buffer that
/// [`Raft::propose`](crate::Raft::propose) was given, so that should hold nothing else either.
pub trait StateMachine: Send + 'static {
    /// Applies committed commands in order and answers each, in the same order. Only commands come here;
    /// there are no gaps other than entries of other kinds.
    ///
    /// It must not wait for what its own server applies: the calls of the handle that would wait for it are
    /// refused here with an error that says so, and one made from another thread, on whose answer this waits,
    /// ends after [`Config::apply_stall_limit`](crate::Config::apply_stall_limit) at the earliest.
    ///
    /// A panic, or another number of answers than commands, counts as failed storage: the server takes no
    /// part until it is restarted, and comes to the same command again then.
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

    /// Atomically and durably stores the checkpoint together with all changes since the previous one.
    ///
    /// Only durable state machines receive this call: after `try_apply` and before clients get the responses,
    /// before `snapshot`, and both before and after `restore`. The checkpoint before a restore is at index 0, so
    /// that a restore need not be atomic.
    ///
    /// # Errors
    /// As for [`StateMachine::try_apply`].
    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        let _ = checkpoint;
        Ok(())
    }

    /// Fixes the present state and returns what writes it out later.
    ///
    /// This must cost no more than a command, however large the state is: nothing is applied meanwhile, and
    /// every client waits. To clone a `HashMap` of a million keys takes a good part of a second. Keep the
    /// state where a copy costs nothing: in a persistent map, whose copies share what is the same in them;
    /// behind an `Arc` for each part that changes on its own (`Arc::make_mut`); or in a database that has
    /// snapshots of its own.
    ///
    /// The writer may take its time: it runs on a thread of its own, beside later commands. How often there
    /// is one, [`Config::snapshot_threshold`](crate::Config::snapshot_threshold) says.
    ///
    /// A panic here ends the server's part as in [`StateMachine::apply`]; one of the writer is a snapshot
    /// that failed.
    fn snapshot(&self) -> SnapshotWriter;

    /// Replaces the state by a snapshot's.
    ///
    /// # Errors
    /// Whatever makes the state unusable; the server stops taking part.
    fn restore(&mut self, state: &mut dyn io::Read) -> io::Result<()>;

    /// Whether it holds, in memory alone, what the next entries build on: it is then restored at the start
    /// whatever [`Config::restore_on_start`](crate::Config::restore_on_start) says. False by default; a state
    /// machine around another one says so if either does.
    fn needs_restore(&self) -> bool {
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

    fn needs_restore(&self) -> bool {
        (**self).needs_restore()
    }

    fn configuration_committed(&mut self, index: LogIndex, configuration: &Configuration) {
        (**self).configuration_committed(index, configuration);
    }
}

/// Writes the state fixed by [`StateMachine::snapshot`].
pub type SnapshotWriter = Box<dyn FnOnce(&mut dyn io::Write) -> io::Result<()> + Send>;

/// The position in the log of a durable state machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Checkpoint {
    /// The last entry that the state includes.
    pub applied: EntryId,
    /// Opaque records of wrappers such as [`sessions`](crate::sessions), to be kept in a table of their own.
    /// A commit carries only the changes, with `None` for a deletion.
    pub records: BTreeMap<Bytes, Option<Bytes>>,
}

impl Checkpoint {
    /// Creates a checkpoint without records.
    #[must_use]
    pub const fn new(applied: EntryId) -> Self {
        Self { applied, records: BTreeMap::new() }
    }
}
