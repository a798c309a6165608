//! The repairs in progress: replacing a diverged state, rewriting the log files, and recovering from quorum loss.

use raft_types::{ClusterId, EntryId, LogIndex, Time};
use tokio::sync::oneshot;

use crate::driver::requests::repair::{Recovery, RepairReply};
use crate::error::RepairError;
use crate::fence::Record;

/// The server cannot compact its log to a checkpoint.
pub(in crate::driver) const NO_CHECKPOINTS: RepairError =
    RepairError::Refused("this server compacts its log with snapshots");
pub(in crate::driver) const STALE_SNAPSHOT: RepairError =
    RepairError::Refused("the snapshot is not newer than this server's state");

/// A rewrite of the log. It waits until all writes are submitted, and a restart needs no entry that is only on disk.
#[derive(Default)]
pub(in crate::driver) struct Rewrite {
    /// The reply stays here, because a job that is sent while the disk thread exits is neither run nor dropped.
    pub(in crate::driver) reply: Option<RepairReply>,
    /// The damage, if a read has found any.
    pub(in crate::driver) damage: Option<String>,
    pub(in crate::driver) is_submitted: bool,
}

#[derive(Default)]
pub(in crate::driver) struct Repair {
    /// Whether the application has quarantined the server.
    pub(in crate::driver) has_diverged: bool,
    /// See [`Blocked`](crate::repair::Blocked).
    pub(in crate::driver) is_blocked: bool,
    /// The successor and the conflict that were last logged.
    pub(in crate::driver) logged: (Option<ClusterId>, Option<LogIndex>),
    pub(in crate::driver) logged_rivals: usize,
    /// The record that was last passed to the store, and when to pass it again.
    pub(in crate::driver) stored_fence: (Record, Option<Time>),
    /// The calls of this event loop iteration that may have changed a fence.
    pub(in crate::driver) fence_replies: Vec<RepairReply>,
    /// Pauses the state machine: no entries are applied while the receiver of this channel exists.
    pub(in crate::driver) pause: Option<oneshot::Sender<()>>,
    /// The last entry of the snapshot that is replacing a diverged state, and its request.
    pub(in crate::driver) restoring: Option<(EntryId, RepairReply)>,
    pub(in crate::driver) rewrite: Option<Rewrite>,
    /// A recovery from quorum loss, which runs at the end of this event loop iteration.
    pub(in crate::driver) recovery: Option<Box<(Recovery, RepairReply)>>,
    /// Stays set if a stop interrupts the recovery. The core may then no longer match the stores.
    pub(in crate::driver) is_recovering: bool,
}

impl Repair {
    pub(in crate::driver) const fn is_quarantined(&self) -> bool {
        self.has_diverged || self.is_blocked
    }

    /// Whether the state machine may apply entries and take snapshots.
    pub(in crate::driver) fn may_apply(&self) -> bool {
        !self.is_blocked && !self.is_paused()
    }

    pub(in crate::driver) fn is_paused(&self) -> bool {
        self.pause.as_ref().is_some_and(|pause| !pause.is_closed())
    }

    /// Completes the pending repair, now that the state machine has restored the snapshot that ends at `last`.
    pub(in crate::driver) fn restored(&mut self, last: EntryId) {
        match self.restoring.take_if(|(expected, _)| expected.index <= last.index) {
            Some((expected, reply)) if expected == last => drop(reply.send(Ok(()))),
            Some((_, reply)) => drop(reply.send(Err(STALE_SNAPSHOT))),
            None => {}
        }
    }

    pub(in crate::driver) const fn is_rewrite_waiting(&self) -> bool {
        matches!(self.rewrite, Some(Rewrite { is_submitted: false, .. }))
    }

    pub(in crate::driver) const fn is_rewriting(&self) -> bool {
        self.rewrite.is_some()
    }
}
