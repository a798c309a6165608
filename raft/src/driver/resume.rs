//! Reads the stores at start and decides whether the state machine must be restored.

use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_types::{EntryId, LogIndex};

use super::rejoin;
use crate::config::Config;
use crate::core::{Persisted, Prefix, Promise, RestoreError, promise_of, summary};
use crate::error::StartError;
use crate::state_machine::ledger_guard::LedgerGuard;
use crate::state_machine::persistence::{Persistence, RestoreFailure};
use crate::state_machine::{SnapshotHeader, StateMachine};
use crate::storage::{LazyLog, LogReader, LogStore, Origin, Recovered, SnapshotStore, StorageError};
use crate::telemetry;

/// The state from which a server continues.
pub(super) struct Resumed {
    /// A description of the part of the log that was not loaded, and the state that was.
    pub(super) persisted: (Prefix, Persisted),
    /// The last entry that the state machine includes.
    pub(super) applied: LogIndex,
    pub(super) storage: StorageInfo,
}

/// The properties of the state machine and the log, as found at startup.
pub(super) struct StorageInfo {
    pub(super) persistence: Persistence,
    /// The promise that the next start would keep.
    pub(super) promise: Duration,
    pub(super) reader: Option<Arc<dyn LogReader>>,
    pub(super) header: Option<Arc<dyn SnapshotHeader>>,
}

/// Loads the stores, and restores the state machine from the newest snapshot unless it is known to include it.
pub(super) fn resume(
    log_store: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
    machine: &mut dyn StateMachine,
    config: &Config,
    cache_bytes: usize,
) -> Result<Resumed, StartError> {
    let mut log = log_store.recover_lazily(cache_bytes)?;
    let reader = log.reader();
    let mut fence = snapshots.load_fence()?;
    if fence.rejoining.is_some() {
        let checkpoint = machine.load_checkpoint().map_err(StartError::Checkpoint)?;
        let persistence = checkpoint.map_or(Persistence::Memory, |_| Persistence::Checkpointed);
        let old = (log_store, log.recent.hard_state.term);
        if let Some(recent) = rejoin::complete(old, snapshots, (machine, persistence), &mut fence)? {
            log = recent.into();
        }
    }
    let header = machine.snapshot_header();
    LedgerGuard::default()
        .check_entries(machine, &log.recent.entries)
        .map_err(|_| StartError::NoLedgerWrapper)?;
    let (origin, persistence, applied) =
        prepare_from_intact(&log, snapshots, machine, header.as_deref(), config)?;
    let last = log.recent.last();
    let origin_id = origin.last();
    let term = log.recent.hard_state.term;
    tracing::info!(%last, snapshot = %origin_id, %term, "loaded the Raft state from disk");

    let base = log.base();
    let LazyLog { recent: Recovered { hard_state, entries, commit, .. }, summary, .. } = log;
    let configurations = summary::configurations(&summary.landmarks).chain(summary::configurations(&entries));
    for (index, configuration) in
        configurations.filter(|(index, _)| (origin_id.index.next()..=applied).contains(index))
    {
        machine.configuration_committed(index, configuration);
    }
    let (inherited, promise) = renew_promise(snapshots, config);
    let prefix =
        Prefix { checkpoint: origin.checkpoint, summary, fence, promise: inherited, ..Prefix::default() };
    // Only committed entries are ever applied.
    let persisted =
        Persisted { hard_state, snapshot: origin.snapshot, base, entries, commit: commit.max(applied) };
    let storage = StorageInfo { persistence, promise, reader, header };
    Ok(Resumed { persisted: (prefix, persisted), applied, storage })
}

/// Raises the stored promise to that of these settings. Returns its old and its new value.
fn renew_promise(snapshots: &dyn SnapshotStore, config: &Config) -> (Duration, Duration) {
    let loaded = snapshots.load_promise().inspect_err(|error| {
        tracing::warn!(%error, "this server does not vote for {:?}, in case a lease rests on it", Promise::MAX.duration());
    });
    let old = loaded.as_ref().copied().unwrap_or(Promise::MAX.duration());
    let new = old.max(promise_of(config).duration());
    if loaded.is_ok() && new == old {
        return (old, old);
    }
    let stored = snapshots.store_promise(new);
    if matches!(stored, Ok(true)) {
        return (old, new);
    }
    let error =
        stored.err().map_or_else(|| "the store lacks `store_promise`".to_owned(), |error| error.to_string());
    tracing::warn!(error, "no lease can rest on this server until it restarts, so reads may need a quorum");
    (old, Duration::ZERO)
}

/// Calls [`prepare`] with the newest origin that is intact. That may be an older snapshot, or none if the log is complete.
fn prepare_from_intact(
    log: &LazyLog,
    snapshots: &dyn SnapshotStore,
    machine: &mut dyn StateMachine,
    header: Option<&dyn SnapshotHeader>,
    config: &Config,
) -> Result<(Origin, Persistence, LogIndex), StartError> {
    // `RaftCore::restore` checks for a log gap too. Check first, so that a gap neither changes the state machine nor
    // counts as its failure.
    let origin = log.origin(snapshots)?.map_err(log_gap_error)?;
    let damage = match prepare(log, &origin, snapshots, machine, header, config.restore_on_start) {
        // A store stops listing a snapshot that it has found damaged.
        Err(StartError::Storage(error)) if error.is_damage() && snapshots.latest()? != origin.snapshot => {
            error
        }
        prepared => return prepared.map(|(persistence, applied)| (origin, persistence, applied)),
    };
    match prepare_from_intact(log, snapshots, machine, header, config) {
        // A durable state at index zero need not be empty: an interrupted restore leaves it there too.
        Ok((older, persistence, applied))
            if persistence == Persistence::Memory || applied > LogIndex::ZERO =>
        {
            tracing::warn!(snapshot = %origin.last(), "skipped a damaged snapshot, whose entries the log still holds");
            Ok((older, persistence, applied))
        }
        _ => Err(damage.into()),
    }
}

/// Brings the state machine to the origin or beyond, and returns its position.
fn prepare(
    log: &LazyLog,
    origin: &Origin,
    snapshots: &dyn SnapshotStore,
    machine: &mut dyn StateMachine,
    header: Option<&dyn SnapshotHeader>,
    restore_on_start: bool,
) -> Result<(Persistence, LogIndex), StartError> {
    let origin_id = origin.last();
    let checkpoint =
        machine.load_checkpoint().map_err(StartError::Checkpoint)?.map(|checkpoint| checkpoint.applied);
    let includes_origin =
        |applied: EntryId| applied.index > origin_id.index && log.holds(origin_id) && log.holds(applied);
    let (persistence, position) = match checkpoint {
        Some(applied) if applied == origin_id || includes_origin(applied) => {
            (Persistence::Checkpointed, Some(applied))
        }
        // The state machine holds entries that this server's log never had.
        Some(applied) if origin_id == EntryId::default() => return Err(StartError::ForeignState { applied }),
        Some(_) => (Persistence::Checkpointed, None),
        None if restore_on_start || machine.needs_restore() => (Persistence::Memory, None),
        None => (Persistence::DurableWithoutCheckpoint, snapshots.is_applied(origin_id).then_some(origin_id)),
    };
    if position.is_some() {
        if let Some(meta) = origin.meta() {
            if let Some(header) = header.filter(|_| persistence == Persistence::DurableWithoutCheckpoint) {
                header.load(&mut snapshots.open(meta.last)?.1).map_err(StartError::Restore)?;
            }
            machine.configuration_committed(meta.configuration_index, &meta.configuration);
        }
    } else if let Some(meta) = origin.to_restore(checkpoint.unwrap_or_default())? {
        let since = Instant::now();
        persistence.restore(machine, snapshots, meta).map_err(|failure| match failure {
            RestoreFailure::Store(error) => StartError::Storage(error),
            RestoreFailure::Machine(error) => StartError::Restore(error),
        })?;
        persistence.mark_applied(snapshots, meta.last);
        telemetry::record_restore(since);
    }
    Ok((persistence, position.unwrap_or(origin_id).index))
}

pub(super) fn log_gap_error(error: RestoreError) -> StartError {
    let detail = format!("a snapshot is missing or damaged: {error}");
    StorageError::Corrupt { path: "the snapshot store".to_owned(), offset: 0, detail }.into()
}
