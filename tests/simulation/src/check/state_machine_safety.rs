//! Checks that all state machines go through the same states, without gaps (invariant S7 in
//! `tests/simulation/README.md`), and that snapshots do too (S13).

use std::collections::BTreeMap;

use raft::{EntryId, LogIndex, Term};

use super::Verdict;
use crate::state_machine::{Snapshot, StateMachine};

/// The state after every index of every history, as first reached by any server.
#[derive(Debug, Default)]
pub struct StateMachineSafety {
    /// By history: the term, the state hash and the configuration index after each entry.
    states: BTreeMap<EntryId, Vec<(Term, u64, LogIndex)>>,
}

fn state_of(machine: &StateMachine) -> (Term, u64, LogIndex) {
    (machine.last_applied.term, machine.hash, machine.configuration.0)
}

impl StateMachineSafety {
    /// Records the initial state of the history that a restore may start, before the backup is stored. If that restore
    /// is abandoned, the next one may reuse its entry id.
    pub fn record_restore(&mut self, machine: &StateMachine) {
        self.states.insert(machine.last_restore, vec![state_of(machine)]);
    }

    /// Checks a state machine that has applied an entry or restored a snapshot.
    ///
    /// # Errors
    /// Another server was in a different state at that index.
    pub fn check_state(&mut self, id: &str, machine: &StateMachine) -> Verdict {
        let state = state_of(machine);
        let first_index = machine.last_restore.index.0.max(1);
        let Some(position) = machine.last_applied.index.0.checked_sub(first_index) else { return Ok(()) };
        let position = usize::try_from(position).expect("a run has few entries");
        let states = self.states.entry(machine.last_restore).or_default();
        if position == states.len() {
            states.push(state);
        }
        match states.get(position) {
            None => Err(format!(
                "{id} is at {}, which no server has reached by applying entries",
                machine.last_applied
            )),
            Some(expected) if *expected != state => Err(format!(
                "{id} is in a different state at {} than another server was",
                machine.last_applied
            )),
            Some(_) => Ok(()),
        }
    }

    /// Checks a stored snapshot.
    ///
    /// # Errors
    /// Its metadata does not match its state.
    pub fn check_snapshot(&mut self, id: &str, snapshot: &Snapshot) -> Verdict {
        let (meta, state) = (&snapshot.meta, &snapshot.state);
        if meta.last != state.last_applied {
            return Err(format!(
                "{id} stores a snapshot of {} that holds the state at {}",
                meta.last, state.last_applied
            ));
        }
        if (meta.configuration_index, &meta.configuration) != (state.configuration.0, &state.configuration.1)
        {
            return Err(format!(
                "{id} stores a snapshot at {} with the configuration at {}, expected {}",
                meta.last, meta.configuration_index, state.configuration.0
            ));
        }
        self.check_state(id, state)
    }
}
