//! How far a server is on its way out of its cluster.

use thiserror::Error;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;

/// How far a server is on its way out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It is here to stay.
    #[default]
    Stays,
    /// It asks whether it may go.
    Leaves,
    /// It is in nobody's configuration any more, and the others were told.
    Left,
}

/// The way out of one server.
#[derive(Debug, Default)]
pub(crate) struct Departure {
    pub(super) stage: watch::Sender<Stage>,
    /// One tries at a time; whoever asks meanwhile gets to know what came of it, or tries again.
    pub(super) turn: Mutex<()>,
    /// Somebody lets it go whatever that costs: there is nothing to be waited for any more.
    pub(super) forced: CancellationToken,
}

/// Why a server did not leave. It goes on as the member that it was, and a retry is safe.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum LeaveError {
    /// The others cannot do without it. Nothing was changed, except that another server may have got a vote.
    #[error("the others need it: {reasons}")]
    Needed {
        /// The reasons as one line.
        reasons: String,
        /// What the leader answered, as JSON.
        answer: String,
    },
    /// Nobody could tell whether the others can do without it.
    #[error("nobody can tell whether the others can do without it: {why}")]
    Unknown {
        /// Why not.
        why: String,
    },
    /// The same for want of a leader.
    #[error("nobody leads the cluster{why}")]
    NoLeader {
        /// What is lacking, after a colon, or nothing.
        why: String,
    },
    /// It was told to stop before it had left. The others were told that it left, and take it out once they can do without it.
    #[error("it was told to stop before that")]
    Stopped,
}

impl Departure {
    pub(crate) fn stage(&self) -> Stage {
        *self.stage.borrow()
    }

    /// Resolves once it has left. Cancel safe.
    pub(crate) async fn left(&self) {
        // The sender lives as long as this.
        let _ = self.stage.subscribe().wait_for(|stage| *stage == Stage::Left).await;
    }
}
