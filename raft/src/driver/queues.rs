//! The inputs of the actor: client requests, and reports from the disk and the state machine.

use bytes::Bytes;
use raft_types::{Configuration, ConfigurationChange, EntryId, LogIndex, ServerAddress, ServerId};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::proposal::Fence;
use super::reads::LeaseRead;
use super::requests::repair::{RepairCommand, RepairReply};
use super::requests::replies::ApplyReply;
use super::requests::restore::ExternalSnapshot;
use super::requests::waiters::Client;
use super::staged_restore::{Loaded, Staged};
use crate::config::{ConfigError, ReloadableConfig};
use crate::core::{Entry, ExpectedPeer, Fetch, Peer, Request, RequestId, Sequence, SnapshotMeta, WriteId};
use crate::error::{
    BootstrapError, ChangeError, EntryError, IdentifyError, ProposeError, ReadError, RestoreError,
    SnapshotError, TransferError,
};
use crate::storage::StorageError;
use crate::transport::Responder;

pub(super) type EntryReply = oneshot::Sender<Result<Entry, EntryError>>;

/// A client request.
pub(super) enum Command {
    Propose {
        data: Bytes,
        extensions: Bytes,
        client: Client,
    },
    ProposeAll(Chunk),
    Barrier {
        extensions: Bytes,
        reply: ApplyReply,
    },
    Read {
        reply: oneshot::Sender<Result<LogIndex, ReadError>>,
    },
    /// Waits until an entry that the leader has committed is applied here.
    AwaitApplied {
        id: EntryId,
        reply: oneshot::Sender<Result<LogIndex, ReadError>>,
    },
    Entry {
        index: LogIndex,
        reply: EntryReply,
    },
    ResizeCache {
        bytes: usize,
    },
    /// Confirms with a quorum that this server still leads.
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
        /// The configuration index that the caller expects, for a compare-and-set change.
        expected: Option<LogIndex>,
        reply: oneshot::Sender<Result<LogIndex, ChangeError>>,
    },
    /// A single-server change. Unlike `AddVoter`, it also promotes a server that lags.
    Change {
        change: ConfigurationChange,
        expected: Option<LogIndex>,
        reply: oneshot::Sender<Result<LogIndex, ChangeError>>,
    },
    Identify {
        server: Peer,
        reply: oneshot::Sender<Result<bool, IdentifyError>>,
    },
    Transfer {
        to: Option<ServerId>,
        reply: oneshot::Sender<Result<(), TransferError>>,
    },
    /// Several changes, applied atomically.
    ChangeMembership {
        changes: Vec<ConfigurationChange>,
        expected: Option<LogIndex>,
        /// Whether lagging voters are accepted.
        unchecked: bool,
        reply: oneshot::Sender<Result<LogIndex, ChangeError>>,
    },
    Snapshot {
        reply: oneshot::Sender<Result<SnapshotMeta, SnapshotError>>,
    },
    Compact {
        reply: oneshot::Sender<()>,
    },
    /// Replaces the cluster's state with an external snapshot.
    Restore(Box<ExternalSnapshot>),
    /// Repairs this server's state or files, or recovers from quorum loss.
    Repair(Box<RepairCommand>),
}

impl Command {
    /// The bytes of client data that it adds to the log.
    pub(super) fn log_bytes(&self) -> usize {
        match self {
            Self::Propose { data, extensions, .. } => data.len() + extensions.len(),
            _ => 0,
        }
    }

    /// Fails a request that appends to the log.
    pub(super) fn refuse(self, error: ProposeError) {
        match self {
            Self::Propose { client, .. } => client.refuse(error),
            Self::ProposeAll(chunk) => chunk.refuse(&error),
            Self::Barrier { reply, .. } => reply.fail(error),
            _ => {}
        }
    }

    /// Fails the request as stopped and not applied, if dropping it would mean an unknown outcome.
    pub(super) fn reject_as_stopped(self) {
        match self {
            Self::Propose { .. } | Self::ProposeAll { .. } | Self::Barrier { .. } => {
                self.refuse(ProposeError::Stopped);
            }
            Self::AddVoter { reply, .. }
            | Self::Change { reply, .. }
            | Self::ChangeMembership { reply, .. } => {
                let _ = reply.send(Err(ChangeError::Stopped));
            }
            Self::Restore(external) => drop(external.reply.send(Err(RestoreError::Stopped))),
            Self::Read { .. }
            | Self::AwaitApplied { .. }
            | Self::Entry { .. }
            | Self::ResizeCache { .. }
            | Self::Verify { .. }
            | Self::Reload { .. }
            | Self::LeaseRead { .. }
            | Self::Bootstrap { .. }
            | Self::Identify { .. }
            | Self::Transfer { .. }
            | Self::Snapshot { .. }
            | Self::Repair(_)
            | Self::Compact { .. } => {}
        }
    }
}

/// Consecutive commands of one `propose_all` call, which reach the actor as one request.
pub(super) struct Chunk {
    /// Each with its extensions.
    pub(super) commands: Vec<(Bytes, Bytes)>,
    pub(super) fence: Fence,
    pub(super) reply: ApplyReply,
    /// Its share of [`Config::proposal_queue`](crate::Config::proposal_queue).
    pub(super) _permit: OwnedSemaphorePermit,
}

impl Chunk {
    pub(super) fn size(&self) -> usize {
        self.commands.iter().map(|(data, extensions)| data.len() + extensions.len()).sum()
    }

    pub(super) fn refuse(self, error: &ProposeError) {
        self.reply.fail(error.clone());
    }
}

/// Why a request got no reply.
pub(super) enum NoReply {
    /// The request never reached the server.
    Unsent,
    /// The server stopped while the request was pending.
    Dropped,
}

impl NoReply {
    pub(super) fn into_error<E>(self, unsent: E, dropped: E) -> E {
        match self {
            Self::Unsent => unsent,
            Self::Dropped => dropped,
        }
    }
}

/// A report from a background job.
pub(super) enum Report {
    Persisted {
        through: WriteId,
    },
    StorageFailed {
        error: StorageError,
    },
    /// The state machine has applied its entries.
    Applied,
    /// See [`Blocked`](crate::repair::Blocked).
    Blocked,
    Restored {
        last: EntryId,
    },
    /// The state machine has returned a snapshot writer.
    SnapshotStarted,
    SnapshotTaken {
        result: Result<SnapshotMeta, StorageError>,
    },
    /// A checkpoint was stored in place of a snapshot.
    CheckpointStored {
        meta: SnapshotMeta,
        /// The snapshots that end before this index have been removed.
        removed_before: LogIndex,
        /// False if the snapshot store does not support checkpoints.
        stored: Result<bool, StorageError>,
    },
    Fetched {
        fetch: Fetch,
        result: Result<Vec<Entry>, StorageError>,
    },
    SnapshotReceived(Box<ReceivedSnapshot>),
    /// Another server's snapshot was stored to replace the state.
    ReplacementStored {
        result: Result<SnapshotMeta, StorageError>,
        reply: RepairReply,
    },
    LogRewritten {
        result: Result<(), StorageError>,
    },
    /// A backup is written to an unfinished snapshot.
    RestoreStaged {
        request: RequestId,
        staged: Result<Staged, RestoreError>,
    },
    /// The state machine has tried to load a backup.
    RestoreLoaded {
        request: RequestId,
        last: EntryId,
        loaded: Loaded,
    },
    /// A discarded snapshot was removed from the disk.
    SnapshotDiscarded {
        last: EntryId,
        origin: DiscardedFrom,
        removed: Result<(), StorageError>,
    },
    /// A local snapshot could not be read in order to send it to a follower.
    SnapshotUnsendable {
        to: ServerId,
        sequence: Sequence,
        last: EntryId,
        error: StorageError,
    },
}

/// A leader's snapshot, after the attempt to store it.
pub(super) struct ReceivedSnapshot {
    pub(super) from: Peer,
    pub(super) request: Request,
    pub(super) expected_peer: Option<ExpectedPeer>,
    pub(super) last: EntryId,
    pub(super) responder: Responder,
    pub(super) result: Result<(), StorageError>,
}

/// The origin of a discarded snapshot.
pub(super) enum DiscardedFrom {
    /// Received from a leader.
    Received,
    /// An external snapshot: its request, and the error to return unless the core decides the outcome.
    Restore(RequestId, Option<RestoreError>),
}
