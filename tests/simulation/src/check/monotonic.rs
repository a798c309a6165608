//! Checks the order of a server's log indexes (compacted ≤ snapshot ≤ applied ≤ commit ≤ last), and that neither these
//! nor the term decrease while the process runs (invariant S11 in `tests/simulation/README.md`). A leader removes no
//! entries, and no server removes committed ones (S4, S14). There is no gap between the snapshot and the log (S12).

use raft::LogIndex;
use raft::core::{Role, Write};

use super::{Step, Verdict};
use crate::state_machine::Snapshot;

/// Checks one step.
///
/// # Errors
/// An index or the term decreased, or the indexes are out of order.
pub fn check_step(step: &Step<'_>) -> Verdict {
    let core = step.core();
    let before = step.before;
    let server = step.server();
    let id = &core.me().id;
    if core.term() < before.term.max(server.highest_sent_term) {
        let highest = before.term.max(server.highest_sent_term);
        return Err(format!("{id} goes back from term {highest} to {}", core.term()));
    }
    // A server that abandons a restored backup that never committed is left with only the leader's snapshot. Whether it
    // may do so is checked when its state machine restores that snapshot.
    let snapshot_last = core.snapshot().map(|meta| meta.last);
    let reset_to_snapshot = snapshot_last == Some(core.last()) && server.log.last_compacted == core.last();
    let decreased = core.commit_index() < before.commit || core.applied_index() < before.applied;
    if decreased && !reset_to_snapshot {
        return Err(format!(
            "{id} goes back from commit {} to {}, or from applied {} to {}",
            before.commit,
            core.commit_index(),
            before.applied,
            core.applied_index()
        ));
    }
    if core.applied_index() > core.commit_index() || core.commit_index() > core.last().index {
        return Err(format!(
            "{id} has indexes out of order: applied {}, commit {}, last {}",
            core.applied_index(),
            core.commit_index(),
            core.last()
        ));
    }
    let applied = server.state_machine.last_applied;
    let snapshot = core.snapshot().map(|meta| meta.last);
    if core.applied_index() > applied.index || snapshot.is_some_and(|snapshot| snapshot.index > applied.index)
    {
        return Err(format!(
            "{id} has applied {} and a snapshot of {snapshot:?}, but its state machine is at {applied}",
            core.applied_index()
        ));
    }
    if core.last() != server.log.last() {
        return Err(format!(
            "{id} reports that its log ends at {}, but its writes end at {}",
            core.last(),
            server.log.last()
        ));
    }
    let base = server.log.last_compacted;
    // A server whose restored backup never committed may hold snapshots from a newer term that end at a lower index.
    let covers_base =
        |snapshot: &Snapshot| snapshot.meta.last.index >= base.index || snapshot.meta.last.term > base.term;
    if base.index > LogIndex::ZERO && !server.disk.snapshots.iter().any(covers_base) {
        return Err(format!("{id} compacts through {base}, which none of its snapshots covers"));
    }
    Ok(())
}

/// Checks a write.
///
/// # Errors
/// It removes committed entries, a leader's own entries, or the entries after a matching snapshot (Raft paper,
/// figure 13).
pub fn check_write(step: &Step<'_>, write: &Write) -> Verdict {
    let core = step.core();
    let before = step.before;
    let id = &core.me().id;
    if let Some(base) = write.reset_to
        && step.server().log.term_at(base.index) == Some(base.term)
    {
        return Err(format!(
            "{id} discards its log for the snapshot at {base}, which it contains (figure 13, rule 6)"
        ));
    }
    let Some(from) = write.truncate_from else { return Ok(()) };
    if from <= before.commit {
        return Err(format!("{id} truncates from {from}, but {} is committed", before.commit));
    }
    if core.role() == Role::Leader && before.role == Role::Leader && core.term() == before.term {
        return Err(format!("{id} truncates its own log from {from} while it leads"));
    }
    Ok(())
}
