//! Errors of the HTTP API, each with its status and text.

use std::fmt;

use autopilot::{ClusterError, RequestError};
use axum::http::StatusCode;

#[cfg(feature = "raft")]
use raft::{ProposeError, ReadError};

/// The documented phrase in every response whose outcome is unknown.
pub const MAY_HAVE_BEEN_MADE: &str = "may have been made";

/// What became of the command or change of a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CommandOutcome {
    /// It was applied once, and only its response is missing. Do not repeat it.
    Applied,
    /// It was not applied, and will not be.
    NotApplied,
    /// It may have been applied, or may still be. Read before repeating it.
    Unknown,
}

/// Why a request failed. [`ApiError::outcome`] says whether it changed anything.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ApiError {
    /// The request is invalid (400).
    BadRequest(String),
    /// The token or the origin is not permitted (403).
    Forbidden(String),
    /// The resource does not exist (404).
    NotFound(String),
    /// The request conflicts with the current state (409); a retry fails again.
    Conflict(String),
    /// The body or command is too large (413).
    TooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// The body did not arrive in time (408).
    Timeout,
    /// This client asks for too much (429); retry after a pause.
    Busy(String),
    /// A quorum of the voters is out of disk space (507).
    DiskFull(String),
    /// This server lacks the feature (501).
    NotImplemented(&'static str),
    /// No leader is known (500); a retry is safe.
    NoLeader,
    /// The leader is temporarily unable to serve it (500); a retry is safe.
    Unavailable(String),
    /// The request was refused for another reason (500). Nothing was changed, and a retry fails again.
    Refused(String),
    /// The request failed for another reason (500), and may have changed something.
    Failed(String),
    /// The command was applied once, and only its response is missing (500). Do not repeat it.
    Applied(String),
    /// The change may or may not have been made (500); read before a retry.
    OutcomeUnknown(String),
}

impl ApiError {
    /// Returns whether the command was applied.
    #[must_use]
    pub const fn outcome(&self) -> CommandOutcome {
        match self {
            Self::Applied(_) => CommandOutcome::Applied,
            Self::Failed(_) | Self::OutcomeUnknown(_) => CommandOutcome::Unknown,
            _ => CommandOutcome::NotApplied,
        }
    }

    /// Returns whether nothing was changed and another attempt may succeed.
    #[must_use]
    pub const fn may_be_retried(&self) -> bool {
        matches!(self, Self::NoLeader | Self::Unavailable(_))
    }

    /// Returns the HTTP status.
    #[must_use]
    pub const fn status(&self) -> StatusCode {
        match self {
            Self::BadRequest(_) => StatusCode::BAD_REQUEST,
            Self::Forbidden(_) => StatusCode::FORBIDDEN,
            Self::NotFound(_) => StatusCode::NOT_FOUND,
            Self::Conflict(_) => StatusCode::CONFLICT,
            Self::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Timeout => StatusCode::REQUEST_TIMEOUT,
            Self::Busy(_) => StatusCode::TOO_MANY_REQUESTS,
            Self::DiskFull(_) => StatusCode::INSUFFICIENT_STORAGE,
            Self::NotImplemented(_) => StatusCode::NOT_IMPLEMENTED,
            Self::NoLeader
            | Self::Unavailable(_)
            | Self::Refused(_)
            | Self::Failed(_)
            | Self::Applied(_)
            | Self::OutcomeUnknown(_) => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OutcomeUnknown(text) if !text.contains(MAY_HAVE_BEEN_MADE) => {
                write!(f, "{text}; the change {MAY_HAVE_BEEN_MADE}: read before trying again")
            }
            Self::BadRequest(text)
            | Self::Forbidden(text)
            | Self::NotFound(text)
            | Self::Conflict(text)
            | Self::Busy(text)
            | Self::DiskFull(text)
            | Self::Unavailable(text)
            | Self::Refused(text)
            | Self::Failed(text)
            | Self::OutcomeUnknown(text) => f.write_str(text),
            Self::Applied(problem) => write!(f, "the command was applied once, but {problem}"),
            Self::TooLarge { limit } => {
                write!(f, "Request body too large, max size: {limit} bytes; send less")
            }
            Self::NotImplemented(text) => f.write_str(text),
            Self::Timeout => f.write_str("the request body did not arrive in time; nothing was changed"),
            Self::NoLeader => f.write_str("No cluster leader"),
        }
    }
}

impl std::error::Error for ApiError {}

#[cfg(feature = "raft")]
impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } => Self::NoLeader,
            ProposeError::Overloaded => Self::Unavailable(error.to_string()),
            ProposeError::AwaitsChoice => ReadError::AwaitsChoice.into(),
            _ if error.may_be_applied() => Self::OutcomeUnknown(error.to_string()),
            _ => Self::Refused(error.to_string()),
        }
    }
}

#[cfg(feature = "raft")]
impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NotLeader { .. } => Self::NoLeader,
            ReadError::AwaitsChoice => Self::Unavailable(format!(
                "{error}; nothing was changed: run `autopilot operator raft keep` against the side that should continue"
            )),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::NotRunning | RequestError::Cluster(ClusterError::NotLeader { .. }) => {
                Self::NoLeader
            }
            // Each guarantees that nothing was changed.
            RequestError::Overloaded
            | RequestError::LedgerUnread { .. }
            | RequestError::Cluster(
                ClusterError::NotReady
                | ClusterError::Unavailable { .. }
                | ClusterError::ChangeInProgress { .. }
                | ClusterError::ConfigurationMoved { .. },
            ) => Self::Unavailable(error.to_string()),
            RequestError::Cluster(ClusterError::Unsupported { .. }) => Self::Conflict(error.to_string()),
            _ if matches!(error.code(), Some("cordoned" | "drained" | "maintenance" | "leaving")) => {
                Self::Conflict(format!("{error}; retry after that override is lifted or expires"))
            }
            RequestError::Cluster(ClusterError::Invalid(_)) => {
                Self::Refused(format!("{error} [invalid-request]"))
            }
            RequestError::Stopped
            | RequestError::NotStored { .. }
            | RequestError::Cluster(ClusterError::OutcomeUnknown { .. }) => {
                Self::OutcomeUnknown(error.to_string())
            }
            _ if error.code().is_some() => Self::Refused(error.to_string()),
            _ => Self::Failed(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_query_timeout_is_retryable() {
        let error =
            RequestError::Cluster(ClusterError::Unavailable { reason: "timed out after 1s".to_owned() });
        assert!(ApiError::from(error).may_be_retried());
    }
}
