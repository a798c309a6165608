//! `/v1/snapshot`: the state of the cluster as an archive, and an archive as the state of the cluster.
//!
//! Both pass through a piece at a time. What comes is unpacked into a nameless file beside this server's data, and only once it
//! has proven whole does Raft hear of it.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use bytes::Bytes;
use http_body_util::BodyExt;
use raft::core::SnapshotMeta;
use raft::transport::SnapshotState;
use raft::{Configuration, EntryId, LogIndex, RestoreError, SnapshotError, Term};
use tokio::runtime::Handle;

use super::call::{Call, DRAIN_BYTES_MAX, Reply};
use super::error::ApiError;
use super::forward;
use super::pieces::Source;
use super::read::{self, with_freshness, with_source};
use super::space::take_more_data;
use crate::app::App;
use crate::archive::Meta;
use crate::archive::pack::Packer;
use crate::archive::unpack::{ArchiveError, unpack};
use crate::clock::unix_ms;
use crate::kv::archived::{Adopted, adopt};
use crate::membership::earlier_version;

/// How long a client may send nothing in the middle of an archive.
const SILENT_MAX: Duration = Duration::from_secs(30);
/// How long the leader may take for a restore that this server handed on.
const HANDED_ON_MAX: Duration = Duration::from_secs(6 * 3600);
/// How long to wait until the leader can begin, and between two attempts.
const BEGIN_WITHIN: Duration = Duration::from_secs(10);
const BEGIN_PAUSE: Duration = Duration::from_millis(100);
/// Where an archive is unpacked; never seen unless the process dies just then.
const UNPACKED_FILE: &str = "restore.tmp";

impl Source for Packer<SnapshotState> {
    fn write(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        Self::write(self, out)
    }
}

/// Gives everything that is replicated, as it is now.
pub(super) async fn save(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let wanted = call.params.consistency()?;
    let ((), by) = read::read(&app.raft, wanted, || Ok(())).await?;
    let failed = |error: &dyn std::fmt::Display| ApiError::NotNow(format!("cannot take a snapshot: {error}"));
    let last = match app.raft.snapshot().await {
        Ok(meta) => meta.last,
        Err(SnapshotError::NothingNew) => {
            let metrics = app.raft.metrics();
            let metrics = metrics.borrow();
            EntryId { term: metrics.snapshot_term, index: metrics.snapshot_index }
        }
        Err(error) => return Err(failed(&error)),
    };
    let (meta, state) = app.raft.open_snapshot(last).await.map_err(|error| failed(&error))?;
    let now = unix_ms();
    let packer = Packer::new(&Meta::new(&meta, now), state, now / 1000).map_err(|error| failed(&error))?;
    let reply = Reply::in_pieces("application/x-gzip", packer)?.with_header("x-consul-index", last.index);
    Ok(with_source(with_freshness(&app, reply), wanted, by))
}

/// Replaces the keys and the autopilot configuration of the cluster. Members, orders and tombstones stay.
pub(super) async fn restore(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let Some(body) = call.upload.lock().take() else {
        return Err(ApiError::Bad("there is no snapshot in the request".to_owned()));
    };
    match forward::find_leader(&app).await? {
        // What was sent is gone, so there is one attempt.
        Some(leader) if call.hops == 0 => {
            return forward::hand_on(&app, &leader, &call, body, HANDED_ON_MAX).await;
        }
        Some(_) => return Err(ApiError::NoLeader),
        None => {}
    }
    // It counts as busy for as long as something of it is on the disk.
    let only = take_more_data(&app).and_then(|()| {
        let busy = |_| ApiError::Busy("another snapshot is being restored; nothing was changed".to_owned());
        Arc::clone(&app.restoring).try_acquire_owned().map_err(busy)
    });
    let path = app.config.data_dir.join(UNPACKED_FILE);
    let mut upload = Upload { body, piece: Bytes::new(), runtime: Handle::current() };
    let unpacked = tokio::task::spawn_blocking(move || {
        let unpacked = only.and_then(|only| Ok((only, receive(&mut upload, &path).map_err(refused)?)));
        if unpacked.is_err() {
            // Else the client gets to read of a broken pipe, and not why.
            let _ = io::copy(&mut upload.take(DRAIN_BYTES_MAX as u64), &mut io::sink());
        }
        unpacked
    });
    let unpacked = unpacked.await.map_err(|error| ApiError::Failed(error.to_string()))?;
    let (_only, (meta, adopted)) = unpacked?;
    if adopted.has_policy()
        && let Some(obstacle) = earlier_version::in_the_way(&app)
    {
        return Err(ApiError::Stale(format!("there is a policy in the snapshot: {obstacle}")));
    }

    let store = app.store.clone();
    let file = tokio::task::spawn_blocking(move || Ok(adopted.finish(&store)?.into_inner()?)).await;
    let file = file.map_err(|error| ApiError::Failed(error.to_string()))?.map_err(not_written)?;
    let by = super::operator::target::actor(&call)?;
    let restored = begin(&app, &meta, file).await?;
    let text = format!("keys and configuration replaced by snapshot {}", meta.id);
    app.events.note_change(&app.raft, "restored", &by, &text);
    tracing::warn!(snapshot = %meta.id, index = %restored.index, "restored a snapshot: its keys and configuration replace those of the cluster");
    Ok(Reply::empty())
}

/// Has Raft restore the state in a file. That is refused while members change, which passes.
async fn begin(app: &App, meta: &Meta, mut file: File) -> Result<EntryId, ApiError> {
    let since = Instant::now();
    let size = file.stream_position().map_err(not_written)?;
    let of_origin = SnapshotMeta {
        last: EntryId { term: Term(meta.term), index: LogIndex(meta.index) },
        configuration: Configuration::default(),
        configuration_index: LogIndex::ZERO,
        size,
    };
    loop {
        file.rewind().map_err(not_written)?;
        let state = file.try_clone().map_err(not_written)?;
        match app.raft.restore(of_origin.clone(), state).await {
            Err(RestoreError::NotReady | RestoreError::ChangeInProgress { .. })
                if since.elapsed() < BEGIN_WITHIN =>
            {
                tokio::time::sleep(BEGIN_PAUSE).await;
            }
            restored => return restored.map_err(not_restored),
        }
    }
}

fn refused(error: ArchiveError) -> ApiError {
    match error {
        ArchiveError::Write(error) => not_written(error),
        error => ApiError::Bad(format!("nothing was restored: {error}")),
    }
}

#[expect(clippy::needless_pass_by_value, reason = "as map_err gives it")]
fn not_written(error: io::Error) -> ApiError {
    let text = format!("nothing was restored: the leader cannot write the snapshot to its disk: {error}");
    if error.kind() == io::ErrorKind::StorageFull { ApiError::Full(text) } else { ApiError::Failed(text) }
}

fn not_restored(error: RestoreError) -> ApiError {
    match error {
        RestoreError::NotLeader { .. } => ApiError::NoLeader,
        RestoreError::OutcomeUnknown => ApiError::Unknown(error.to_string()),
        error => ApiError::NotNow(format!("nothing was restored: {error}")),
    }
}

type Unpacked = (Meta, Adopted<BufWriter<File>>);

fn receive(upload: &mut Upload, path: &Path) -> Result<Unpacked, ArchiveError> {
    let file = nameless(path).map_err(ArchiveError::Write)?;
    unpack(upload, |_, state| adopt(state, BufWriter::new(file)))
}

/// A file that is gone with the last who has it open, whatever happens to this process.
fn nameless(path: &Path) -> io::Result<File> {
    let file = File::options().read(true).write(true).create(true).truncate(true).open(path)?;
    std::fs::remove_file(path)?;
    Ok(file)
}

/// A body, read from blocking code.
struct Upload {
    body: Body,
    /// What has come and is not read yet.
    piece: Bytes,
    runtime: Handle,
}

impl Read for Upload {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            let next = async { tokio::time::timeout(SILENT_MAX, self.body.frame()).await };
            match self.runtime.block_on(next)? {
                None => return Ok(0),
                Some(frame) => {
                    self.piece = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();
                }
            }
        }
        let piece = self.piece.split_to(self.piece.len().min(out.len()));
        out[..piece.len()].copy_from_slice(&piece);
        Ok(piece.len())
    }
}
