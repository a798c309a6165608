//! Errors returned by requests to a running autopilot.

use std::fmt;

use raft_types::{LogIndex, ServerAddress, ServerId, Term};
use thiserror::Error;

use super::{ClusterError, InvalidOverride, Reason, Tombstone};

/// An error that any request can return.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the other fields are self-explanatory")]
pub enum RequestError {
    /// Autopilot is not running, usually because this server is not the leader. Nothing was changed.
    #[error("autopilot is not running on this server")]
    NotRunning,
    /// The request queue is full. Nothing was changed; retry after a delay.
    #[error("too many pending requests")]
    Overloaded,
    /// Autopilot was stopped during the request. A change may have been made, so check the state before retrying.
    #[error("autopilot was stopped while the request was under way")]
    Stopped,
    /// The Raft engine failed. [`ClusterError::may_have_changed`] says whether a change may have been made.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// Autopilot has refused the request. Nothing was changed, and a retry fails until the reason is gone.
    #[error("{message} [{}]", .reason.code())]
    Refused { reason: Box<Reason>, message: String },
    /// The ledger is not loaded yet. Nothing was changed; retry after a delay. A request that only reads fails at once,
    /// and any other after three times `Intervals::change`.
    #[error("the autopilot ledger is not loaded yet, retry later: {why}")]
    LedgerUnread { why: String },
    /// The request took effect on this leader, but the application failed to store the ledger, so the effect
    /// may be lost on failover. A retry is safe: it is idempotent and stores the ledger.
    #[error("the request took effect but was not stored for the next leader; retry it: {why}")]
    NotStored { why: String },
    /// The promoter panicked, timed out or gave an invalid result. Nothing was changed; a retry is safe.
    #[error("the promoter failed: {fault}")]
    Promoter {
        /// What went wrong.
        fault: String,
    },
}

impl RequestError {
    pub(crate) fn refused(reason: &Reason, message: impl fmt::Display) -> Self {
        Self::Refused { reason: Box::new(reason.clone()), message: message.to_string() }
    }

    /// Returns the [reason code](Reason::code) of a refusal, or `None` if the request failed instead.
    #[must_use]
    pub fn code(&self) -> Option<&'static str> {
        Some(match self {
            Self::NotRunning | Self::Cluster(ClusterError::NotLeader { .. }) => "not-leader",
            Self::LedgerUnread { .. } => "orders-unread",
            Self::Promoter { .. } => "promoter-fault",
            Self::Cluster(ClusterError::NotReady) => "leader-not-ready",
            Self::Cluster(ClusterError::ChangeInProgress { .. }) => "change-in-progress",
            Self::Cluster(ClusterError::ConfigurationMoved { .. }) => "overtaken",
            Self::Cluster(ClusterError::Invalid(_)) => "invalid-request",
            Self::Cluster(ClusterError::Unsupported { .. }) => "unsupported",
            Self::Cluster(ClusterError::Refused { .. }) => "engine-refused",
            Self::Refused { reason, .. } => reason.code(),
            Self::Overloaded
            | Self::Stopped
            | Self::NotStored { .. }
            | Self::Cluster(ClusterError::Unavailable { .. } | ClusterError::OutcomeUnknown { .. }) => {
                return None;
            }
        })
    }
}

/// Why a server was not added.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum AddServerError {
    /// The request itself failed.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The address belongs to other voters, and removing them would cost the quorum. Nothing was changed.
    #[error(
        "adding server {id} would remove {would_remove} voters with the same address; the limit is {allowed}"
    )]
    TooManyRemovals {
        /// The server to add.
        id: ServerId,
        /// How many voters have its address.
        would_remove: usize,
        /// How many voters may be removed.
        allowed: usize,
    },
    /// The address belongs to the leader under another id. Nothing was changed.
    #[error("server {id} has the address of the leader {leader}")]
    AddressOfLeader {
        /// The server to add.
        id: ServerId,
        /// The current leader.
        leader: ServerId,
    },
    /// Another member has the address and cannot be removed. Nothing was changed, unless the reason is
    /// [`Reason::PartlyDone`]. A retry may succeed once that member has changed address, is gone, or is no longer needed.
    #[error("server {id} has the address of server {server}, which cannot be removed: {reason}")]
    AddressTaken {
        /// The server to add.
        id: ServerId,
        /// The member that has the address.
        server: ServerId,
        /// Why that member cannot be removed.
        reason: Reason,
    },
    /// The server is a member that still responds, so its address stays. Nothing was changed; a retry succeeds once it
    /// has stopped at the old address, and [`Autopilot::force`](crate::Autopilot::force) overrides the refusal.
    #[error("server {id} keeps the address {address}: {reason}")]
    StillAtAddress {
        /// The member whose address was to change.
        id: ServerId,
        /// Its current address.
        address: ServerAddress,
        /// What shows that it is still at that address.
        reason: Reason,
    },
    /// A removed server tried to rejoin by itself. Nothing was changed; retries fail until the server is added
    /// explicitly or restarts with a higher incarnation.
    #[error("server {} was removed by {}: {}; {}", .tombstone.id, .tombstone.by, .tombstone.why, way_back(.tombstone))]
    Removed {
        /// The record of the removal.
        tombstone: Box<Tombstone>,
    },
    /// Servers with the same address were removed, and then the engine failed. A retry is safe.
    #[error("removed {} with the same address, then failed: {source}", list(.removed))]
    PartlyDone {
        /// The servers that were removed.
        removed: Vec<ServerId>,
        /// The engine's error.
        source: ClusterError,
    },
}

fn way_back(tombstone: &Tombstone) -> &'static str {
    // Such a server is refused only for its address, and `add_server` would evict the member that has it.
    if tombstone.is_reversible() {
        "a member now has its address, so it must join at another"
    } else {
        "to let it rejoin, call `add_server`"
    }
}

impl AddServerError {
    /// Like [`RequestError::code`].
    #[must_use]
    pub fn code(&self) -> Option<&'static str> {
        match self {
            Self::Request(error) => error.code(),
            Self::TooManyRemovals { .. } => Some("quorum-after"),
            Self::AddressOfLeader { .. } => Some(Reason::IsLeader.code()),
            Self::AddressTaken { reason, .. } | Self::StillAtAddress { reason, .. } => Some(reason.code()),
            Self::Removed { .. } => Some(Reason::KeptOut.code()),
            Self::PartlyDone { .. } => Some("partly-done"),
        }
    }
}

impl From<ClusterError> for AddServerError {
    fn from(error: ClusterError) -> Self {
        Self::Request(error.into())
    }
}

/// Why an operator override was rejected. Nothing was changed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum OverrideError {
    /// The request itself failed.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The override is not acceptable.
    #[error(transparent)]
    Refused(#[from] InvalidOverride),
}

impl OverrideError {
    /// Like [`RequestError::code`].
    #[must_use]
    pub fn code(&self) -> Option<&'static str> {
        match self {
            Self::Request(error) => error.code(),
            Self::Refused(_) => Some(Reason::InvalidRequest.code()),
        }
    }
}

/// Why a server was not removed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum RemoveServerError {
    /// The request itself failed.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The server is not a member. Nothing was changed.
    #[error("server {id} is not in the configuration")]
    NotMember {
        /// The server to remove.
        id: ServerId,
    },
    /// The remaining voters would not be a working quorum. Nothing was changed, unless the reason is
    /// [`Reason::PartlyDone`]. A retry may succeed when more voters are healthy, and
    /// [`Autopilot::force`](crate::Autopilot::force) overrides the refusal.
    #[error("server {id} was not removed: {reason}")]
    Refused {
        /// The server to remove.
        id: ServerId,
        /// Why it is needed.
        reason: Reason,
    },
}

impl RemoveServerError {
    /// Like [`RequestError::code`].
    #[must_use]
    pub fn code(&self) -> Option<&'static str> {
        match self {
            Self::Request(error) => error.code(),
            Self::NotMember { .. } => Some(Reason::NotMember.code()),
            Self::Refused { reason, .. } => Some(reason.code()),
        }
    }
}

impl From<ClusterError> for RemoveServerError {
    fn from(error: ClusterError) -> Self {
        Self::Request(error.into())
    }
}

/// Why a dry-run plan, which the messages call a proposal, was not applied. Nothing was changed, unless the
/// [`RequestError`] says otherwise.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ApplyError {
    /// The request itself failed.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The configuration has changed since the plan was made. Create and review a new one.
    #[error("the proposal was made for configuration index {proposed}, but the current index is {current}")]
    Stale {
        /// The configuration index of the plan.
        proposed: LogIndex,
        /// The current configuration index.
        current: LogIndex,
    },
    /// The plan was made in another term. Create and review a new one.
    #[error("the proposal was made in term {proposed}, but the current term is {current}")]
    OtherTerm {
        /// The term of the plan.
        proposed: Term,
        /// Autopilot's current term.
        current: Term,
    },
}

impl ApplyError {
    /// Like [`RequestError::code`].
    #[must_use]
    pub fn code(&self) -> Option<&'static str> {
        match self {
            Self::Request(error) => error.code(),
            Self::Stale { .. } | Self::OtherTerm { .. } => Some("overtaken"),
        }
    }
}

impl From<ClusterError> for ApplyError {
    fn from(error: ClusterError) -> Self {
        Self::Request(error.into())
    }
}

/// Why dead server cleanup could not be evaluated. Removals made before the error appear in the events.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum PruneError {
    /// The request itself failed.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl PruneError {
    /// Like [`RequestError::code`].
    #[must_use]
    pub fn code(&self) -> Option<&'static str> {
        match self {
            Self::Request(error) => error.code(),
        }
    }
}

impl From<ClusterError> for PruneError {
    fn from(error: ClusterError) -> Self {
        Self::Request(error.into())
    }
}

fn list(ids: &[ServerId]) -> String {
    ids.iter().map(ServerId::as_str).collect::<Vec<_>>().join(", ")
}
