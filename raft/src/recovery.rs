//! Recovery from quorum loss: restarts a cluster after a majority of its servers was lost permanently.
//!
//! **Procedure.** The operator lists the new members in `peers.json`, puts the file into the data directory
//! of a surviving server and starts it. That server's whole log is treated as committed: entries that the
//! lost majority acknowledged but the survivor never received are lost, and unacknowledged entries may be
//! applied.
//!
//! **How.** The newest snapshot and every entry after it are applied, and the result is stored as a new
//! snapshot with the forced configuration, one index after the last entry and [`RECOVERY_TERMS`] terms later.
//! Then the log is reset, and finally the file is removed. After a crash between any two steps, the recovery
//! has either not begun or is resumed; the forced configuration is durable before anything acts on it.
//!
//! **Why the term jumps.** The lost servers may have elected leaders and written entries that the survivor
//! never saw. The jump ensures that none of them holds the recovered entry, so a lost server that returns
//! finds no match in the log. The entry depends only on the last entry: survivors with equal logs recover to
//! the same one, and otherwise the survivor that would have won an election is ahead.
//!
//! **The new cluster id** is derived from the old one, the last entry and the members, so a repetition gives the same id. It
//! shows its ancestor. [`detach_cluster`] gives the data an unrelated id instead.
//!
//! **Lost servers that return** are [fenced](crate::fence) once a member responds to them as part of the recovered
//! cluster.
//!
//! **Choosing a survivor** is up to the caller. Recover the server whose last entry is newest by term, then
//! index ([`last_stored`]); move the data of the others aside and let them join it. Never recover several survivors whose
//! logs end differently.
//!
//! **Without a restart**, `Raft::recover` does the same on a running server, and `Raft::join_recovered` moves the other
//! survivors to its cluster.

pub(crate) mod remains;
mod short_log;

use std::fmt;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use raft_types::{
    ClusterId, Configuration, ConfigurationError, EntryId, History, Incarnation, LogIndex, Server,
    ServerAddress, ServerId, Suffrage,
};
use serde::Deserialize;

pub use self::short_log::{ShortLog, accept_short_log};
use crate::core::{Entry, EntryKind, HardState, RestoreError, SnapshotMeta, Write, WriteId, landmark};
use crate::state_machine::StateMachine;
use crate::state_machine::ledger_guard::LedgerGuard;
use crate::state_machine::persistence::{self, Persistence, RestoreFailure};
use crate::storage::{
    DataDirectory, FileSystem, LazyLog, LogOptions, LogStore, Origin, Recovered, SnapshotStore,
    StdFileSystem, StorageError,
};

/// The name of the recovery file in the data directory.
pub const PEERS_FILE: &str = "peers.json";
/// How many terms the recovered entry lies after the last one found: more elections than any lost server has
/// held.
pub const RECOVERY_TERMS: u64 = 1_000_000;
/// Far above what any cluster's configuration takes; a larger file is not read.
const PEERS_BYTES_MAX: u64 = 1 << 20;
/// Commands handed to the state machine at a time.
const APPLY_BATCH: usize = 1024;

/// Why `peers.json` cannot be used. Nothing was changed; correct the file and try again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PeersError {
    /// The file cannot be read.
    #[error("cannot read {}: {source}", .path.display())]
    Io {
        /// Where `peers.json` was read.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The file exceeds the size limit.
    #[error("{} has more than {PEERS_BYTES_MAX} bytes", .path.display())]
    TooLarge {
        /// Where `peers.json` was read.
        path: PathBuf,
    },
    /// The file is in neither of the two formats.
    #[error(
        "{}: {source}; expected [{{\"id\": \"...\", \"address\": \"host:port\", \"non_voter\": false}}, ...] or [\"host:port\", ...]",
        .path.display()
    )]
    Malformed {
        /// Where `peers.json` was read.
        path: PathBuf,
        /// Where and why.
        source: serde_json::Error,
    },
    /// The servers do not form a valid configuration.
    #[error("{}: {source}", .path.display())]
    Invalid {
        /// Where `peers.json` was read.
        path: PathBuf,
        /// The rule that they violate.
        source: ConfigurationError,
    },
}

/// Why a cluster was not recovered. No durable data was lost; a retry is safe.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoverError {
    /// The file cannot be used. Nothing was changed.
    #[error(transparent)]
    Peers(#[from] PeersError),
    /// The configuration is not valid. Nothing was changed.
    #[error(transparent)]
    Invalid(#[from] ConfigurationError),
    /// Not listed: the file does not contain this server. Nothing was changed.
    #[error("{PEERS_FILE} does not name this server, {id}; remove the file here, or add this server to it")]
    NotNamed {
        /// This server.
        id: ServerId,
    },
    /// There is neither a log nor a snapshot to recover from. Nothing was changed.
    #[error(
        "there is no Raft state here to recover from; remove {PEERS_FILE} and let this server join the recovered cluster"
    )]
    Empty,
    /// Entries are missing between the newest snapshot and the log. Nothing was changed; a retry fails again.
    #[error(
        "the log starts after {base}, but the newest snapshot ends at {snapshot}: entries are missing between them"
    )]
    Gap {
        /// The entry before the log's first one.
        base: EntryId,
        /// The last entry in the snapshot; zero without one.
        snapshot: EntryId,
    },
    /// The term or index would overflow. Nothing was changed; a retry fails again.
    #[error("no entry can follow {last}")]
    Exhausted {
        /// The last entry.
        last: EntryId,
    },
    /// The state machine failed to restore its own snapshot. Nothing was changed.
    #[error("the state machine cannot restore the snapshot: {0}")]
    Restore(#[source] io::Error),
    /// The state machine failed, or holds entries that are not in this log. The Raft data is unchanged.
    #[error("the state machine cannot apply the log: {0}")]
    Apply(#[source] io::Error),
    /// The disk failed. If the snapshot was already stored, a restart continues from it.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The result of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The last entry that was found. It and all before it are in the snapshot.
    pub last: EntryId,
    /// The snapshot from which the server starts now; its configuration is the forced one.
    pub snapshot: SnapshotMeta,
    /// The forced configuration was in place already, as after a crash between two steps.
    pub repeated: bool,
}

impl fmt::Display for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "recovered the log up to index {}; the members are now", self.last.index)?;
        for (position, server) in self.snapshot.configuration.servers().iter().enumerate() {
            let comma = if position == 0 { "" } else { "," };
            let vote = if server.suffrage == Suffrage::Voter { "" } else { ", non-voter" };
            write!(f, "{comma} {} ({}{vote})", server.id, server.address)?;
        }
        Ok(())
    }
}

/// One member in the newer format of `peers.json`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NamedPeer {
    id: String,
    address: String,
    #[serde(default)]
    non_voter: bool,
}

/// Reads `peers.json` in either form of hashicorp/raft: `[{"id", "address", "non_voter"}, …]`, or
/// `["host:port", …]` with voters only, whose ids are their addresses.
///
/// Stricter than hashicorp/raft: unknown keys are rejected, because a misspelled `non_voter` would create a
/// voter.
///
/// # Errors
/// See [`PeersError`].
pub fn read_peers_json(path: impl AsRef<Path>) -> Result<Configuration, PeersError> {
    read_peers_on(&StdFileSystem, path.as_ref())
}

fn read_peers_on(fs: &dyn FileSystem, path: &Path) -> Result<Configuration, PeersError> {
    let io_error = |source| PeersError::Io { path: path.to_owned(), source };
    let mut bytes = Vec::new();
    fs.reader(path).map_err(io_error)?.take(PEERS_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(io_error)?;
    if bytes.len() as u64 > PEERS_BYTES_MAX {
        return Err(PeersError::TooLarge { path: path.to_owned() });
    }
    let configuration = str::from_utf8(&bytes)
        .map_err(|_| serde::de::Error::custom("it is not UTF-8 text; save it as UTF-8"))
        .and_then(|text| parse_peers(text.trim_start_matches('\u{feff}').as_bytes()))
        .map_err(|source| PeersError::Malformed { path: path.to_owned(), source })?;
    configuration.validate().map_err(|source| PeersError::Invalid { path: path.to_owned(), source })?;
    Ok(configuration)
}

fn parse_peers(bytes: &[u8]) -> serde_json::Result<Configuration> {
    // The first element selects the format, so that a parse error refers to the intended one.
    let first_is_text =
        bytes.iter().filter(|byte| !byte.is_ascii_whitespace()).nth(1).is_some_and(|byte| *byte == b'"');
    let servers = if first_is_text {
        let addresses: Vec<String> = serde_json::from_slice(bytes)?;
        addresses.into_iter().map(|address| Server::voter(address.as_str(), address.as_str())).collect()
    } else {
        let peers: Vec<NamedPeer> = serde_json::from_slice(bytes)?;
        peers
            .into_iter()
            .map(|peer| Server {
                id: ServerId::from(peer.id),
                address: ServerAddress::from(peer.address),
                suffrage: if peer.non_voter { Suffrage::Nonvoter } else { Suffrage::Voter },
                incarnation: Incarnation::BOOTSTRAP,
            })
            .collect()
    };
    Ok(Configuration::new(servers))
}

/// Forces `configuration` on a stopped server. It may be derived from an earlier configuration: its members
/// become the bootstrap members of a new cluster.
///
/// `log` must not have been recovered or written yet. `machine` is brought to the state of the last entry and
/// can be thrown away afterwards: the server restores its own from the snapshot. Calling it again with the
/// same configuration before the server ran changes nothing. All calls block.
///
/// # Errors
/// See [`RecoverError`].
pub fn recover_cluster(
    log: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
    machine: &mut dyn StateMachine,
    configuration: &Configuration,
) -> Result<Recovery, RecoverError> {
    force(log, snapshots, machine, configuration, Identity::Successor(None))
}

/// Turns a copy of a stopped server's data into a cluster of its own, with `server` as its only member. Its id, which is
/// made from `random`, and its history are unrelated to the original's, so neither can affect the other.
///
/// Calling it again with the same arguments before the server ran changes nothing. See [`recover_cluster`] for the stores.
///
/// # Errors
/// See [`RecoverError`].
pub fn detach_cluster(
    log: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
    machine: &mut dyn StateMachine,
    server: Server,
    random: u64,
) -> Result<Recovery, RecoverError> {
    let identity = Identity::Unrelated(ClusterId::bootstrapped(random));
    force(log, snapshots, machine, &Configuration::new(vec![server]), identity)
}

/// What a cluster with a forced configuration is to the original.
#[derive(Clone, Copy)]
enum Identity<'a> {
    /// With the server that is recovered, if it is known.
    Successor(Option<&'a ServerId>),
    Unrelated(ClusterId),
}

fn force(
    log: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
    machine: &mut dyn StateMachine,
    configuration: &Configuration,
    identity: Identity<'_>,
) -> Result<Recovery, RecoverError> {
    configuration.validate()?;
    // An earlier configuration names incarnations of the old cluster, with which no server could vote.
    let configuration = &configuration.for_bootstrap();
    let Stored { hard_state, origin, tail, last, log_matches_snapshot } = read(log, snapshots)?;
    if last.index == LogIndex::ZERO {
        return Err(RecoverError::Empty);
    }
    let is_done = |meta: &SnapshotMeta| match identity {
        Identity::Successor(_) => is_recovery_to(meta, configuration),
        Identity::Unrelated(id) => {
            meta.configuration.cluster() == Some(id) && meta.configuration == *configuration
        }
    };
    let (meta, repeated) = match &origin.snapshot {
        Some(meta) if meta.last == last && is_done(meta) => (meta.clone(), true),
        _ => {
            let meta = match identity {
                Identity::Successor(server) => {
                    let old = configurations(&origin, &tail).next().cloned().unwrap_or_default();
                    recovered_meta(
                        history(&origin, &tail),
                        &old,
                        configuration,
                        (server, hard_state.incarnation),
                    )?
                }
                Identity::Unrelated(id) => {
                    let first = recovered_entry(last)?;
                    let configuration = configuration.clone().with_raw_cluster_id(id.0);
                    SnapshotMeta::new(History::new(Some(id), first), &configuration, first.index)
                }
            };
            replay(snapshots, machine, &origin, &tail, meta.last)?;
            (store_snapshot(snapshots, machine, &meta)?, false)
        }
    };
    if !repeated || !log_matches_snapshot || !hard_state.incarnation.is_bootstrap() {
        // Votes of the old cluster do not bind the new one: their terms are over, and this server is a
        // bootstrap member.
        let hard_state = if hard_state.term >= meta.last.term && hard_state.incarnation.is_bootstrap() {
            None
        } else {
            let term = hard_state.term.max(meta.last.term);
            Some(HardState { term, ..HardState::default() })
        };
        log.write(&[Write { id: WriteId(1), hard_state, reset_to: Some(meta.last), ..Write::default() }])?;
    }
    Ok(Recovery { last, snapshot: meta, repeated })
}

/// The contents of a stopped server's stores.
struct Stored {
    hard_state: HardState,
    origin: Origin,
    /// The entries after the origin.
    tail: Vec<Entry>,
    last: EntryId,
    /// Whether the log holds the snapshot's last entry. Otherwise the snapshot was about to replace it.
    log_matches_snapshot: bool,
}

fn read(log: &mut dyn LogStore, snapshots: &dyn SnapshotStore) -> Result<Stored, RecoverError> {
    let log = LazyLog::from(log.recover()?);
    let origin = log
        .origin(snapshots)?
        .map_err(|RestoreError { base, snapshot }| RecoverError::Gap { base, snapshot })?;
    let from = origin.last();
    let log_matches_snapshot = log.holds(origin.last());
    let Recovered { hard_state, entries, .. } = log.recent;
    let tail: Vec<Entry> =
        entries.into_iter().filter(|entry| log_matches_snapshot && entry.id.index > from.index).collect();
    let last = tail.last().map_or(from, |entry| entry.id);
    Ok(Stored { hard_state, origin, tail, last, log_matches_snapshot })
}

/// Returns the last entry and the latest configuration of a stopped server, to compare it with other survivors. `log`
/// must not have been recovered yet. All calls block.
///
/// # Errors
/// The stores cannot be read, or entries are missing.
pub fn last_stored(
    log: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
) -> Result<(EntryId, Configuration), RecoverError> {
    let Stored { origin, tail, last, .. } = read(log, snapshots)?;
    let latest = configurations(&origin, &tail).next().cloned();
    Ok((last, latest.unwrap_or_default()))
}

/// Returns the stored configurations, the latest first.
fn configurations<'a>(origin: &'a Origin, tail: &'a [Entry]) -> impl Iterator<Item = &'a Configuration> {
    let logged = tail.iter().rev().filter_map(|entry| match &entry.kind {
        EntryKind::Configuration(configuration) => Some(configuration),
        _ => None,
    });
    logged.chain(origin.meta().map(|meta| &meta.configuration))
}

fn history(origin: &Origin, tail: &[Entry]) -> History {
    let mut history = origin.meta().map(SnapshotMeta::history).unwrap_or_default();
    for entry in tail {
        landmark::append(&mut history, entry.id, &entry.kind, &entry.extensions);
    }
    history.in_cluster(configurations(origin, tail).find_map(Configuration::cluster))
}

/// Describes the snapshot with which a recovery from the members `old` to `new` begins. If the recovering server is not
/// known, it may be any of the new members.
pub(crate) fn recovered_meta(
    mut history: History,
    old: &Configuration,
    new: &Configuration,
    (server, incarnation): (Option<&ServerId>, Incarnation),
) -> Result<SnapshotMeta, RecoverError> {
    let first = recovered_entry(history.last())?;
    let cluster_id = recovered_cluster_id(history.cluster(), history.last(), new);
    let servers = || new.servers().iter().filter(|it| server.is_none_or(|id| it.id == *id));
    let moved = servers().all(|it| old.server(&it.id).is_none_or(|before| before.address != it.address));
    history.recover(first, servers().map(|it| (it.id.clone(), incarnation)).collect(), moved);
    Ok(SnapshotMeta::new(history, &new.clone().with_raw_cluster_id(cluster_id), first.index))
}

/// Whether a recovery to this configuration wrote the snapshot. Compaction may have written one with the same members
/// on only one survivor; mistaking it for a recovery would split that survivor from the others. A cluster id that was
/// neither created at bootstrap nor assigned later comes from a recovery.
fn is_recovery_to(snapshot: &SnapshotMeta, configuration: &Configuration) -> bool {
    snapshot.configuration.cluster().is_some_and(|id| !id.is_bootstrapped() && !id.is_assigned())
        && snapshot.configuration_index == snapshot.last.index
        && snapshot.configuration == *configuration
}

/// Derives the id of the recovered cluster. Survivors get the same id only if their logs and forced members
/// are equal, so clusters that were recovered separately cannot merge.
fn recovered_cluster_id(ancestor: Option<ClusterId>, last: EntryId, configuration: &Configuration) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    let mut fold = |bytes: &[u8]| {
        for byte in bytes {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    };
    for number in [ancestor.map_or(0, |id| id.0), last.term.0, last.index.0] {
        fold(&number.to_le_bytes());
    }
    for server in configuration.servers() {
        for text in [server.id.as_str(), server.address.as_str()] {
            fold(&(text.len() as u64).to_le_bytes());
            fold(text.as_bytes());
        }
        fold(&[u8::from(server.suffrage == Suffrage::Voter)]);
    }
    ancestor.map_or(ClusterId::recovered(hash), |id| id.successor(hash)).0
}

fn recovered_entry(last: EntryId) -> Result<EntryId, RecoverError> {
    let term = last.term.0.checked_add(RECOVERY_TERMS);
    let index = last.index.0.checked_add(1);
    term.zip(index).map(|(term, index)| EntryId::new(term, index)).ok_or(RecoverError::Exhausted { last })
}

/// Brings the state machine to the last entry.
///
/// A durable one commits once, at `recovered`: the entries count as committed only if the recovery completes.
fn replay(
    snapshots: &dyn SnapshotStore,
    machine: &mut dyn StateMachine,
    origin: &Origin,
    tail: &[Entry],
    recovered: EntryId,
) -> Result<(), RecoverError> {
    let applied =
        machine.load_checkpoint().map_err(RecoverError::Apply)?.map(|checkpoint| checkpoint.applied);
    if applied == Some(recovered) {
        return Ok(());
    }
    LedgerGuard::default().check_entries(machine, tail).map_err(|error| RecoverError::Apply(error.into()))?;
    let persistence = if applied.is_some() { Persistence::Checkpointed } else { Persistence::Memory };
    let applied_count = applied.and_then(|applied| count_applied(applied, origin.last(), tail));
    let snapshot =
        if applied_count.is_none() { origin.to_restore(applied.unwrap_or_default())? } else { None };
    match (snapshot, applied_count, applied) {
        (Some(meta), None, _) => {
            persistence.restore(machine, snapshots, meta).map_err(|failure| match failure {
                RestoreFailure::Store(error) => RecoverError::Storage(error),
                RestoreFailure::Machine(error) => RecoverError::Restore(error),
            })?;
        }
        (None, None, Some(applied)) => {
            let text = format!("it has applied entry {applied}, which is not in this log");
            return Err(RecoverError::Apply(io::Error::other(text)));
        }
        _ => {}
    }
    apply_tail(machine, persistence, &tail[applied_count.unwrap_or(0)..], recovered)
        .map_err(RecoverError::Apply)
}

/// Returns how many of the entries after the origin a state at `applied` includes. `None` if that state is behind the
/// origin or does not belong to this log.
fn count_applied(applied: EntryId, origin: EntryId, tail: &[Entry]) -> Option<usize> {
    std::iter::once(origin).chain(tail.iter().map(|entry| entry.id)).position(|id| id == applied)
}

/// Applies entries, and commits once, at `recovered`.
pub(crate) fn apply_tail(
    machine: &mut dyn StateMachine,
    persistence: Persistence,
    tail: &[Entry],
    recovered: EntryId,
) -> io::Result<()> {
    let is_command = |entry: &Entry| matches!(entry.kind, EntryKind::Command);
    for run in tail.chunk_by(|entry, next| is_command(entry) && is_command(next)) {
        match &run[0].kind {
            EntryKind::Command => {
                for commands in run.chunks(APPLY_BATCH) {
                    persistence::apply(machine, commands)?;
                }
            }
            EntryKind::Configuration(configuration) => {
                machine.configuration_committed(run[0].id.index, configuration);
            }
            EntryKind::Noop | EntryKind::Barrier => {}
        }
    }
    persistence.commit(machine, recovered)
}

pub(crate) fn store_snapshot(
    snapshots: &dyn SnapshotStore,
    machine: &mut dyn StateMachine,
    meta: &SnapshotMeta,
) -> Result<SnapshotMeta, StorageError> {
    machine.configuration_committed(meta.last.index, &meta.configuration);
    let (meta, writer) = persistence::capture(machine, meta.clone());
    let mut sink = snapshots.create(&meta)?;
    writer(&mut *sink).map_err(|error| StorageError::io("write", "the recovered snapshot", error))?;
    sink.finish()
}

/// Applies the `peers.json` in a data directory, if there is one, and removes it. Returns `None` if there is no file. All
/// calls block.
///
/// A server that is given its [directory](crate::RaftBuilder::data_directory) does this at every start. Otherwise call it
/// before the start, with the state machine and all of its wrappers. It refuses one that lacks autopilot's ledger.
///
/// # Errors
/// See [`RecoverError`]. The file stays, so the next start tries again.
pub fn recover_from_file(
    directory: &mut DataDirectory,
    id: &ServerId,
    options: LogOptions,
    snapshots_retained: usize,
    machine: &mut dyn StateMachine,
) -> Result<Option<Recovery>, RecoverError> {
    let path = directory.path().join(PEERS_FILE);
    let fs = directory.file_system();
    let names = fs
        .list(directory.path())
        .map_err(|error| StorageError::io("list", directory.path().display(), error))?;
    if !names.iter().any(|name| name == PEERS_FILE) {
        return Ok(None);
    }
    let configuration = read_peers_on(&*fs, &path)?;
    if configuration.server(id).is_none() {
        return Err(RecoverError::NotNamed { id: id.clone() });
    }
    directory.bind_id(id)?;
    let mut log = directory.log(options)?;
    let snapshots = directory.snapshots(snapshots_retained)?;
    let recovery = force(&mut log, &snapshots, machine, &configuration, Identity::Successor(Some(id)))?;
    fs.remove_file(&path)
        .and_then(|()| fs.sync_dir(directory.path()))
        .map_err(|error| StorageError::io("remove", path.display(), error))?;
    Ok(Some(recovery))
}

#[cfg(test)]
mod tests;
