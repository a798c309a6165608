//! A restore that the application has asked for, until it has replaced the state or failed.

use std::io;

use raft_types::{EntryId, Time};
use tokio::sync::oneshot;

use crate::core::{RequestId, SnapshotMeta};
use crate::driver::staged_restore::{Decision, Staged};
use crate::error::{RestoreError, SnapshotError};

pub(in crate::driver) struct PendingRestore {
    /// The request that waits for the restore to finish.
    pub(in crate::driver) request: RequestId,
    pub(in crate::driver) last: EntryId,
    pub(in crate::driver) decision: Decision,
    pub(in crate::driver) stage: Stage,
}

/// What a restore waits for, in order.
pub(in crate::driver) enum Stage {
    /// The log to be applied. Holds the metadata to store, the size of the state, and the state.
    Applying(SnapshotMeta, u64, Box<dyn io::Read + Send>),
    /// The job that writes the backup, or later the one that loads it.
    Job,
    /// The snapshot of the present state.
    Saving(Staged, oneshot::Receiver<Result<SnapshotMeta, SnapshotError>>),
    /// This time, so that the callers of confirmed reads can finish. Further reads are held back.
    Draining(Staged, Time),
}

/// What the state machine holds. It outlasts a cancelled restore.
#[derive(Default)]
pub(in crate::driver) enum Contents {
    #[default]
    Replicated,
    /// A backup, or a part of it.
    Loading,
    /// The backup that has become the snapshot with this id.
    Loaded(EntryId),
    /// The rest of a failed load. The caller gets its error once a snapshot has replaced that.
    Destroyed(Option<FailedRestore>),
}

pub(in crate::driver) struct FailedRestore {
    pub(in crate::driver) request: RequestId,
    pub(in crate::driver) last: EntryId,
    pub(in crate::driver) error: RestoreError,
}
