//! Separates rejections, which are the same on every server, from the failures of one server.

use autopilot_node::FailureKind;
use rusqlite::ffi;
use serde::{Deserialize, Serialize};

/// The result of [`Command::apply`](crate::Command::apply).
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a command or a query did not complete. `?` makes one from an error of `rusqlite`.
///
/// What the data or the SQL causes is the same on every server, and rejects the command. What a machine causes is a failure
/// of that server.
///
/// | result code | cause | in a command |
/// |---|---|---|
/// | `CONSTRAINT`, `MISMATCH`, `TOOBIG` | data | rejection |
/// | `CORRUPT_VTAB` | data: a full-text index differs from its external content | rejection |
/// | `ERROR`, `ABORT`, `AUTH`, `LOCKED`, `MISUSE`, `RANGE` | SQL, or how `apply` runs it | rejection |
/// | `INTERRUPT` | the budget | rejection |
/// | `FULL` | a used-up sequence, a limit of FTS5 or of the file, or the disk | rejection if it recurs in a second run that writes nothing to the disk; otherwise failure |
/// | `BUSY`, `PROTOCOL`, `SCHEMA` | another process that uses the file | failure |
/// | `NOMEM`, `CANTOPEN`, `IOERR`, `PERM`, `NOLFS` | the machine | failure |
/// | `READONLY` | the file's permissions; in a read, SQL that writes | failure; a read gets status 400 |
/// | `CORRUPT`, `NOTADB` | a damaged file | failure, and a rebuild |
/// | `INTERNAL`, `NOTFOUND`, `EMPTY`, `FORMAT`, `NOTICE`, `WARNING` | no statement returns them | failure |
///
/// In `apply`, handle only the codes that you expect, and pass the others on. If `apply` hides an error that ended the
/// transaction, the server runs the command again and reads the whole file, to rule out its disk. If the schema or a
/// statement has a `ROLLBACK` clause, a hidden failure can look like the effect of that clause, and only a comparison of the
/// replicas finds the difference. Prefer `ABORT`, the default. It is also cheaper: after a `ROLLBACK` clause, the server
/// applies the earlier commands of the batch again.
///
/// After an I/O error while the WAL is copied into the database, reads fail, and the next write stops the server. It keeps
/// the WAL, and copies all of it again at the next start. If a scan finds the failure first, the database is rebuilt from a
/// peer.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Every server gets this error from the same data. The command is undone.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// This server's disk, memory or file has failed. It is never the result of a command.
    #[error(transparent)]
    #[non_exhaustive]
    Failed(rusqlite::Error),
}

/// Why a command has changed nothing. In a handler, `?` turns it into an HTTP error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct Rejected {
    /// What rejected the command.
    pub kind: RejectedKind,
    /// The reason that SQLite or the application gave.
    pub message: String,
}

pub(crate) const OVER_BUDGET: &str = "the command needs more work than its budget allows; check for a query that never \
    ends, split the command, or raise `command_budget`";

/// Precedes a number of bytes.
const VALUES_LIMITED: &str =
    "the command has a long recursive query that builds text, so its values and rows are limited to";

/// The stored form of a rejection has no result code, so these go by its text.
impl Rejected {
    pub(crate) fn is_over_budget(&self) -> bool {
        self.message == OVER_BUDGET || self.message.starts_with(VALUES_LIMITED)
    }

    pub(crate) fn is_too_big(&self) -> bool {
        self.message == "string or blob too big"
    }

    /// Whether SQLite may end the transaction because of this error.
    pub(crate) fn explains_rollback(&self) -> bool {
        self.kind == RejectedKind::Constraint || self.is_too_big()
    }
}

/// What rejected a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RejectedKind {
    /// The application, with [`Error::reject`] (409).
    Application,
    /// A constraint, a foreign key or a trigger's `RAISE` (409).
    Constraint,
    /// A query for one row found none (404).
    NotFound,
    /// The SQL or a value is invalid, cannot be replicated, or exceeds a limit (400).
    Invalid,
}

impl Error {
    /// Rejects a command for a reason of the application.
    pub fn reject(message: impl Into<String>) -> Self {
        Self::rejected(RejectedKind::Application, message)
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::rejected(RejectedKind::Invalid, message)
    }

    pub(crate) fn over_value_limit(bytes: i32) -> Self {
        Self::invalid(format!(
            "{VALUES_LIMITED} {bytes} bytes; check that query for a cycle, split the command, or raise `command_budget`"
        ))
    }

    pub(crate) fn rejected(kind: RejectedKind, message: impl Into<String>) -> Self {
        Self::Rejected(Rejected { kind, message: message.into() })
    }

    pub(crate) fn failed(code: i32, message: impl Into<String>) -> Self {
        Self::Failed(rusqlite::Error::SqliteFailure(ffi::Error::new(code), Some(message.into())))
    }
}

/// Moves a rejection into the inner result.
pub(crate) fn split<T>(result: Result<T>) -> rusqlite::Result<Result<T, Rejected>> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Error::Rejected(rejected)) => Ok(Err(rejected)),
        Err(Error::Failed(error)) => Err(error),
    }
}

fn primary_code(error: &rusqlite::Error) -> i32 {
    match error.sqlite_extended_error_code() {
        // FTS5 reports this on every server if the application lets an index differ from its external content.
        None | Some(ffi::SQLITE_CORRUPT_VTAB) => ffi::SQLITE_ERROR,
        Some(code) => code & 0xff,
    }
}

/// The table at [`Error`] has the cause of each result code.
impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        let kind = match primary_code(&error) {
            _ if matches!(error, rusqlite::Error::QueryReturnedNoRows) => RejectedKind::NotFound,
            ffi::SQLITE_CONSTRAINT => RejectedKind::Constraint,
            // `LOCKED` is a conflict between the statements of one connection.
            ffi::SQLITE_ERROR
            | ffi::SQLITE_ABORT
            | ffi::SQLITE_AUTH
            | ffi::SQLITE_LOCKED
            | ffi::SQLITE_MISMATCH
            | ffi::SQLITE_MISUSE
            | ffi::SQLITE_RANGE
            | ffi::SQLITE_TOOBIG => RejectedKind::Invalid,
            _ => return Self::Failed(error),
        };
        match error {
            rusqlite::Error::SqlInputError { msg, .. } => Self::rejected(kind, msg),
            error => Self::rejected(kind, error.to_string()),
        }
    }
}

impl From<Rejected> for autopilot_node::Error {
    fn from(Rejected { kind, message }: Rejected) -> Self {
        match kind {
            RejectedKind::Application | RejectedKind::Constraint => Self::Conflict(message),
            RejectedKind::NotFound => Self::NotFound(message),
            RejectedKind::Invalid => Self::BadRequest(message),
        }
    }
}

impl From<Error> for autopilot_node::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Rejected(rejected) => rejected.into(),
            Error::Failed(error) if error.sqlite_extended_error_code() == Some(ffi::SQLITE_READONLY) => {
                Self::BadRequest(format!("{error}; propose a command instead"))
            }
            Error::Failed(error) => Self::Unavailable(format!("cannot read the database: {error}")),
        }
    }
}

pub(crate) fn failure_kind(error: &(dyn std::error::Error + 'static)) -> FailureKind {
    let code = match (error.downcast_ref(), error.downcast_ref()) {
        (Some(Error::Failed(error)), _) | (_, Some(error)) => primary_code(error),
        // Its text may name a column such as "locked".
        (Some(Error::Rejected(_)), _) => return FailureKind::Other,
        (None, None) => return FailureKind::of(error),
    };
    match code {
        ffi::SQLITE_BUSY | ffi::SQLITE_CANTOPEN | ffi::SQLITE_NOMEM | ffi::SQLITE_PROTOCOL => {
            FailureKind::Busy
        }
        ffi::SQLITE_FULL => FailureKind::Full,
        ffi::SQLITE_CORRUPT | ffi::SQLITE_NOTADB => FailureKind::Damaged,
        _ => FailureKind::Other,
    }
}
