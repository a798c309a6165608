//! Tracks a server's progress in leaving its cluster.

use raft::{ServerId, Term};
use thiserror::Error;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    #[default]
    Staying,
    /// The server is asking to leave.
    Leaving,
    /// The server is out of the configuration, and its peers were notified.
    Left,
}

#[derive(Debug, Default)]
pub(crate) struct Departure {
    pub(super) stage: watch::Sender<Stage>,
    /// Serializes attempts. A concurrent caller gets the outcome, or retries.
    pub(super) attempt_lock: Mutex<()>,
    /// Cancelled by a forced leave, which ends all waiting.
    pub(super) forced: CancellationToken,
    /// The leader holds it during each attempt at another server's removal, so that the last two of a build do not both go.
    pub(super) comparison: Mutex<Option<Comparison>>,
}

/// Compares the replicas for a server that wants to leave, in one term of this leader.
#[derive(Debug)]
pub(super) struct Comparison {
    pub(super) id: ServerId,
    pub(super) term: Term,
    pub(super) task: AbortOnDropHandle<Result<(), String>>,
}

/// Why a server did not leave. It remains a member, and a retry is safe.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum LeaveError {
    /// The cluster needs this server. Nothing was changed, except that another server may have been promoted.
    #[error("the cluster needs it: {reasons}")]
    Needed {
        /// The reasons as one line.
        reasons: String,
        /// The leader's JSON response.
        response: String,
    },
    /// It is unknown whether the cluster needs this server.
    #[error("cannot determine whether it is safe to leave: {why}")]
    Unknown { why: String },
    /// It is unknown whether the cluster needs this server, because there is no leader to ask.
    #[error("the cluster has no leader{why}")]
    NoLeader {
        /// The cause after a colon, or empty.
        why: String,
    },
    /// The server was stopped before it could leave. Its peers were notified that it left, and remove it once that is
    /// safe.
    #[error("it was stopped first")]
    Stopped,
}

impl Departure {
    pub(crate) fn stage(&self) -> Stage {
        *self.stage.borrow()
    }

    /// Resolves once the server has left. Cancel safe.
    pub(crate) async fn left(&self) {
        // The sender lives as long as `self`.
        let _ = self.stage.subscribe().wait_for(|stage| *stage == Stage::Left).await;
    }
}
