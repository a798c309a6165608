//! Repairs data that is found damaged at startup, with a snapshot from the cluster.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft::core::SnapshotMeta;
use raft::repair::{Failure, PATIENCE_MAX, Rejoin, Sources};
use raft::storage::{DataDirectory, LogOptions, LogStore, SnapshotStore, StorageError};
use raft::{ServerId, StartError};
use tokio::time::Instant;

use super::download::{Download, StateReader};
use super::identity::IdentityCopy;
use super::record;
use super::transfer::SnapshotKind;
use crate::config::AgentConfig;
use crate::discovery::Discovery;
use crate::disk::budget::Budget;
use crate::disk::evidence;
use crate::files;
use crate::peer_client::{PeerClient, known_peers};

/// How long startup waits for a source. After that it fails, and a process supervisor has to restart the server.
const TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A failure to start that the cluster's data can repair.
pub(crate) struct Damage {
    pub(crate) text: String,
    /// The log is readable, but may be an older copy, so its vote cannot be trusted.
    log_is_behind: bool,
}

impl Damage {
    pub(crate) fn of(error: &StartError, data_dir: &Path) -> Option<Self> {
        match error {
            StartError::Storage(error) if error.is_damage() => {
                Some(Self { text: describe(error), log_is_behind: false })
            }
            // Beside a directory that never joined a cluster, the database may be the only copy of another's data.
            StartError::ForeignState { applied } if IdentityCopy::load(data_dir)?.cluster.is_some() => {
                Some(Self {
                    text: format!("the log lacks entry {applied}, which the state machine has applied"),
                    log_is_behind: true,
                })
            }
            _ => None,
        }
    }
}

/// Returns the repaired directory and a description of the repair, or the reason why the data was left unchanged.
pub(crate) async fn run(
    config: &AgentConfig,
    discovery: &Discovery,
    peers: &PeerClient,
    budget: &Arc<Budget>,
    mut directory: DataDirectory,
    id: &ServerId,
    damage: &Damage,
) -> Result<(DataDirectory, String), Failure> {
    let mut log = directory.log(LogOptions::default())?;
    let log_base = match files::unblock(move || Ok(log.recover_lazily(0).map(|log| log.base()))).await? {
        Err(error) if error.is_damage() => None,
        base => Some(base?).filter(|_| !damage.log_is_behind),
    };
    // An interrupted repair leaves its download there, which would take the space for this one.
    let leftover = config.data_dir.join("snapshots.new");
    let _ = files::unblock(|| std::fs::remove_dir_all(leftover)).await;
    let cluster = IdentityCopy::load(&config.data_dir).and_then(|copy| copy.cluster);
    let (directory, mut sources) = (Arc::new(Mutex::new(directory)), Sources::default());
    let (mut deadline, mut errors) = (Instant::now() + TIMEOUT, BTreeSet::new());
    while Instant::now() < deadline {
        let candidates = known_peers::peers(config, discovery, &[]).await;
        if candidates.is_empty() && discovery.is_empty() {
            return Err("it knows no other server to copy the data from: restore a backup".into());
        }
        let known = candidates.iter().filter_map(|peer| peer.id.as_deref().map(ServerId::from));
        let rejoin = Rejoin { log_base, cluster, known: known.chain([id.clone()]).collect() };
        if let Some((from, patience)) = sources.next(&candidates) {
            let download = Download {
                budget: Arc::clone(budget),
                peers: peers.clone(),
                cluster,
                from: from.clone(),
                patience,
            };
            let failure = match attempt(config, &download, rejoin, Arc::clone(&directory)).await {
                Ok(text) => {
                    return Ok((
                        Arc::into_inner(directory).expect("the attempt has ended").into_inner(),
                        text,
                    ));
                }
                Err(failure) => failure,
            };
            if failure.timed_out && patience < PATIENCE_MAX {
                deadline = Instant::now() + TIMEOUT;
            }
            sources.failed(from, &failure);
            errors.insert(failure.text);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    let needed = if log_base.is_some() {
        "a server with an intact state runs"
    } else {
        "its cluster has a leader with a quorum"
    };
    Err(format!(
        "the repair failed ({}); start it again once that is fixed and {needed}; if too few servers are intact, run \
         `autopilot operator raft recover` on one, or restore a backup into a new cluster",
        Vec::from_iter(errors).join("; ")
    ).into())
}

async fn attempt(
    config: &AgentConfig,
    download: &Download,
    rejoin: Rejoin,
    directory: Arc<Mutex<DataDirectory>>,
) -> Result<String, Failure> {
    let (keeps_log, retained) = (rejoin.keeps_log(), config.raft.snapshots_retained);
    let store = async |meta: SnapshotMeta, mut state: StateReader| {
        rejoin.check(&meta)?;
        files::unblock(move || {
            let mut directory = directory.lock();
            let mut stored = record::load(directory.path());
            stored.forget_origin();
            record::store(directory.path(), &stored)?;
            let text = if keeps_log {
                add_snapshot(&directory, retained, &meta, &mut state)
            } else {
                replace_all(&mut directory, &meta, &mut state)
            };
            Ok(text.map(|text| {
                format!(
                    "the server continues from the cluster's snapshot at index {} {text}",
                    meta.last.index
                )
            }))
        })
        .await?
    };
    download.run(if keeps_log { SnapshotKind::Applied } else { SnapshotKind::Current }, store).await
}

fn add_snapshot(
    directory: &DataDirectory,
    retained: usize,
    meta: &SnapshotMeta,
    state: &mut StateReader,
) -> Result<String, Failure> {
    let mut sink = directory.snapshots(retained)?.create(meta)?;
    io::copy(state, &mut sink)?;
    sink.finish()?;
    Ok("with its own log and vote".to_owned())
}

fn replace_all(
    directory: &mut DataDirectory,
    meta: &SnapshotMeta,
    state: &mut StateReader,
) -> Result<String, Failure> {
    let suffix = evidence::damaged_suffix();
    directory.replace_damaged(meta, state, &suffix)?;
    evidence::prune(directory.path());
    Ok(format!("with a new incarnation; the old files are in {}/*.{suffix}", directory.path().display()))
}

/// Describes damage without the advice to repair it manually.
pub(crate) fn describe(damage: &StorageError) -> String {
    match damage {
        StorageError::Corrupt { path, offset, detail } => {
            format!("{path} is corrupt at byte {offset}: {detail}")
        }
        other => other.to_string(),
    }
}
