//! `/v1/snapshot`: saves the cluster's state as an archive, and restores it from one.
//!
//! Both directions stream. An upload is unpacked into an unlinked file in the data directory, and reaches Raft only
//! after it is verified.
//!
//! A restore is refused unless every member supports the snapshot's format.
//!
//! A restore keeps the cluster's own members, stated size, overrides and health history, because those of the backup describe
//! other machines or times. An old `cordon` would demote a healthy server, and an old ledger could appear newer than the
//! current leader's. The leader merges the cluster's records into the backup before it passes the restore to Raft, so all
//! servers install the same state.

use std::fs::File;
use std::io::{self, BufWriter, Cursor, Read, Seek};
use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot_operator::Operator;
use autopilot_operator::http::params::Consistency;
use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes, Source};
use autopilot_operator::internals::unix_ms;
use axum::body::Body;
use axum::http::Method;
use bytes::Bytes;
use http_body_util::BodyExt;
use raft::core::SnapshotMeta;
use raft::transport::SnapshotState;
use raft::{Configuration, EntryId, LogIndex, Raft, RestoreError, Term};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::pack::Packer;
use super::{ArchiveError, Meta, archive, database, unpack};
use crate::cluster::disk_guard::DiskGuard;
use crate::cluster::doubts;
use crate::cluster::formats;
use crate::cluster::peer_client::hops;
use crate::cluster::read::{self, with_freshness, with_source};
use crate::cluster::replica::Replica;
use crate::config::application::Application;
use crate::machine::control::{ControlState, StagedBackup, StateError};
use crate::system::tasks::spawn_blocking;

const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of a restore that was forwarded to the leader.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// How long to wait until the leader can start, and the retry interval.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
pub(crate) struct Backups {
    pub(crate) application: Application,
    pub(crate) replica: Arc<Replica>,
    pub(crate) disk: Arc<DiskGuard>,
    pub(crate) operator: Arc<Operator>,
    /// One permit, held during a restore.
    pub(crate) restoring: Arc<Semaphore>,
}

impl Backups {
    pub(crate) fn endpoints(self) -> Vec<Endpoint> {
        Routes::new(Arc::new(self))
            .route(Method::GET, "/v1/snapshot", Place::LeaderUnlessStale, Permission::Everything, save)
            .route(Method::PUT, "/v1/snapshot", Place::Local, Permission::Everything, restore)
            .body_limit(None)
            .finish()
    }
}

impl Source for Packer<SnapshotState> {
    fn write(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        Self::write(self, out)
    }
}

/// Streams an archive of the current replicated state.
async fn save(backups: Arc<Backups>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let raft = &backups.replica.raft;
    let consistency = call.params.consistency()?;
    let read_source = match consistency {
        Consistency::Stale if read::is_only_fenced(raft) => read::ReadBy::Local,
        _ => read::read(raft, consistency, || Ok(())).await?.1,
    };
    let snapshot_error =
        |error: &dyn std::fmt::Display| ApiError::Unavailable(format!("cannot take a snapshot: {error}"));
    let last = archive::take_snapshot(raft).await?;
    let application = &backups.application;
    // A state machine of serde types has already decoded its snapshot before storing it.
    if application.checks_snapshots && !application.is_typed() {
        let (_, mut state) = raft.open_snapshot(last).await.map_err(|error| snapshot_error(&error))?;
        let store = Arc::clone(&backups.replica.control.store);
        let checked = spawn_blocking(move || store.stage_backup(&mut state, &mut io::sink())).await;
        if let Err(StateError::Read(error) | StateError::Write(error)) =
            checked.map_err(|error| snapshot_error(&error))?
        {
            return Err(ApiError::Failed(format!("the application cannot decode its own snapshot: {error}")));
        }
    }
    let (meta, state) = raft.open_snapshot(last).await.map_err(|error| snapshot_error(&error))?;
    let now = unix_ms();
    let packer = Packer::new(&Meta::new(&meta, application, now), state, now / 1000)
        .map_err(|error| snapshot_error(&error))?;
    let reply = Reply::streamed("application/x-gzip", packer)?.with_header("x-consul-index", last.index);
    Ok(with_source(with_freshness(raft, reply), consistency, read_source))
}

/// Replaces the application's state and the autopilot configuration. Members, operator overrides and the records
/// of removed servers stay.
async fn restore(backups: Arc<Backups>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let Backups { application, replica, disk, operator, restoring } = &*backups;
    let Some(body) = call.take_upload() else {
        return Err(ApiError::BadRequest("the request contains no snapshot".to_owned()));
    };
    match replica.cluster.leader.find_leader().await? {
        // Forward it once, unless it was already forwarded. That consumes the upload, so it cannot be retried.
        Some(leader) if hops(&call) == 0 => {
            return replica.cluster.leader.forward(&leader, &call, body, FORWARD_TIMEOUT).await;
        }
        Some(_) => return Err(ApiError::NoLeader),
        None => {}
    }
    // The permit is held while the staged data is on disk.
    let permit = disk.check().and_then(|()| {
        let busy = |_| ApiError::Busy("another snapshot is being restored; nothing was changed".to_owned());
        Arc::clone(restoring).try_acquire_owned().map_err(busy)
    });
    let server = Arc::clone(replica);
    let mut upload = Upload { body, chunk: Bytes::new(), runtime: Handle::current() };
    let unpacked = spawn_blocking(move || {
        let unpacked = permit.and_then(|permit| Ok((permit, receive(&mut upload, &server)?)));
        if unpacked.is_err() {
            // The error is sent meanwhile. A client that reads only after its upload would otherwise get a broken pipe.
            let Upload { mut body, runtime, .. } = upload;
            let drain = async move { while let Some(Ok(_)) = body.frame().await {} };
            runtime.spawn(async { tokio::time::timeout(UPLOAD_IDLE_TIMEOUT, drain).await });
        }
        unpacked
    });
    let unpacked = unpacked.await.map_err(|error| ApiError::Failed(error.to_string()))?;
    let (_permit, (meta, staged, file)) = unpacked?;
    let is_free = doubts::check_not_waiting(replica).await;
    is_free.map_err(|reason| {
        ApiError::Conflict(format!("nothing was restored: the leader says that {reason}"))
    })?;
    check_members(replica, &staged.control, staged.format).await?;
    let actor = call.actor()?;
    let (file, control) = match &replica.restore_trial {
        Some(trial) => {
            // If that is below the format in force by now, the leader raises it again, which migrates the rows.
            let (file, format) = database::try_restore(replica, trial, file, staged.format).await?;
            let scripts = application.scripts.record(format).into();
            (file, ControlState { format: Some(format), scripts, ..replica.control.state() })
        }
        None => (file, replica.control.state()),
    };
    // The prefix and suffix turn the staged file into a complete snapshot that keeps the cluster's own records.
    let frame = staged.frame(&control).map_err(write_error)?;
    let restored = restore_from_file(&replica.raft, &meta, file, frame).await?;
    replica.budget.backups().inspect(|directory| directory.pin(None));
    let what = if application.is_builtin_kv_store() { "keys" } else { "state" };
    operator.audit("restored", &actor, &format!("{what} and configuration replaced by snapshot {}", meta.id));
    if application.is_durable {
        database::wait_for_quorum(replica, restored.index).await?;
    }
    Ok(Reply::empty())
}

/// Fails unless every member can read a backup with this control state and format.
async fn check_members(replica: &Replica, control: &ControlState, format: u32) -> Result<(), ApiError> {
    let incompatibility = match control.format {
        Some(format) => formats::restore_incompatibility(replica, format).await,
        None => formats::incompatibility(replica, format).await,
    };
    if let Some(hint) = incompatibility.or(formats::script_mismatch(replica, &control.scripts).await) {
        return Err(ApiError::Conflict(format!(
            "nothing was restored: not every server can read this snapshot; {hint}"
        )));
    }
    Ok(())
}

/// Restores the state from a file. Raft refuses that temporarily during a membership change.
async fn restore_from_file(
    raft: &Raft,
    meta: &Meta,
    mut file: File,
    (prefix, suffix): (Vec<u8>, Vec<u8>),
) -> Result<EntryId, ApiError> {
    let started = Instant::now();
    let size = file.stream_position().map_err(write_error)? + (prefix.len() + suffix.len()) as u64;
    let source_meta = SnapshotMeta {
        last: EntryId { term: Term(meta.term), index: LogIndex(meta.index) },
        configuration: Configuration::default(),
        configuration_index: LogIndex::ZERO,
        size,
        annex: Default::default(),
    };
    loop {
        file.rewind().map_err(write_error)?;
        let staged = file.try_clone().map_err(write_error)?;
        let state = Cursor::new(prefix.clone()).chain(staged).chain(Cursor::new(suffix.clone()));
        match raft.restore(source_meta.clone(), state).await {
            Err(RestoreError::NotReady | RestoreError::ChangeInProgress { .. })
                if started.elapsed() < START_TIMEOUT =>
            {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            restored => return restored.map_err(restore_error),
        }
    }
}

fn archive_error(error: ArchiveError) -> ApiError {
    match error {
        ArchiveError::Write(error) => write_error(error),
        error => ApiError::BadRequest(format!("nothing was restored: {error}")),
    }
}

#[expect(clippy::needless_pass_by_value, reason = "passed to map_err")]
fn write_error(error: io::Error) -> ApiError {
    let text = format!("nothing was restored: the leader cannot write the snapshot to its disk: {error}");
    if error.kind() == io::ErrorKind::StorageFull { ApiError::DiskFull(text) } else { ApiError::Failed(text) }
}

fn restore_error(error: RestoreError) -> ApiError {
    match error {
        RestoreError::NotLeader { .. } => ApiError::NoLeader,
        RestoreError::AwaitsChoice => raft::ReadError::AwaitsChoice.into(),
        RestoreError::OutcomeUnknown => ApiError::OutcomeUnknown(error.to_string()),
        RestoreError::Rejected(cause) if cause.kind() == io::ErrorKind::StorageFull => write_error(cause),
        RestoreError::Rejected(_) => ApiError::BadRequest(error.to_string()),
        RestoreError::NotSaved(_) => ApiError::Unavailable(error.to_string()),
        error => ApiError::Unavailable(format!("nothing was restored: {error}")),
    }
}

/// Verifies an archive and stages its snapshot in a file.
fn receive(upload: &mut Upload, replica: &Replica) -> Result<(Meta, StagedBackup, File), ApiError> {
    let Replica { application: Application { name: application, .. }, budget, control, raft, .. } = replica;
    let mut file = BufWriter::new(tempfile::tempfile_in(&budget.data_dir).map_err(write_error)?);
    let make_room = async |bytes| {
        if budget.make_room(bytes).await.is_err() {
            // It frees the log.
            let _ = raft.snapshot().await;
        }
        budget.make_room(bytes).await
    };
    let stage = |meta: &Meta, state: &mut dyn Read| {
        if meta.application() != application {
            return Ok(None);
        }
        // After a failure it stays pinned, for the next attempt.
        budget.backups().inspect(|directory| directory.pin(Some(meta.index)));
        // Raft copies the staged file into a snapshot.
        Handle::current().block_on(make_room(meta.size.saturating_mul(2))).map_err(StateError::Write)?;
        control.store.stage_backup(state, &mut file).map(Some)
    };
    let (meta, staged) = unpack(upload, stage).map_err(archive_error)?;
    let staged = staged.ok_or_else(|| {
        ApiError::BadRequest(format!(
            "nothing was restored: this is a snapshot of the application {:?}, and this cluster runs {application:?}",
            meta.application()
        ))
    })?;
    Ok((meta, staged, file.into_inner().map_err(|error| write_error(error.into_error()))?))
}

struct Upload {
    body: Body,
    /// Received but unread data.
    chunk: Bytes,
    runtime: Handle,
}

impl Read for Upload {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let next = async { tokio::time::timeout(UPLOAD_IDLE_TIMEOUT, self.body.frame()).await };
            match self.runtime.block_on(next)? {
                None => return Ok(0),
                Some(frame) => {
                    self.chunk = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();
                }
            }
        }
        let chunk = self.chunk.split_to(self.chunk.len().min(out.len()));
        out[..chunk.len()].copy_from_slice(&chunk);
        Ok(chunk.len())
    }
}
