//! Checks that the clients' history of register reads and writes is linearizable (invariant C1 in
//! `tests/simulation/README.md`).
//!
//! The history is recorded during the run and checked at the end by [`crate::linearizable`]. Restoring a backup splits
//! the history: the operations before and after the restore are checked separately, the latter starting from the
//! restored values. The `reads` and `commit` checkers verify that no operation on the old state starts after the
//! restore.

use std::collections::BTreeMap;

use raft::{EntryId, Time};

use crate::linearizable::{self, Action, End, Key, Operation, Output, Value, check, shorten};
use crate::register::Registers;
use crate::state_machine::StateMachine;

/// The search's step limit per key. A typical run needs a few hundred steps.
const SEARCH_STEPS_MAX: u64 = 20_000;

/// All client operations on the registers.
#[derive(Debug, Default)]
pub struct Linearizable {
    /// Each operation, with the restore whose state it ran on.
    history: Vec<(EntryId, Operation)>,
    /// The position in `history` of the write of each value. Values are unique.
    by_value: BTreeMap<Value, usize>,
    /// For each restore, writes that produce its initial register values.
    restored: BTreeMap<EntryId, Vec<Operation>>,
}

impl Linearizable {
    /// Records the start of a restore with these register values.
    pub fn record_restore(&mut self, restored: EntryId, registers: &Registers) {
        let done = End::Returned(1, Output::Done);
        let put =
            |(key, value)| Operation { client: 0, key, action: Action::Put(value), invoked: 0, end: done };
        self.restored.insert(restored, registers.iter().map(put).collect());
    }

    /// Records the invocation of a write. Its outcome is unknown until a response arrives.
    pub fn record_write(&mut self, node: usize, value: Value, key: Key, action: Action, now: Time) {
        self.by_value.insert(value, self.history.len());
        self.push(EntryId::default(), node, key, action, now, End::Unknown);
    }

    /// Records that the write of this value was appended to the log of a server whose latest restore is `restored`.
    pub fn record_append(&mut self, value: Value, restored: EntryId) {
        if let Some(at) = self.by_value.get(&value) {
            self.history[*at].0 = restored;
        }
    }

    /// Records that the write of this value definitely failed.
    pub fn record_refusal(&mut self, value: Value) {
        self.set_end(value, End::Refused);
    }

    /// Records the response to the write of this value.
    pub fn record_response(&mut self, value: Value, output: Output, now: Time) {
        self.set_end(value, End::Returned(now.as_nanos(), output));
    }

    /// Records a completed read.
    pub fn record_read(&mut self, node: usize, key: Key, invoked: Time, machine: &StateMachine, now: Time) {
        let found = Output::Found(machine.registers.get(key));
        self.push(
            machine.last_restore,
            node,
            key,
            Action::Get,
            invoked,
            End::Returned(now.as_nanos(), found),
        );
    }

    /// Checks the history, restore by restore. Returns false if a search exceeded its step limit.
    ///
    /// # Errors
    /// The history is not linearizable. The message includes a shortened history.
    pub fn check_history(&self) -> Result<bool, String> {
        let mut parts: BTreeMap<EntryId, Vec<Operation>> = BTreeMap::new();
        for (restored, operation) in &self.history {
            let initial_writes = || self.restored.get(restored).cloned().unwrap_or_default();
            parts.entry(*restored).or_insert_with(initial_writes).push(operation.clone());
        }
        let mut complete = true;
        for part in parts.into_values() {
            match check(&part, SEARCH_STEPS_MAX) {
                linearizable::Verdict::Linearizable => {}
                linearizable::Verdict::Unknown { .. } => complete = false,
                linearizable::Verdict::Violation(violation) => return Err(describe(&part, &violation)),
            }
        }
        Ok(complete)
    }

    fn push(&mut self, restored: EntryId, node: usize, key: Key, action: Action, invoked: Time, end: End) {
        // Clients are anonymous, so the history shows the server that received the request instead.
        let client = u32::try_from(node).unwrap_or(u32::MAX);
        let operation = Operation { client, key, action, invoked: invoked.as_nanos(), end };
        self.history.push((restored, operation));
    }

    fn set_end(&mut self, value: Value, end: End) {
        if let Some(at) = self.by_value.get(&value) {
            self.history[*at].1.end = end;
        }
    }
}

fn describe(part: &[Operation], violation: &linearizable::Violation) -> String {
    let short = shorten(part, SEARCH_STEPS_MAX);
    let lines: Vec<String> = short.iter().map(|operation| format!("\n  {operation}")).collect();
    format!("{violation}; the shortened history:{}", lines.concat())
}
