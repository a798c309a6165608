//! Requests to repair or recover a running server.

use std::io::Read;

use raft_types::{Configuration, EntryId};
use tokio::sync::oneshot;

use crate::core::{RaftCore, SnapshotMeta};
use crate::error::RepairError;

pub(in crate::driver) type RepairReply = oneshot::Sender<Result<(), RepairError>>;

pub(in crate::driver) struct RepairCommand {
    pub(in crate::driver) action: Action,
    pub(in crate::driver) reply: RepairReply,
}

pub(in crate::driver) enum Action {
    Quarantine(bool),
    /// Reads or changes the fences.
    Fence(Box<dyn FnOnce(&mut RaftCore) + Send>),
    /// Stops applying entries until this channel's receiver is dropped.
    Pause(oneshot::Sender<()>),
    /// Replaces the state with another server's snapshot.
    Replace {
        last: EntryId,
        state: Box<dyn Read + Send>,
    },
    /// Treats the newest snapshot as damaged, so that it is taken again.
    InvalidateSnapshot,
    /// Compacts the log up to the applied index of a state machine that keeps its state on disk.
    Checkpoint,
    /// Writes the log to new files from memory.
    RewriteLog,
    /// Recovers from quorum loss.
    Recover(Recovery),
}

pub(in crate::driver) struct Recovery {
    /// The id of this server's last log entry, as the caller last saw it.
    pub(in crate::driver) expected: EntryId,
    pub(in crate::driver) source: Source,
}

/// The data that a recovery continues from.
pub(in crate::driver) enum Source {
    /// This server's own log, with this new configuration forced on it.
    OwnLog(Configuration),
    /// A snapshot from another survivor, which has already recovered.
    Snapshot { meta: SnapshotMeta, state: Box<dyn Read + Send>, is_initial_voter: bool },
    /// A snapshot from the other side of a fence or a conflict.
    OtherSide { meta: SnapshotMeta, state: Box<dyn Read + Send> },
}
