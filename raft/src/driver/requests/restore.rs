//! Requests to restore an external snapshot.

use std::io::Read;

use raft_types::EntryId;
use tokio::sync::oneshot;

use crate::core::SnapshotMeta;
use crate::error::RestoreError;

pub(in crate::driver) type RestoreReply = oneshot::Sender<Result<EntryId, RestoreError>>;

pub(in crate::driver) struct ExternalSnapshot {
    /// Its metadata in the cluster that it came from.
    pub(in crate::driver) meta: SnapshotMeta,
    pub(in crate::driver) state: Box<dyn Read + Send>,
    pub(in crate::driver) reply: RestoreReply,
}
