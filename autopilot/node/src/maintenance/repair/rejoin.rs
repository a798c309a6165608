//! Repairs data that is found damaged at startup, with a snapshot from the cluster.
//!
//! With `repair_at_start`, a starting server uses whatever is intact. Only the last two rows need this module:
//!
//! | damaged or missing | repair | needs |
//! |---|---|---|
//! | `identity` | it is restored from its copy | nothing |
//! | a snapshot that the log and an older snapshot cover | the log is replayed | nothing |
//! | any other snapshot, or an application's database | the state is downloaded; log and vote are kept | one running server with the state |
//! | the log, or its end | all data is downloaded; the server votes again once it has caught up | a leader with a quorum |
//!
//! If no download succeeds within 15 s, or longer if a source stalls, the start fails with the reason and changes nothing.
//! Damaged servers therefore never bootstrap an empty cluster. An error that is not damage, such as a wrong owner of a file,
//! replaces nothing.
//!
//! The server refuses a state whose history has forked from what it can still read: the valid frames of its log, a
//! snapshot's metadata, or a recorded conflict.

use std::io;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use raft::core::SnapshotMeta;
use raft::internals::repair::{Failure, Rejoin, RejoinAttempts, RejoinStep, Remains};
use raft::storage::{DataDirectory, LogOptions, SnapshotStore, StorageError};
use raft::{ClusterId, ServerId, StartError, Time};
use tokio::time::Instant;

use super::download::{Download, StateReader};
use super::identity::IdentityCopy;
use super::transfer::SnapshotKind;
use super::{record, short_log};
use crate::cluster::peer_client::{Peer, PeerClient, known_peers};
use crate::config::AgentConfig;
use crate::maintenance::recovery::report;
use crate::network::discovery::Discovery;
use crate::system::disk::budget::Budget;
use crate::system::disk::evidence;
use crate::system::files;

const FORKED: &str = "the history of the other servers has forked from this one's, which may hold the only copy of some writes; to \
                      join them without those, move this data directory to safe storage and start with an empty one";
const JOIN_EMPTY: &str = "to join that cluster without those, move this data directory to safe storage and start with an empty one";
const RESTORE: &str = "keep this directory, and restore a backup into a new cluster";
const RECOVER: &str = "if too few servers are intact, run `autopilot operator raft recover` on one, or restore a \
                       backup into a new cluster";

/// A failure to start that the cluster's data can repair.
pub(crate) struct Damage {
    pub(crate) text: String,
    /// The log is readable, but may be an older copy, so its vote cannot be trusted.
    log_is_behind: bool,
    /// The log has only lost its end.
    log_is_short: bool,
}

impl Damage {
    pub(crate) fn of(error: &StartError, data_dir: &Path) -> Option<Self> {
        match error {
            StartError::Storage(error) if error.is_damage() => {
                Some(Self { text: describe(error), log_is_behind: false, log_is_short: error.is_short_log() })
            }
            // Beside a directory that never joined a cluster, the database may be the only copy of another's data.
            StartError::ForeignState { applied } if IdentityCopy::load(data_dir)?.cluster.is_some() => {
                Some(Self {
                    text: format!("the log lacks entry {applied}, which the state machine has applied"),
                    log_is_behind: true,
                    log_is_short: false,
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
    let snapshots = directory.snapshots(config.raft.snapshots_retained)?;
    let mut remains = files::unblock(move || Ok(Remains::read(&mut log, &snapshots))).await??;
    remains.log.take_if(|_| damage.log_is_behind);
    // An interrupted repair leaves its download there, which would take the space for this one.
    let leftover = evidence::place_for(&config.data_dir, "snapshots").join("snapshots.new");
    let _ = files::unblock(|| std::fs::remove_dir_all(leftover)).await;
    let cluster = IdentityCopy::load(&config.data_dir).and_then(|copy| copy.cluster);
    let directory = Arc::new(Mutex::new(directory));
    let started = Instant::now();
    let now = || Time::default() + started.elapsed();
    let mut attempts = RejoinAttempts::new(now());
    let (obstacle, last_resort) = loop {
        let candidates = known_peers::peers(config, discovery, &[]).await;
        let known = candidates.iter().filter_map(|peer| peer.id.as_deref().map(ServerId::from));
        let rejoin = Rejoin { remains: remains.clone(), cluster, known: known.chain([id.clone()]).collect() };
        match attempts.next(now(), &candidates, !discovery.is_empty()) {
            RejoinStep::Fetch { source, patience } => {
                let budget = Arc::clone(budget);
                let download =
                    Download { budget, peers: peers.clone(), cluster, from: source.clone(), patience };
                match attempt(config, &download, rejoin, Arc::clone(&directory)).await {
                    Ok(text) => {
                        let directory = Arc::into_inner(directory).expect("the attempt has ended");
                        return Ok((directory.into_inner(), text));
                    }
                    Err(failure) => attempts.failed(now(), source, failure),
                }
            }
            RejoinStep::Wait(pause) => tokio::time::sleep(pause).await,
            RejoinStep::Alone => {
                break ("it knows no other server to copy the data from".to_owned(), RESTORE);
            }
            RejoinStep::GiveUp { errors } if errors.iter().any(|it| it.contains(Rejoin::FORKED)) => {
                return Err(FORKED.into());
            }
            RejoinStep::GiveUp { errors } => {
                let Some(other) = serving_relative(peers, &candidates, cluster).await else {
                    break (describe_failures(&rejoin, &errors), RECOVER);
                };
                let obstacle = format!(
                    "a recovery has separated it from cluster {other}, which serves; its data is unchanged, and may hold \
                     the only copy of some writes"
                );
                break (obstacle, JOIN_EMPTY);
            }
        }
    };
    let advice =
        if damage.log_is_short { short_log::advice(&config.data_dir) } else { last_resort.to_owned() };
    Err(format!("{obstacle}; {advice}").into())
}

/// Returns a cluster with a leader that a recovery has separated from `own`. Its servers refuse to be a source.
async fn serving_relative(
    peers: &PeerClient,
    candidates: &[Peer],
    own: Option<ClusterId>,
) -> Option<ClusterId> {
    let own = own?;
    let reports = join_all(candidates.iter().map(|peer| report::fetch_any(peers, peer))).await;
    let serving = reports.into_iter().flatten().filter(|report| report.leader.is_some());
    serving.filter_map(|report| report.configuration.cluster()).find(|it| it.generations_after(own).is_some())
}

fn describe_failures(rejoin: &Rejoin, errors: &[String]) -> String {
    let needed = if rejoin.keeps_log() {
        "a server with an intact state runs"
    } else {
        "its cluster has a leader with a quorum"
    };
    let errors = if errors.is_empty() { "no other server was found".to_owned() } else { errors.join("; ") };
    format!("the repair failed ({errors}); start it again once that is fixed and {needed}")
}

async fn attempt(
    config: &AgentConfig,
    download: &Download,
    rejoin: Rejoin,
    directory: Arc<Mutex<DataDirectory>>,
) -> Result<String, Failure> {
    let keeps_log = rejoin.keeps_log();
    let retained = config.raft.snapshots_retained;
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
    let [log, snapshots] = ["log", "snapshots"]
        .map(|name| evidence::place_for(directory.path(), name).join(format!("{name}.{suffix}")));
    Ok(format!("with a new incarnation; the old files are in {} and {}", log.display(), snapshots.display()))
}

/// Describes damage without the advice to repair it manually.
pub(crate) fn describe(damage: &StorageError) -> String {
    match damage {
        StorageError::Corrupt { path, offset, detail } | StorageError::ShortLog { path, offset, detail } => {
            format!("{path} is corrupt at byte {offset}: {detail}")
        }
        other => other.to_string(),
    }
}
