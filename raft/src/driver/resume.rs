//! Reads the stores at start and decides whether the state machine must be restored.

use std::time::Instant;

use raft_types::{EntryId, LogIndex};

use crate::core::{EntryKind, Persisted, RestoreError};
use crate::error::StartError;
use crate::state_machine::StateMachine;
use crate::state_machine::persistence::{Persistence, RestoreFailure, entries_after, included};
use crate::storage::{LogStore, Recovered, SnapshotStore, StorageError};
use crate::telemetry;

/// The state from which a server continues.
pub(super) struct Resumed {
    pub(super) persisted: Persisted,
    pub(super) persistence: Persistence,
    /// The last entry that the state machine includes.
    pub(super) applied: LogIndex,
}

/// Brings the state machine to the newest snapshot, unless there is evidence that it holds it.
pub(super) fn resume(
    log_store: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
    machine: &mut dyn StateMachine,
    restore_on_start: bool,
) -> Result<Resumed, StartError> {
    let recovered = log_store.recover()?;
    let snapshot = recovered.newest_snapshot(snapshots)?;
    let Recovered { hard_state, base, entries, commit } = recovered;
    let from = snapshot.as_ref().map_or_else(EntryId::default, |meta| meta.last);
    // As in `RaftCore::restore`, but before the state machine is changed or blamed.
    if base.index > from.index && base.term >= from.term {
        return Err(gap(RestoreError { base, snapshot: from }));
    }
    let after = entries_after(from, base, &entries);

    let last = entries.last().map_or(base, |entry| entry.id);
    tracing::info!(%last, snapshot = %from, term = %hard_state.term, "loaded the Raft state from disk");

    let checkpoint = machine.load_checkpoint().map_err(StartError::Checkpoint)?;
    let (persistence, held) = match checkpoint.map(|checkpoint| checkpoint.applied) {
        Some(applied) => match included(applied, from, after) {
            None if snapshot.is_none() => return Err(StartError::ForeignState { applied }),
            held => (Persistence::Checkpointed, held),
        },
        None if restore_on_start || machine.needs_restore() => (Persistence::Memory, None),
        None => (Persistence::Unreported, snapshots.is_applied(from).then_some(0)),
    };
    match (&snapshot, held) {
        (Some(meta), None) => {
            let since = Instant::now();
            persistence.restore(machine, snapshots, meta).map_err(|failure| match failure {
                RestoreFailure::Store(error) => StartError::Storage(error),
                RestoreFailure::Machine(error) => StartError::Restore(error),
            })?;
            persistence.mark_applied(snapshots, meta.last);
            telemetry::restored(since);
        }
        (Some(meta), Some(_)) => {
            machine.configuration_committed(meta.configuration_index, &meta.configuration);
        }
        (None, _) => {}
    }
    let skipped = &after[..held.unwrap_or(0)];
    for entry in skipped {
        if let EntryKind::Configuration(configuration) = &entry.kind {
            machine.configuration_committed(entry.id.index, configuration);
        }
    }
    let applied = skipped.last().map_or(LogIndex::ZERO, |entry| entry.id.index);
    // Only committed entries are ever applied.
    let persisted = Persisted { hard_state, snapshot, base, entries, commit: commit.max(applied) };
    Ok(Resumed { persisted, persistence, applied })
}

pub(super) fn gap(error: RestoreError) -> StartError {
    StorageError::Corrupt { path: "the log".to_owned(), offset: 0, detail: error.to_string() }.into()
}
