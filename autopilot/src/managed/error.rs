//! The error of the requests of a `ManagedRaft`.

use raft::CallError;
use thiserror::Error;

use crate::model::Reason;

/// Why a request of a [`ManagedRaft`](crate::ManagedRaft) failed. Every such request is safe to repeat.
/// *Requires feature `raft`.*
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ManagedError {
    /// No leader has taken the request in time. Nothing was changed.
    #[error("no leader accepted the request, so nothing was changed: {cause}")]
    NoLeader {
        /// Why the last attempt failed.
        cause: String,
    },
    /// Every address was invalid, or led to a server that rejects this one, as for its cluster id or its certificate. Nothing
    /// was changed, and a retry fails until that is corrected.
    #[error("no server accepts this one, so nothing was changed: {reason}")]
    Rejected {
        /// Each address, with its error.
        reason: String,
    },
    /// The transport or the leader takes no such request. Nothing was changed.
    #[error("{reason}; nothing was changed")]
    Unsupported {
        /// Who lacks what.
        reason: String,
    },
    /// This server was shut down, or its storage failed. Nothing was changed.
    #[error("the server has stopped")]
    Stopped,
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
            _ => None,
        }
    }
}

impl From<CallError> for ManagedError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::OutcomeUnknown { cause } => Self::OutcomeUnknown { cause },
            CallError::Unavailable { cause } => Self::NoLeader { cause },
            CallError::Rejected { reason } => Self::Rejected { reason },
            CallError::Unsupported { reason } => Self::Unsupported { reason },
            CallError::Stopped => Self::Stopped,
            error => {
                Self::Refused { code: Reason::InvalidRequest.code().to_owned(), message: error.to_string() }
            }
        }
    }
}
