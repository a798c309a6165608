//! The trait of a state machine whose commands, responses and state are serde types instead of bytes.

use std::any::{TypeId, type_name};
use std::fmt;
use std::panic::{catch_unwind, resume_unwind};
use std::time::SystemTime;

use raft::{LogIndex, Term};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::packed::COMMANDS_MAX;

/// A state that is kept in memory and changed by commands. Implement [`apply`](Self::apply) or
/// [`apply_with`](Self::apply_with).
///
/// Commands, responses and snapshots are `MessagePack` with field names. A value that would not decode to itself is
/// refused. A new field needs `#[serde(default)]`, and a changed rule needs a new [format](crate::Builder::format);
/// `docs/guides/node.md` explains upgrades.
///
/// # Cost
/// Writes pause while a snapshot or a digest reads the state. Beyond some tens of megabytes, implement
/// [`read_view`](Self::read_view), or keep the state in a [`Durable`](crate::Durable) database.
pub trait Replicated: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// A change of the state.
    type Command: Serialize + DeserializeOwned;
    /// What the proposer of a command gets.
    type Response: Serialize + DeserializeOwned;

    /// Applies a command. It must be deterministic and must not panic, because every server runs it: reject an invalid
    /// command in the response. That must be deterministic too, because builds compare it; any two `Err` are equal.
    ///
    /// # Panics
    /// By default. The node calls it only if `apply_with` is not implemented, and then gives the proposer an error.
    fn apply(&mut self, command: Self::Command) -> Self::Response {
        drop(command);
        MissingApply::raise::<Self>()
    }

    /// Like [`apply`](Self::apply), with the command's position, format and time. By default it calls `apply`.
    fn apply_with(&mut self, command: Self::Command, context: &Context) -> Self::Response {
        let _ = context;
        self.apply(command)
    }

    /// Returns the [format](crate::Builder::format) that introduced this command; 0 by default. `propose` refuses the
    /// command until that format is in force, even while an older server is down. If an older build proposes it
    /// earlier, this server does not apply it, and copies the state instead.
    fn required_format(command: &Self::Command) -> u32 {
        let _ = command;
        0
    }

    /// Returns a hash by which replicas are compared, in place of the default one. That covers every serialized field.
    ///
    /// In the default hash, order counts in fields and elements of the types `Vec`, `VecDeque`, `LinkedList`, arrays,
    /// slices, `SmallVec`, `ArrayVec`, `IndexMap`, `IndexSet` and `imbl::Vector`. Implement this method if the state has
    /// any other collection whose order matters.
    ///
    /// Equal states must have equal hashes in every process, so do not use `RandomState`.
    fn digest(&self) -> Option<u64> {
        None
    }

    /// Returns a copy that later commands do not change, if that is as cheap as a command: a clone of persistent
    /// collections, for example. Snapshots and digests then read the copy on another thread, and writes do not pause.
    fn read_view(&self) -> Option<Self> {
        None
    }

    /// Rebuilds the `#[serde(skip)]` fields, such as an index. The node calls it on the initial state, and whenever it
    /// has loaded a state, before any read or command. It must not change a serialized field.
    fn after_load(&mut self) {}
}

/// The panic payload of the default [`Replicated::apply`].
pub(super) struct MissingApply {
    /// One state may call the `apply` of another, after it has changed itself.
    pub(super) state: TypeId,
    pub(super) message: String,
}

impl MissingApply {
    fn raise<S: 'static>() -> ! {
        let message = format!("{} must implement `apply` or `apply_with`", type_name::<S>());
        // The panic hook prints only a payload that is text.
        let _: Result<(), _> = catch_unwind(|| panic!("{message}"));
        resume_unwind(Box::new(Self { state: TypeId::of::<S>(), message }))
    }
}

/// What every server knows about a command. It is the same on all of them, and when the log is replayed.
///
/// In a unit test, start from `Context::default()` and set the fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Context {
    /// Unique and increasing, so it can serve as an id or a fencing token.
    pub index: CommandIndex,
    /// The term of the leader that accepted the command.
    pub term: Term,
    /// The [format](crate::Builder::format) that was in force when the command was committed.
    pub format: u32,
    /// The leader's clock when it accepted the command, in whole milliseconds. It is never earlier than the time of the
    /// previous command. So after a leader whose clock was ahead, it stands still until the real time reaches it.
    pub time: SystemTime,
    /// How much work a database may do for the command; see [`Builder::command_budget`](crate::Builder::command_budget).
    /// `None` means no limit: the state is in memory, or a member ran release 0.1.3 or earlier.
    pub budget: Option<u32>,
    /// The lowest [`Durable::revision`](crate::Durable::revision) among the members when the leader accepted the command.
    /// The default is above every revision.
    pub revision: u32,
}

impl Context {
    pub(crate) const DEFAULT_BUDGET: u32 = 250_000_000;
}

impl Default for Context {
    fn default() -> Self {
        Self {
            index: CommandIndex(0),
            term: Term::default(),
            format: 0,
            time: SystemTime::UNIX_EPOCH,
            budget: Some(Self::DEFAULT_BUDGET),
            revision: u32::MAX,
        }
    }
}

/// The position of a command in the log. Commands that are proposed at the same time may share a log entry, so this is
/// the log index times 1,000, plus the position in the entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CommandIndex(u64);

impl CommandIndex {
    /// Returns the first index in a log entry.
    pub(crate) const fn first_in(entry: LogIndex) -> Self {
        Self(entry.0.saturating_mul(COMMANDS_MAX as u64))
    }

    /// Returns the number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the index of the command's log entry.
    #[must_use]
    pub const fn log_index(self) -> LogIndex {
        LogIndex(self.0 / COMMANDS_MAX as u64)
    }
}

impl From<u64> for CommandIndex {
    fn from(number: u64) -> Self {
        Self(number)
    }
}

impl fmt::Display for CommandIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
