//! One error enum for each operation. Every variant says whether a retry is safe and whether anything may
//! have changed.

use std::borrow::Cow;

use raft_types::{ClusterId, ConfigurationError, EntryId, LogIndex, ServerId};
use thiserror::Error;

use crate::config::ConfigError;
use crate::core::Peer;

use crate::storage::StorageError;
use crate::transport::SendError;

/// Why a server did not start. Acknowledged data is unchanged; a snapshot that was never acknowledged may
/// have been removed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is out of bounds. A retry fails again.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data is unreadable or corrupt, or a thread could not be spawned. A retry is safe, but fails again
    /// if the data is corrupt.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state machine failed to restore its own snapshot. A retry is safe, and fails again with the same
    /// state machine.
    #[error("the state machine cannot restore the snapshot: {0}")]
    Restore(#[source] std::io::Error),
    /// The state machine cannot read its checkpoint. Nothing was changed; a retry is safe.
    #[error("the state machine cannot load its checkpoint: {0}")]
    Checkpoint(#[source] std::io::Error),
    /// Foreign state: a durable state machine holds entries that this server's log never had. Nothing was changed; a
    /// retry fails again.
    #[error(
        "the state machine has applied entry {applied}, which is not in the Raft log; use the data directory that belongs to it, or remove both and rejoin the cluster"
    )]
    ForeignState {
        /// The state machine's last applied entry.
        applied: EntryId,
    },
    /// The directory's `peers.json` was not applied. It stays, so the next start tries again.
    #[error(transparent)]
    Recovery(#[from] crate::recovery::RecoverError),
    /// The log has autopilot's ledger, and the state machine lacks the wrapper for it. Nothing was applied.
    #[error("{}", crate::state_machine::ledger_guard::NoLedgerWrapper)]
    NoLedgerWrapper,
}

/// Why a cluster was not bootstrapped.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum BootstrapError {
    /// This server has Raft state already. Nothing was changed; a retry fails again.
    #[error("this server already has Raft state")]
    AlreadyBootstrapped,
    /// The configuration is invalid. Nothing was changed.
    #[error(transparent)]
    Invalid(#[from] ConfigurationError),
    /// This server's id is not among the voters. Nothing was changed; bootstrap on a voter, or correct the
    /// id.
    #[error("this server is not a voter in the configuration")]
    NotVoter,
    /// The server was shut down or its storage failed. The next start shows whether the configuration was
    /// persisted.
    #[error("the server has stopped")]
    Stopped,
}

/// Why a command was not applied.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProposeError {
    /// This server is not the leader; send the request there. Certainly not applied.
    #[error("{}", not_leader(.leader.as_ref()))]
    NotLeader {
        /// The leader, as far as this server knows.
        leader: Option<Peer>,
    },
    /// Too many proposals are pending, the state machine needs over 3 s for those that are, or a snapshot is being restored
    /// into the cluster. Certainly not applied; retry after a pause.
    #[error("the leader is overloaded or temporarily not accepting commands; retry after a pause")]
    Overloaded,
    /// The command is larger than the limit. Certainly not applied; a retry fails again.
    #[error("the command is {size} bytes, the limit is {limit}")]
    TooLarge {
        /// Its size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// While the command was pending, leadership was lost, the server stopped, or the state machine stalled
    /// for [`Config::apply_stall_limit`](crate::Config::apply_stall_limit); or the response to a forwarded command did not
    /// arrive. It **may** still be applied: read before retrying.
    #[error("no response arrived, because {cause}; the command may be applied yet")]
    OutcomeUnknown {
        /// What happened instead.
        cause: Cow<'static, str>,
    },
    /// A restore replaced the state while the command was pending. Its effect is lost with the old state,
    /// unless the restore fails: read before retrying.
    #[error("a snapshot was restored while the command waited")]
    AbortedByRestore,
    /// The server was shut down or its store failed before it accepted the command. Certainly not applied.
    #[error("the server has stopped")]
    Stopped,
    /// Called from this server's state machine, which would deadlock. Certainly not applied; a retry from
    /// there fails again. Propose from a separate task without waiting for it, or include the follow-up in
    /// the log entry.
    #[error("a state machine cannot wait for its own server to apply a command")]
    WithinStateMachine,
    /// An earlier command of the same [batch](crate::Raft::propose_all) has an unknown outcome, so this one
    /// was not proposed. Certainly not applied.
    #[error("not proposed, because an earlier command of the batch failed")]
    Skipped,
    /// The command could not be [sent to the leader](crate::Raft::propose_to_leader). Certainly not applied.
    #[error(transparent)]
    NotForwarded(CallError),
    /// Another side of the cluster is in use, so this one [waits](crate::fence#waiting-for-a-choice) for an operator. Certainly
    /// not applied.
    #[error("{AWAITS_CHOICE}")]
    AwaitsChoice,
}

impl ProposeError {
    /// Whether the command may have been applied or may still be. If false, it was not applied and a retry is
    /// safe.
    #[must_use]
    pub const fn may_be_applied(&self) -> bool {
        match self {
            Self::NotLeader { .. }
            | Self::Overloaded
            | Self::TooLarge { .. }
            | Self::Stopped
            | Self::Skipped
            | Self::AwaitsChoice
            | Self::NotForwarded(_)
            | Self::WithinStateMachine => false,
            Self::OutcomeUnknown { .. } | Self::AbortedByRestore => true,
        }
    }

    /// The reply to a pending command was dropped.
    pub(crate) const ABANDONED: Self =
        Self::unknown("the server has stopped, or its state machine has stalled");

    pub(crate) const fn unknown(cause: &'static str) -> Self {
        Self::OutcomeUnknown { cause: Cow::Borrowed(cause) }
    }
}

/// Why a call [to the leader](crate::Raft::call_leader) or [to one server](crate::Raft::call_server) failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum CallError {
    /// No leader accepted the call in time. Certainly not executed; a retry is safe.
    #[error("no leader accepted the request, so nothing was changed: {cause}")]
    Unavailable {
        /// Why the last attempt failed.
        cause: String,
    },
    /// The transport or the leader does not support the call. Certainly not executed; a retry fails until that changes.
    #[error("{reason}; nothing was changed")]
    Unsupported {
        /// Who lacks what.
        reason: String,
    },
    /// Every address was invalid, or led to a server that rejects this one, as for its cluster id or its certificate.
    /// Certainly not executed; a retry fails until that is corrected.
    #[error("no server accepts this one, so nothing was changed: {reason}")]
    Rejected {
        /// Each address, with its error.
        reason: String,
    },
    /// The request is larger than [`Config::command_bytes_max`](crate::Config::command_bytes_max). Certainly not executed; a
    /// retry fails again.
    #[error("the request is {size} bytes, the limit is {limit}")]
    TooLarge {
        /// Its size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The request was sent, and no response arrived. It **may** have been executed, or still be.
    #[error("the outcome of the request is unknown: {cause}")]
    OutcomeUnknown {
        /// What happened instead.
        cause: String,
    },
    /// This server was shut down or its storage failed. Certainly not executed.
    #[error("the server has stopped")]
    Stopped,
}

impl CallError {
    /// Whether the leader may have executed the request, or still may. If false, a retry is safe.
    #[must_use]
    pub const fn may_be_executed(&self) -> bool {
        matches!(self, Self::OutcomeUnknown { .. })
    }
}

/// Why this server cannot serve a linearizable read. Nothing was changed; a retry is safe, but fails again
/// from within the state machine.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadError {
    /// The call needs the leader and this server is not it, or no leader is known, or leadership changed
    /// before the read was confirmed. Send the request to the leader, or retry.
    #[error("{}", not_leader(.leader.as_ref()))]
    NotLeader {
        /// The leader, as far as this server knows.
        leader: Option<Peer>,
    },
    /// Follower reads are unsupported, as far as is known: the leader runs another implementation or an older
    /// version. Read from the leader.
    #[error("the leader {} at {} is not known to support follower reads", leader.id, leader.address)]
    NotSpoken {
        /// The server to read from instead.
        leader: Peer,
    },
    /// The leader did not confirm the read in time, its committed entries did not arrive in time, or a
    /// snapshot replaced the state meanwhile. Retry.
    #[error("the leader did not confirm the read in time")]
    Unconfirmed,
    /// Too many reads are pending. Retry after a pause.
    #[error("too many reads are waiting")]
    Overloaded,
    /// The server was shut down or its store failed.
    #[error("the server has stopped")]
    Stopped,
    /// Called from this server's state machine, which would deadlock. A retry from there fails again.
    #[error("a state machine cannot wait for its own server to be up to date")]
    WithinStateMachine,
    /// The local state has diverged, so the server is out of service. Read from another
    /// server.
    #[error("the state of this server differs from the cluster's, so it serves no reads until it is rebuilt")]
    Quarantined,
    /// Another side of the cluster is in use, so this one [waits](crate::fence#waiting-for-a-choice) for an operator. Only
    /// stale reads work.
    #[error("{AWAITS_CHOICE}")]
    AwaitsChoice,
}

/// Why a membership change failed.
///
/// [`Raft::add_voter`](crate::Raft::add_voter) first adds a new server as a non-voter. After any of these
/// errors the server may remain one: "certainly not applied" means that it was not promoted.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeError {
    /// This server is not the leader; send the request there. Certainly not applied.
    #[error("{}", not_leader(.leader.as_ref()))]
    NotLeader {
        /// The leader, as far as this server knows.
        leader: Option<Peer>,
    },
    /// The leader has not committed an entry of its own term yet, or is transferring leadership. Certainly
    /// not applied; retry shortly.
    #[error("the leader is not ready for a membership change yet")]
    NotReady,
    /// An earlier change is not committed yet. Certainly not applied; retry later.
    #[error("the configuration change at index {index} is not committed yet")]
    ChangeInProgress {
        /// The log index of that change.
        index: LogIndex,
    },
    /// The current configuration is not the expected one. Certainly not applied; read it and decide again.
    #[error("the configuration has changed; it now stands at index {index}")]
    ConfigurationMoved {
        /// The log index of the current configuration.
        index: LogIndex,
    },
    /// The resulting configuration would be invalid. Certainly not applied; a retry fails again.
    #[error(transparent)]
    Invalid(#[from] ConfigurationError),
    /// Joint consensus is unsupported, as far as is known: this server runs another implementation, has never
    /// responded, or is not a member yet. Certainly not applied; change one server at a time, or add it as a
    /// non-voter first.
    #[error("{server} is not known to support joint consensus (changing several servers at once)")]
    NotSpoken {
        /// The server that has not advertised support.
        server: ServerId,
    },
    /// Quorum unreachable: too few of the remaining voters have responded to this leader, or too many responded with
    /// a different incarnation than they voted with. Certainly not applied; retry once they respond.
    #[error("too few of the voters that would remain have responded")]
    VotersUnheard,
    /// This server lags too far behind or does not respond, so as a voter it would hold up commits. It was
    /// not promoted. If a single new server was being added, it is now a non-voter and a retry continues from
    /// there; a change of several servers changed nothing.
    ///
    /// If it does not respond, [`PeerMetrics::last_failure`](crate::PeerMetrics::last_failure) gives the
    /// reason, such as a wrong port, an unknown host or another server at its address.
    #[error("{server} is not catching up: it is {behind} entries behind")]
    NotCaughtUp {
        /// The server that lags.
        server: ServerId,
        /// How many entries it is behind.
        behind: u64,
    },
    /// This server holds the data of another cluster. Certainly not applied, and nothing was changed on that
    /// server; a retry fails until its data directory is cleared or the address is corrected.
    #[error("{}", other_cluster(server, *own, *theirs))]
    OtherCluster {
        /// The server that was to be added.
        server: ServerId,
        /// The leader's cluster.
        own: Option<ClusterId>,
        /// The server's cluster.
        theirs: Option<ClusterId>,
    },
    /// Leadership was lost, or the server stopped, while the change was pending. It **may** still take
    /// effect: read the configuration first.
    #[error("leadership was lost while the change was pending; it may still take effect")]
    OutcomeUnknown,
    /// The server was shut down or its store failed before it accepted the change. Certainly not applied.
    #[error("the server has stopped")]
    Stopped,
}

impl ChangeError {
    /// Whether the change may have taken effect or still may. If false, it did not, except that
    /// [`Raft::add_voter`](crate::Raft::add_voter) may have added the server as a non-voter.
    #[must_use]
    pub const fn may_be_applied(&self) -> bool {
        match self {
            Self::NotLeader { .. }
            | Self::NotReady
            | Self::ChangeInProgress { .. }
            | Self::ConfigurationMoved { .. }
            | Self::NotSpoken { .. }
            | Self::VotersUnheard
            | Self::NotCaughtUp { .. }
            | Self::OtherCluster { .. }
            | Self::Stopped
            | Self::Invalid(_) => false,
            Self::OutcomeUnknown => true,
        }
    }
}

/// Why a leadership transfer failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransferError {
    /// This server is not the leader; send the request there. Nothing was changed.
    #[error("{}", not_leader(.leader.as_ref()))]
    NotLeader {
        /// The leader, as far as this server knows.
        leader: Option<Peer>,
    },
    /// The target is unknown, a non-voter or already the leader; or there is no other voter. Nothing was
    /// changed; a retry fails again.
    #[error("leadership can only be transferred to another voter")]
    InvalidTarget,
    /// Another transfer is in progress and continues. Retry after an election timeout.
    #[error("a leadership transfer is already in progress")]
    InProgress,
    /// An external snapshot is being restored into the cluster. Nothing was changed; retry later.
    #[error("a snapshot is being restored into the cluster")]
    RestoreInProgress,
    /// The target did not take over in time; this server remains the leader. A retry is safe. The target may
    /// still campaign.
    #[error("leadership transfer timed out")]
    Failed,
    /// Leadership was lost without a message from the target, which may or may not be the leader now. Check
    /// the leader before retrying.
    #[error("leadership was lost during the transfer; the target may have taken over")]
    OutcomeUnknown,
    /// The server was shut down or its storage failed. The target or another server may become the leader.
    #[error("the server has stopped")]
    Stopped,
}

/// Why no snapshot was taken. The log is unchanged.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// Nothing was applied since the last snapshot, or a snapshot from the leader or a restore replaced the
    /// state meanwhile. A retry is safe.
    #[error("nothing new to snapshot")]
    NothingNew,
    /// Called from this server's state machine, which would deadlock, or the state machine stalled for
    /// [`Config::apply_stall_limit`](crate::Config::apply_stall_limit). Retry once it has returned.
    #[error("the state machine is busy and cannot take a snapshot")]
    StateMachineBusy,
    /// The disk failed or is full, or the state machine could not write its state. A retry is safe for every
    /// kind of [`StorageError`]: the partial snapshot is ignored.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The server was shut down or its storage failed. A snapshot may still have been stored; it is
    /// consistent with the log.
    #[error("the server has stopped")]
    Stopped,
}

/// Why a server was not identified. Nothing was changed; a retry is safe.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum IdentifyError {
    /// The server did not respond.
    #[error(transparent)]
    NoResponse(SendError),
    /// Too many such calls are waiting for a response.
    #[error("too many servers are being identified")]
    Overloaded,
    /// This server was shut down.
    #[error("the server has stopped")]
    Stopped,
}

/// Why an external snapshot, such as a backup, was not restored.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// This server is not the leader; send the request there. Nothing was changed.
    #[error("{}", not_leader(.leader.as_ref()))]
    NotLeader {
        /// The leader, as far as this server knows.
        leader: Option<Peer>,
    },
    /// The leader has not committed an entry of its own term yet, is transferring leadership, or is restoring
    /// another snapshot. Nothing was changed; retry later.
    #[error("the leader is not ready to restore a snapshot")]
    NotReady,
    /// A membership change is not committed yet. Nothing was changed; retry later.
    #[error("the configuration change at index {index} is not committed yet")]
    ChangeInProgress {
        /// The log index of that change.
        index: LogIndex,
    },
    /// Another side of the cluster is in use, so this one [waits](crate::fence#waiting-for-a-choice) for an operator. Nothing
    /// was changed.
    #[error("{AWAITS_CHOICE}")]
    AwaitsChoice,
    /// The snapshot's index is too large for the log to continue. Nothing was changed; a retry fails again.
    #[error("the snapshot's index is too large for the log to continue after it")]
    Invalid,
    /// The state could not be read. Nothing was changed; a retry from the beginning of the state is safe.
    #[error("cannot read the snapshot data: {0}")]
    State(#[source] std::io::Error),
    /// The state is longer or shorter than its metadata says. Nothing was changed; a retry with another state
    /// or size is safe.
    #[error("wrong snapshot size: read {read} bytes, expected {expected}")]
    WrongSize {
        /// The expected size in bytes.
        expected: u64,
        /// The bytes read; reading stops once the expected size is exceeded.
        read: u64,
    },
    /// The leader's state machine cannot load it, and has returned to its previous state. Nothing was changed; a retry
    /// with the same state fails again, unless the cause is local, such as a full disk.
    #[error("nothing was restored, because the state machine cannot load the snapshot: {0}")]
    Rejected(#[source] std::io::Error),
    /// The leader cannot take the snapshot to which it would return after a failure. Nothing was changed; a retry is safe.
    #[error("nothing was restored, because the present state cannot be saved first: {0}")]
    NotSaved(#[source] SnapshotError),
    /// The state could not be written. Nothing was changed; a retry is safe.
    #[error("cannot write the snapshot data: {0}")]
    Write(#[source] std::io::Error),
    /// The disk failed or is full, or the reader of the state panicked. Nothing was changed; a retry is safe
    /// for every kind of [`StorageError`]: the partial snapshot was removed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// Leadership was lost or the server stopped before a quorum had the snapshot, or the stored snapshot
    /// could not be removed. It **may** still become the state of the cluster: read before retrying.
    #[error("leadership was lost during the restore; it may still take effect")]
    OutcomeUnknown,
    /// The server was shut down or its store failed before the restore began, or before it was durable.
    /// Nothing was changed.
    #[error("the server has stopped")]
    Stopped,
}

/// Why a server has no digest at an index. Nothing was changed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum DigestError {
    /// The state machine computes none. A retry fails again.
    #[error("the state machine has no digest")]
    Unsupported,
    /// A snapshot or a later request has overtaken that index. Request the digests again.
    #[error("the server has passed that index without a digest")]
    Skipped,
    /// The state machine returned an error or panicked.
    #[error("the digest failed: {0}")]
    Failed(String),
    /// The server has stopped.
    #[error("the server has stopped")]
    Stopped,
}

/// Why an entry was not read. Nothing was changed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum EntryError {
    /// This server's log no longer has it, so a retry fails again.
    #[error("the entry is compacted; the log starts at index {first}")]
    Compacted {
        /// The first index that can be read.
        first: LogIndex,
    },
    /// This server does not know it to be committed. Retry later.
    #[error("the entry is not committed; the commit index is {commit}")]
    NotCommitted {
        /// The last index that can be read.
        commit: LogIndex,
    },
    /// Too many calls wait for the disk. Retry later.
    #[error("too many reads of the log are pending")]
    Overloaded,
    /// The server has stopped, or its storage has failed.
    #[error("the server has stopped")]
    Stopped,
}

/// Why a running server was not repaired or recovered.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RepairError {
    /// The server is writing a snapshot, or another repair is running. Nothing was changed; retry shortly.
    #[error("the server is busy with a snapshot or another repair")]
    Busy,
    /// The request does not fit the server's state. Nothing was changed.
    #[error("{0}")]
    Refused(&'static str),
    /// The disk or the state machine failed. If [`Metrics::storage_failed`](crate::Metrics::storage_failed) is not set
    /// afterwards, nothing was changed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The server has stopped. Its data is as before the call or as after it.
    #[error("the server has stopped")]
    Stopped,
}

/// Why the settings were not reloaded.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReloadError {
    /// A setting is out of bounds. Nothing was changed; a retry fails again.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The program that embeds the server refused other settings of the same reload. Nothing was changed; a
    /// retry fails again.
    #[error("{reason}")]
    Refused {
        /// The cause, and how to fix it.
        reason: String,
    },
    /// The server was shut down. Nothing was changed permanently.
    #[error("the server has stopped")]
    Stopped,
}

fn other_cluster(
    server: &ServerId,
    local_cluster: Option<ClusterId>,
    peer_cluster: Option<ClusterId>,
) -> String {
    let (local, peer) = (format_cluster_id(local_cluster), format_cluster_id(peer_cluster));
    format!(
        "{server} belongs to another cluster ({peer}, this one is {local}); to let it join this one, stop it and move its data directory aside"
    )
}

const AWAITS_CHOICE: &str =
    "another side of this cluster is in use, so this side waits until an operator chooses one";

fn not_leader(leader: Option<&Peer>) -> String {
    leader.map_or_else(
        || "not the leader, and no leader is known".to_owned(),
        |peer| format!("not the leader; the leader is {} at {}", peer.id, peer.address),
    )
}

pub(crate) fn format_cluster_id(cluster: Option<ClusterId>) -> String {
    cluster.map_or_else(|| "none".to_owned(), |id| id.to_string())
}
