//! The trait of a typed state that is kept in a database.

use std::error::Error;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::migration::Outcome;
use super::progress::panic_message;
use super::replicated::Context;

/// The result of a call to the database. An error in a transaction stops this server until it is restarted.
pub type DatabaseResult<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// A database that is changed by commands. After a restart the server continues from its last commit.
/// `docs/guides/durable-state.md` is the guide.
///
/// The node has one transaction open at a time, and any number of views beside it. Commands, responses and rows are
/// encoded and checked like the values of a [`Replicated`](crate::Replicated) state. A type that wraps another
/// `Durable` must forward the provided methods too, above all `sync` and `migrate`.
///
/// # What happens at start
/// The *checkpoint* records the last applied entry. A server applies only entries that are in its log on disk, so it can
/// always check the one against the other. Back up, move and delete the database and the log together.
///
/// | the checkpoint is | the server |
/// |---|---|
/// | at the last compaction, or at a later entry of the log | applies only the entries after it |
/// | behind the snapshot, or at index 0 after an interrupted restore | restores the snapshot, then applies the log |
/// | not in a log that was compacted without a snapshot | reports damage: `StorageError::Corrupt` |
/// | that of another cluster | refuses to start |
/// | not in this log, and there is a snapshot | restores the snapshot, which replaces the contents of the database |
/// | not in this log, and there is no snapshot | fails with Raft's `StartError::ForeignState`, which a node that was a member repairs |
///
/// A byte-level state machine with a checkpoint starts in the same way, but does not record its cluster.
///
/// # Compaction
/// While another voter exists, a server compacts its log up to the checkpoint. It writes a snapshot only for a follower or
/// for a call of `Raft::snapshot`, such as a backup, and deletes it once the log has moved on. The database is then the only
/// local copy. If it is missing, a node copies the state from its peers; without a node, add a peer's snapshot to the store.
///
/// A sole voter keeps full snapshots. So does a server whose snapshot schedule is not adaptive, or whose `SnapshotStore`
/// lacks `store_checkpoint`.
///
/// # Rollbacks
/// The checkpoint records the fields of [`Row`](Self::Row). A build that lacks one of them refuses to start, since its
/// backups would lack the values. To roll back, declare the field as removed in the old version.
///
/// At an orderly stop, the server scans its rows for up to a second. If it finds that a field is unused, the old version
/// starts without that declaration. Only this scan sees the fields of flattened structs, and of untagged or internally
/// tagged enums.
///
/// # SQL databases
/// Implement [`scripts`](Self::scripts), so that the data refuses an edited migration; [`rejection`](Self::rejection) for
/// every rejection, so that servers of two builds agree on it; and [`interrupt_when`](Self::interrupt_when). If the database
/// enforces the budget of a command, implement [`meter`](Self::meter) too. A library raises [`revision`](Self::revision) when
/// it changes a rule of its own.
#[expect(clippy::missing_errors_doc, reason = "`DatabaseResult` describes them")]
pub trait Durable: Send + Sync + 'static {
    /// A change of the state.
    type Command: Serialize + DeserializeOwned;
    /// What the proposer of a command gets.
    type Response: Serialize + DeserializeOwned;
    /// The unit of snapshots and digests, such as a key with its value. For several tables, use an enum.
    type Row: Serialize + DeserializeOwned;
    /// A write transaction. Dropping it must discard its changes.
    type Transaction: Send;
    /// A read transaction.
    type View: Send;

    /// Begins a transaction.
    fn begin(&self) -> DatabaseResult<Self::Transaction>;

    /// Applies a command. It must be deterministic, because every server runs it. Reject an invalid command in the
    /// response, and return an error only for a local failure, such as a full disk.
    fn apply(
        transaction: &mut Self::Transaction,
        command: Self::Command,
        context: &Context,
    ) -> DatabaseResult<Self::Response>;

    /// Updates the checkpoint, and commits. The checkpoint is the node's own table of opaque keys and values, in which
    /// `None` deletes a key. The commit must be durable, unless [`sync`](Self::sync) is implemented.
    fn commit(
        &self,
        transaction: Self::Transaction,
        checkpoint: &[(&[u8], Option<&[u8]>)],
    ) -> DatabaseResult<()>;

    /// Returns the state as of the last commit. Later commits must neither show in the view nor wait for it.
    fn view(&self) -> DatabaseResult<Self::View>;

    /// Returns all keys and values of the checkpoint.
    fn checkpoint(view: &Self::View) -> DatabaseResult<Vec<(Vec<u8>, Vec<u8>)>>;

    /// Emits all of the state, without the checkpoint. The order does not count in the digest.
    fn export(view: &Self::View, emit: impl FnMut(Self::Row) -> DatabaseResult<()>) -> DatabaseResult<()>;

    /// Replaces all of the state, but not the checkpoint. The rows are in the order of their export. It has its own
    /// transaction.
    fn import(
        transaction: &mut Self::Transaction,
        rows: impl Iterator<Item = Self::Row>,
    ) -> DatabaseResult<()>;

    /// See [`Replicated::required_format`](crate::Replicated::required_format).
    fn required_format(command: &Self::Command) -> u32 {
        let _ = command;
        0
    }

    /// Makes all earlier commits durable. No transaction is open meanwhile.
    ///
    /// With it, `commit` need not sync, as long as a power cut leaves the database at one of its commits. The node calls
    /// it every 200 ms under load, at a stop and before it compacts the log, and keeps the log of all later commands.
    fn sync(&self) -> DatabaseResult<()> {
        Ok(())
    }

    /// Changes the data from the [format](crate::Builder::format) `from` to the higher `context.format`. It must be
    /// deterministic, and has its own transaction. A new cluster begins at format 0.
    ///
    /// It runs on every server where the format comes into force, and on an older backup that is restored. One server
    /// first runs it as a trial, without a commit. If the data cannot be migrated, return the reason as the inner
    /// error: the transaction is then dropped, and the old format stays in force. `context.time` is when the
    /// leader began the migration.
    ///
    /// Writes wait during each trial. So the leader repeats a rejected one only after 5 s plus 100 times its duration.
    ///
    /// The default returns [`io::ErrorKind::Unsupported`], which means that there is nothing to migrate.
    fn migrate(
        transaction: &mut Self::Transaction,
        from: u32,
        context: &Context,
    ) -> DatabaseResult<Result<(), String>> {
        let _ = (transaction, from, context);
        Err(io::Error::from(io::ErrorKind::Unsupported).into())
    }

    /// Identifies this build's migrations, for example by a checksum of their scripts. A migration waits until all members
    /// have the same id, since one may have been corrected. With the default, they must run the same executable.
    fn migrations_id() -> Option<u32> {
        None
    }

    /// Returns the text of each migration, if format N means that the first N have run. The data and its backups then
    /// record them, and refuse a build whose list does not begin with the same ones.
    fn scripts() -> &'static [&'static str] {
        &[]
    }

    /// The version of the database's own rules for commands and migrations, which unlike a format needs no migration. A
    /// library that changes a rule raises it, and follows the old rule while [`Context::revision`] is lower.
    fn revision() -> u32 {
        0
    }

    /// Identifies how the database counts [a command's work](Context::budget), for example by a checksum of its version.
    /// Builds with the same *meter* must reject the same commands for their budget. With the default, each build has its own.
    fn meter() -> Option<u32> {
        None
    }

    /// Recognizes a response that rejects its command. When builds compare their responses, any two rejections are the same
    /// result. Its kind matters only for a command whose result no server has recorded.
    fn rejection(response: &Self::Response, context: &Context) -> Option<Rejection> {
        let _ = (response, context);
        None
    }

    /// Makes the queries of this view fail once `is_abandoned` is set, which means that their caller has gone.
    fn interrupt_when(view: &Self::View, is_abandoned: Arc<AtomicBool>) {
        let _ = (view, is_abandoned);
    }

    /// Classifies an error of `open` or of any method. The default is [`FailureKind::of`].
    fn failure_kind(error: &(dyn Error + 'static)) -> FailureKind {
        FailureKind::of(error)
    }
}

/// Why a [`Durable`] database has rejected a command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rejection {
    /// It needs a later schema, for this reason. That counts only if the other servers confirm it.
    Schema(String),
    /// It does not fit the data, for example because of a constraint. That counts unless another server has accepted it.
    Data(String),
    /// It needs more than [`Context::budget`].
    Budget,
    /// A rule of the application forbids it. That counts unless a server has recorded another result.
    Application,
}

/// What an error of a [`Durable`] database says about the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureKind {
    /// It is locked, or the process lacks descriptors or memory. The data is intact.
    Busy,
    /// The disk is full. The data is intact.
    Full,
    /// Its files are certainly corrupt. The node sets them aside, and rebuilds the database.
    Damaged,
    /// Anything else. It counts as damage only if reads keep failing, while a peer's succeed.
    Other,
}

impl FailureKind {
    /// Recognizes `Busy` and `Full` in an error or its sources, by the messages of the system and of common databases.
    #[must_use]
    pub fn of(error: &(dyn Error + 'static)) -> Self {
        const BUSY: [&str; 8] = [
            "locked",
            "cannot acquire lock",
            "busy",
            "temporarily unavailable",
            "too many open files",
            "unable to open",
            "out of memory",
            "cannot allocate memory",
        ];
        const FULL: [&str; 3] = ["no space left", "disk is full", "quota exceeded"];
        let text = error.to_string().to_lowercase();
        match error.downcast_ref::<io::Error>().map(io::Error::kind) {
            Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => Self::Full,
            Some(io::ErrorKind::WouldBlock | io::ErrorKind::ResourceBusy) => Self::Busy,
            _ if FULL.iter().any(|words| text.contains(words)) => Self::Full,
            _ if BUSY.iter().any(|words| text.contains(words)) => Self::Busy,
            _ => error.source().map_or(Self::Other, Self::of),
        }
    }
}

/// An error of the database itself, inside an [`io::Error`].
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub(crate) struct Failure {
    kind: FailureKind,
    cause: Box<dyn Error + Send + Sync>,
}

impl Failure {
    pub(crate) fn of<D: Durable>(cause: Box<dyn Error + Send + Sync>) -> io::Error {
        let kind = D::failure_kind(&*cause);
        let io_kind =
            if kind == FailureKind::Full { io::ErrorKind::StorageFull } else { io::ErrorKind::Other };
        io::Error::new(io_kind, Self { kind, cause })
    }

    /// Returns `None` if the error is not the database's.
    pub(crate) fn kind_of(error: &io::Error) -> Option<FailureKind> {
        Some(error.get_ref()?.downcast_ref::<Self>()?.kind)
    }
}

/// Calls [`Durable::migrate`].
pub(crate) fn migrate<D: Durable>(
    transaction: &mut D::Transaction,
    from: u32,
    context: &Context,
) -> io::Result<Outcome> {
    let is_default =
        |error: &io::Error| error.kind() == io::ErrorKind::Unsupported && error.raw_os_error().is_none();
    match D::migrate(transaction, from, context) {
        Err(error) if error.downcast_ref().is_some_and(is_default) => Ok(None),
        result => result.map(Some).map_err(Failure::of::<D>),
    }
}

/// Turns a panic into an error of the database. Some databases panic on a damaged page.
pub(crate) fn catch_panic<D: Durable, T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        Err(Failure::of::<D>(format!("it panicked: {}", panic_message(&*panic)).into()))
    })
}
