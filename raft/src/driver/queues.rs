//! What reaches the actor: what clients ask, and what disk and state machine report.

use bytes::Bytes;
use raft_types::{Configuration, ConfigurationChange, EntryId, LogIndex, ServerAddress, ServerId};
use tokio::sync::{mpsc, oneshot};

use super::LeaseRead;
use super::batches::Piece;
use super::requests::replies::ApplyReply;
use super::requests::waiters::Client;
use super::restores::{Outside, Stored};
use super::snapshots::Received;
use crate::config::{ConfigError, ReloadableConfig};
use crate::core::{RequestId, Sequence, SnapshotMeta, WriteId};
use crate::error::{
    BootstrapError, ChangeError, ProposeError, ReadError, RestoreError, SnapshotError, TransferError,
};
use crate::storage::StorageError;

/// What clients ask.
pub(super) enum Command {
    Propose {
        data: Bytes,
        extensions: Bytes,
        client: Client,
    },
    ProposeAll(Piece),
    Barrier {
        reply: ApplyReply,
    },
    Read {
        reply: oneshot::Sender<Result<LogIndex, ReadError>>,
    },
    Verify {
        reply: oneshot::Sender<Result<(), ReadError>>,
    },
    Reload {
        config: ReloadableConfig,
        reply: oneshot::Sender<Result<(), ConfigError>>,
    },
    LeaseRead {
        reply: oneshot::Sender<Result<LeaseRead, ReadError>>,
    },
    Bootstrap {
        configuration: Configuration,
        reply: oneshot::Sender<Result<(), BootstrapError>>,
    },
    AddVoter {
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
        reply: oneshot::Sender<Result<LogIndex, ChangeError>>,
    },
    Change {
        change: ConfigurationChange,
        expected: Option<LogIndex>,
        reply: oneshot::Sender<Result<LogIndex, ChangeError>>,
    },
    Transfer {
        to: Option<ServerId>,
        reply: oneshot::Sender<Result<(), TransferError>>,
    },
    ChangeMembership {
        changes: Vec<ConfigurationChange>,
        expected: Option<LogIndex>,
        /// Also with voters that lag.
        unchecked: bool,
        reply: oneshot::Sender<Result<LogIndex, ChangeError>>,
    },
    Snapshot {
        reply: oneshot::Sender<Result<SnapshotMeta, SnapshotError>>,
    },
    Restore(Box<Outside>),
}

impl Command {
    /// How much it adds to the log, where that is for the client to say.
    pub(super) fn log_bytes(&self) -> usize {
        match self {
            Self::Propose { data, extensions, .. } => data.len() + extensions.len(),
            _ => 0,
        }
    }

    /// Refuses what is for the log.
    pub(super) fn refuse(self, error: ProposeError) {
        match self {
            Self::Propose { client, .. } => client.refuse(error),
            Self::ProposeAll(piece) => piece.refuse(&error),
            Self::Barrier { reply } => reply.fail(error),
            _ => {}
        }
    }

    /// Tells a client that the server has stopped and never took the command, where that makes a difference.
    pub(super) fn turn_away(self) {
        match self {
            Self::Propose { .. } | Self::ProposeAll { .. } | Self::Barrier { .. } => {
                self.refuse(ProposeError::Stopped);
            }
            Self::AddVoter { reply, .. }
            | Self::Change { reply, .. }
            | Self::ChangeMembership { reply, .. } => {
                let _ = reply.send(Err(ChangeError::Stopped));
            }
            Self::Restore(outside) => drop(outside.reply.send(Err(RestoreError::Stopped))),
            Self::Read { .. }
            | Self::Verify { .. }
            | Self::Reload { .. }
            | Self::LeaseRead { .. }
            | Self::Bootstrap { .. }
            | Self::Transfer { .. }
            | Self::Snapshot { .. } => {}
        }
    }
}

/// Why a request has no answer.
pub(super) enum NoAnswer {
    /// The server never got it.
    Unsent,
    /// The server stopped while it had it.
    Unanswered,
}

impl NoAnswer {
    pub(super) fn either<E>(self, unsent: E, unanswered: E) -> E {
        match self {
            Self::Unsent => unsent,
            Self::Unanswered => unanswered,
        }
    }
}

/// What the threads report.
pub(super) enum Report {
    Persisted {
        through: WriteId,
    },
    StorageFailed {
        error: StorageError,
    },
    /// The state machine is through with its entries.
    Applied,
    Restored {
        last: EntryId,
    },
    /// The state machine has given what a snapshot is written from.
    SnapshotStarted {
        /// Whether there is a thread that writes it.
        started: Result<(), StorageError>,
    },
    SnapshotTaken {
        result: Result<SnapshotMeta, StorageError>,
    },
    SnapshotReceived(Box<Received>),
    RestoreStored {
        request: RequestId,
        last: EntryId,
        stored: Stored,
    },
    /// A snapshot that did not become this server's state is gone from the disk.
    SnapshotDiscarded {
        last: EntryId,
        what: Discarded,
        removed: Result<(), StorageError>,
    },
    SnapshotUnsendable {
        to: ServerId,
        sequence: Sequence,
        last: EntryId,
        error: StorageError,
    },
}

/// What a snapshot was that did not become this server's state.
pub(super) enum Discarded {
    /// A leader's.
    Received,
    /// One from outside: who waits for it, and what to tell if it is not for the core to say.
    Restore(RequestId, Option<RestoreError>),
}

/// Takes what waits in a queue, up to `most` in all.
pub(super) fn take_waiting<T>(queue: &mut mpsc::Receiver<T>, into: &mut Vec<T>, most: usize) {
    while into.len() < most
        && let Ok(item) = queue.try_recv()
    {
        into.push(item);
    }
}
