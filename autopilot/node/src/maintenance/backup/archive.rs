//! Writes this server's current state to an archive file.

use std::io::{self, Write};
use std::path::Path;

use autopilot_operator::http::ApiError;
use autopilot_operator::internals::unix_ms;
use raft::core::SnapshotMeta;
use raft::internals::Pacer;
use raft::transport::SnapshotState;
use raft::{EntryId, Raft, SnapshotError};
use tokio_util::sync::CancellationToken;

use super::meta::Meta;
use super::pack::Packer;
use crate::config::application::Application;
use crate::system::files;

fn snapshot_error(error: &dyn std::fmt::Display) -> ApiError {
    ApiError::Unavailable(format!("cannot take a snapshot: {error}"))
}

pub(crate) fn newest_snapshot(raft: &Raft) -> EntryId {
    let metrics = raft.current_metrics();
    EntryId { term: metrics.snapshot_term, index: metrics.snapshot_index }
}

/// Returns the last entry of a stored snapshot that includes everything applied so far.
pub(crate) async fn take_snapshot(raft: &Raft) -> Result<EntryId, ApiError> {
    match raft.snapshot().await {
        Ok(meta) => Ok(meta.last),
        Err(SnapshotError::NothingNew) => Ok(newest_snapshot(raft)),
        Err(error) => Err(snapshot_error(&error)),
    }
}

pub(crate) async fn open_current(raft: &Raft) -> Result<(SnapshotMeta, SnapshotState), ApiError> {
    raft.open_snapshot(take_snapshot(raft).await?).await.map_err(|error| snapshot_error(&error))
}

/// Writes and syncs an archive, and returns its size. A failure leaves no file. Blocks.
pub(crate) fn write(
    path: &Path,
    (meta, state): (SnapshotMeta, SnapshotState),
    application: &Application,
    cancelled: &CancellationToken,
) -> io::Result<u64> {
    write_with(path, &Meta::new(&meta, application, unix_ms()), state, cancelled)
}

pub(super) fn write_with(
    path: &Path,
    meta: &Meta,
    state: SnapshotState,
    cancelled: &CancellationToken,
) -> io::Result<u64> {
    let write = || {
        let mut packer = Packer::new(meta, state, unix_ms() / 1000)?;
        let mut file = files::create(path)?;
        let (mut buffer, mut pacer) = (Vec::new(), Pacer::default());
        let mut has_more = true;
        while has_more {
            if cancelled.is_cancelled() {
                return Err(io::Error::other("it was cancelled"));
            }
            has_more = packer.write(&mut buffer)?;
            file.write_all(&buffer)?;
            pacer.wrote(buffer.len(), || file.sync_data())?;
            buffer.clear();
        }
        file.sync_data()?;
        Ok(file.metadata()?.len())
    };
    write().inspect_err(|_| drop(std::fs::remove_file(path)))
}
