//! Errors returned by the engine.

use raft_types::{ConfigurationError, LogIndex, ServerId};
use thiserror::Error;

/// A failed request to the Raft engine.
/// *For authors of engines.*
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClusterError {
    /// This server is not the leader. Not applied; retry on the leader.
    #[error("not the leader{}", .leader.as_ref().map_or_else(String::new, |id| format!("; the leader is {id}")))]
    NotLeader {
        /// The leader, as far as the engine knows.
        leader: Option<ServerId>,
    },
    /// The leader cannot change membership yet or is transferring leadership. Not applied; retry shortly.
    #[error("the leader is not ready")]
    NotReady,
    /// An earlier change is not committed. Not applied; retry later.
    #[error("the configuration change at index {index} is not committed yet")]
    ChangeInProgress {
        /// The log index of that change.
        index: LogIndex,
    },
    /// The configuration is not the expected one. Not applied; read it and decide again.
    #[error("the configuration has changed; it now stands at index {index}")]
    ConfigurationMoved {
        /// The log index of the current configuration.
        index: LogIndex,
    },
    /// The resulting configuration would be invalid. Not applied; a retry fails again.
    #[error(transparent)]
    Invalid(#[from] ConfigurationError),
    /// The engine does not support the operation. Not applied; a retry fails again.
    #[error("the engine cannot {what}")]
    Unsupported {
        /// The unsupported operation.
        what: &'static str,
    },
    /// The engine rejected the request. Not applied; whether a retry helps depends on the engine.
    #[error("{reason}")]
    Refused {
        /// The engine's message.
        reason: String,
    },
    /// The engine is shut down or unreachable. Not applied; a retry is safe.
    #[error("the engine cannot be reached: {reason}")]
    Unavailable {
        /// The cause.
        reason: String,
    },
    /// The change **may** have been applied, or may still be. Read the configuration before retrying.
    #[error("the outcome is not known: {reason}")]
    OutcomeUnknown {
        /// The cause, for example a timeout.
        reason: String,
    },
}

impl ClusterError {
    /// Returns whether the change may have been applied, or may still be, despite the error.
    #[must_use]
    pub const fn may_have_changed(&self) -> bool {
        matches!(self, Self::OutcomeUnknown { .. })
    }
}
