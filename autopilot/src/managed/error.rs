//! The error of the requests of a `ManagedRaft`.

use raft::CallError;
use thiserror::Error;

/// Why a request of a [`ManagedRaft`](crate::ManagedRaft) failed. Every such request is safe to repeat.
/// *Requires feature `raft`.*
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ManagedError {
    /// No leader has taken the request. Nothing was changed.
    #[error(transparent)]
    NoLeader(CallError),
    /// The leader has refused the request. A retry fails again until the cause is corrected.
    #[error("{message}")]
    Refused {
        /// The [reason code](crate::Reason::code).
        code: String,
        /// The cause, and what to do.
        message: String,
    },
    /// The request is not safe yet, and this server keeps running. A later retry may succeed. Leadership or votes may have
    /// moved in preparation.
    #[error("not safe yet: {message}")]
    Waiting {
        /// The [reason code](crate::Reason::code) of the first obstacle.
        code: String,
        /// Every obstacle.
        message: String,
    },
    /// The request **may** have taken effect, or still may.
    #[error("the outcome is unknown, and a retry is safe: {cause}")]
    OutcomeUnknown {
        /// What happened instead of a response.
        cause: String,
    },
}

impl ManagedError {
    /// Returns the [reason code](crate::Reason::code) of a refusal, or `None` if the request failed instead.
    #[must_use]
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Refused { code, .. } | Self::Waiting { code, .. } => Some(code),
            Self::NoLeader(_) | Self::OutcomeUnknown { .. } => None,
        }
    }
}

impl From<CallError> for ManagedError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::OutcomeUnknown { cause } => Self::OutcomeUnknown { cause },
            error => Self::NoLeader(error),
        }
    }
}
