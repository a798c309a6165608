//! Replaces all data of a server with a snapshot of another history, which may have a lower term and index.
//!
//! A start continues from the newest snapshot, so the intent is recorded first. Storing the snapshot is then the commit
//! point, and a start that finds both does the rest.

use std::io;

use raft_types::{EntryId, Incarnation, Term};
use rand::RngExt;

use crate::core::{HardState, Write};
use crate::fence::Record;
use crate::state_machine::StateMachine;
use crate::state_machine::persistence::Persistence;
use crate::storage::{LogStore, Recovered, SnapshotStore, StorageError, remove_newest_while};

pub(super) fn new_incarnation() -> Incarnation {
    // The two ends of the range are reserved.
    Incarnation(rand::rng().random_range(1..Incarnation::PENDING.0))
}

/// Completes the rejoin that `record` announces, and returns the new log. Returns `None` if there is none, or its snapshot
/// was not stored. `term` is the one in the old log. The state machine must be restored next.
pub(super) fn complete(
    (log, term): (&mut dyn LogStore, Term),
    snapshots: &dyn SnapshotStore,
    (machine, persistence): (&mut dyn StateMachine, Persistence),
    record: &mut Record,
) -> Result<Option<Recovered>, StorageError> {
    let Some(history) = record.rejoining.take() else { return Ok(None) };
    let base = history.last();
    let is_stored = match snapshots.open(base) {
        Err(StorageError::NoSnapshot { .. }) => false,
        opened => opened?.0.history() == history,
    };
    if !is_stored {
        return snapshots.store_fence(record).map(|_| None);
    }
    // The state must not pass for that of the new log, whose entries may have the same ids.
    snapshots.clear_applied()?;
    let failed = |error| StorageError::io("reset", "the state machine's checkpoint", error);
    persistence.commit(machine, EntryId::default()).map_err(failed)?;
    remove_newest_while(snapshots, |last| last > base)?;
    let hard_state = HardState { term: base.term, voted_for: None, incarnation: new_incarnation() };
    let mut state = Recovered { hard_state, base, ..Recovered::default() };
    match log.rewrite(&state) {
        // A write cannot lower the term. A higher one costs the cluster an election.
        Err(StorageError::Io { source, .. }) if source.kind() == io::ErrorKind::Unsupported => {
            state.hard_state.term = term.max(base.term);
            log.write(&[Write {
                hard_state: Some(state.hard_state.clone()),
                reset_to: Some(base),
                ..Write::default()
            }])?;
        }
        rewritten => rewritten?,
    }
    *record = record.for_other_side();
    snapshots.store_fence(record).map(|_| Some(state))
}
