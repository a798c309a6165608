//! The repairs in progress: replacing a diverged state, rewriting the log files, and recovering from quorum loss.

use raft_types::{ClusterId, EntryId, LogIndex, Time};
use tokio::sync::oneshot;

use crate::driver::requests::repair::{Recovery, RepairReply};
use crate::error::RepairError;
use crate::fence::Record;
use crate::storage::StorageError;

/// The server cannot compact its log to a checkpoint.
pub(in crate::driver) const NO_CHECKPOINTS: RepairError =
    RepairError::Refused("this server compacts its log with snapshots");
pub(in crate::driver) const STALE_SNAPSHOT: RepairError =
    RepairError::Refused("the snapshot is not newer than this server's state");

#[derive(Default)]
pub(in crate::driver) struct Repair {
    pub(in crate::driver) is_quarantined: bool,
    /// The successor and the conflict that were last logged.
    pub(in crate::driver) logged: (Option<ClusterId>, Option<LogIndex>),
    /// The record that was last passed to the store, and when to pass it again.
    pub(in crate::driver) stored_fence: (Record, Option<Time>),
    /// The calls of this event loop iteration that may have changed a fence.
    pub(in crate::driver) fence_replies: Vec<RepairReply>,
    /// Pauses the state machine: no entries are applied while the receiver of this channel exists.
    pub(in crate::driver) pause: Option<oneshot::Sender<()>>,
    /// The last entry of the snapshot that is replacing a diverged state, and its request.
    pub(in crate::driver) restoring: Option<(EntryId, RepairReply)>,
    /// The request for a log rewrite. It waits until all writes are submitted, and until a snapshot covers the entries
    /// that are only on disk.
    pub(in crate::driver) rewrite: Option<RepairReply>,
    /// The request for a log rewrite that the disk has been given. The reply stays here, because a job that is sent while
    /// the disk thread exits is neither run nor dropped.
    pub(in crate::driver) submitted_rewrite: Option<RepairReply>,
    /// A recovery from quorum loss, which runs at the end of this event loop iteration.
    pub(in crate::driver) recovery: Option<Box<(Recovery, RepairReply)>>,
    /// Stays set if a stop interrupts the recovery. The core may then no longer match the stores.
    pub(in crate::driver) is_recovering: bool,
}

impl Repair {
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
        self.rewrite.is_some()
    }

    pub(in crate::driver) const fn is_rewriting(&self) -> bool {
        self.rewrite.is_some() || self.submitted_rewrite.is_some()
    }

    pub(in crate::driver) fn log_rewritten(&mut self, result: Result<(), StorageError>) {
        if let Some(reply) = self.submitted_rewrite.take() {
            let _ = reply.send(result.map_err(RepairError::from));
        }
    }
}
