//! The replicated state of the key-value store, and what each command does to it.

use autopilot_node::internals::control::{ControlCommand, ControlState, KeptLedger};
use autopilot_operator::settings::Policy;
use bytes::Bytes;

use super::command::{Command, Outcome};
use super::deletions::Deletions;
use super::entries::{Entries, Entry};
use super::format;
use super::session::{Lock, Sessions};
use super::session_command::{OutcomeWithLocks, TxnOp};
use super::transaction::{Failure, Found, Operation, RESULT_BYTES_MAX, RESULT_OVERHEAD, TransactionOutcome};

/// Cloning is O(1) in the number of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) entries: Entries,
    pub(super) control: ControlState,
    pub(super) sessions: Sessions,
    /// The index of the last change of any key, deletions included.
    pub(super) kv_index: u64,
    /// The indexes of deletions, which blocking queries need.
    pub(super) deletions: Deletions,
    /// Whether a command has raised the format to [`format::DETAILS`].
    pub(super) has_format_marker: bool,
}

/// Prepares a value from a command or record of `size` bytes for long-term storage, so that it does not keep a much
/// larger buffer alive.
pub(super) fn compact_value(value: Bytes, size: usize) -> Bytes {
    if value.len() < size / 2 { Bytes::copy_from_slice(&value) } else { value }
}

impl State {
    /// The format that a server must support to read this state.
    pub(super) const fn format(&self) -> u32 {
        match (self.has_format_marker || self.sessions.with_details > 0, self.sessions.index > 0) {
            (true, _) => format::DETAILS,
            (false, true) => format::SESSIONS,
            (false, false) => 0,
        }
    }

    /// Applies a command of `size` encoded bytes, and returns the response. `budget` is the number of response bytes
    /// left for this batch. A response that exceeds it is shortened, but the change stands: the state must not depend
    /// on how commands are batched.
    pub(super) fn apply(
        &mut self,
        index: u64,
        (command, policy): (Command, Policy),
        size: usize,
        budget: &mut usize,
    ) -> Bytes {
        let outcome = match command {
            Command::Transaction(operations) => {
                let OutcomeWithLocks(outcome, _) =
                    transaction(self, index, operations.into_iter().map(TxnOp::Kv), size);
                let response = outcome.encode();
                let Some(rest) = budget.checked_sub(response.len()) else {
                    return outcome.without_results().encode();
                };
                *budget = rest;
                return response;
            }
            Command::Put { key, value, flags, cas } => {
                self.put(index, &key, compact_value(value, size), flags, cas)
            }
            Command::Delete { key, cas } => self.delete(index, &key, cas),
            Command::DeletePrefix { prefix } => self.delete_prefix(index, &prefix),
            Command::SetAutopilot { settings, cas } => {
                self.control.apply(index, ControlCommand::Configure { settings, policy: policy.into(), cas })
            }
            Command::KeepLedger { ledger, unix_ms, made } => {
                self.control.apply(index, ControlCommand::KeepLedger(KeptLedger { ledger, unix_ms, made }))
            }
            Command::KeepOut { id, life } => self.control.apply(index, ControlCommand::KeepOut { id, life }),
        };
        outcome.encode()
    }

    pub(super) fn put(
        &mut self,
        index: u64,
        key: &str,
        value: Bytes,
        flags: u64,
        cas: Option<u64>,
    ) -> Outcome {
        let existing = self.entries.get(key);
        if cas.is_some_and(|expected| expected != existing.map_or(0, |entry| entry.modify_index)) {
            return Outcome::Refused;
        }
        // The entry is unchanged, so do not wake blocking queries.
        if existing.is_some_and(|entry| entry.value == value && entry.flags == flags) {
            return Outcome::Applied;
        }
        let create_index = existing.map_or(index, |entry| entry.create_index);
        self.insert(key, Entry { value, flags, create_index, modify_index: index });
        Outcome::Applied
    }

    /// Stores a value, and raises the key's modify index even if the value is the same.
    pub(super) fn write(&mut self, index: u64, key: &str, value: Bytes, flags: u64) {
        let create_index = self.entries.get(key).map_or(index, |entry| entry.create_index);
        self.insert(key, Entry { value, flags, create_index, modify_index: index });
    }

    fn insert(&mut self, key: &str, entry: Entry) {
        self.kv_index = entry.modify_index;
        self.entries.insert(key, entry);
    }

    pub(super) fn delete(&mut self, index: u64, key: &str, cas: Option<u64>) -> Outcome {
        let Some(existing) = self.entries.get(key) else {
            return Outcome::Applied;
        };
        if cas.is_some_and(|expected| expected != existing.modify_index) {
            return Outcome::Refused;
        }
        self.entries.remove(key);
        self.sessions.remove_lock(key);
        self.deletions.add_key(key, index);
        self.kv_index = index;
        Outcome::Applied
    }

    pub(super) fn delete_prefix(&mut self, index: u64, prefix: &str) -> Outcome {
        if self.entries.remove_prefix(prefix) > 0 {
            self.sessions.remove_locks_under(prefix);
            self.deletions.add_prefix(prefix, index);
            self.kv_index = index;
        }
        Outcome::Applied
    }

    /// Returns the blocking-query index of a prefix: its highest modify index, or that of a later deletion under it.
    pub(super) fn prefix_index(&self, prefix: &str) -> u64 {
        self.entries.max_index(prefix).max(self.deletions.prefix_index(prefix)).max(1)
    }
}

/// A transaction in progress.
struct Transaction<'a> {
    state: &'a mut State,
    index: u64,
    /// The size of its command, in bytes.
    size: usize,
    results: Vec<Found>,
    /// The lock state of each result.
    locks: Vec<Lock>,
    /// The remaining result budget, in bytes.
    budget: usize,
}

/// Runs a transaction at an index. The result is the same on all servers.
pub(super) fn transaction(
    state: &mut State,
    index: u64,
    ops: impl IntoIterator<Item = TxnOp>,
    size: usize,
) -> OutcomeWithLocks {
    let before = state.clone();
    let mut running =
        Transaction { state, index, size, results: Vec::new(), locks: Vec::new(), budget: RESULT_BYTES_MAX };
    let mut failures = Vec::new();
    // As in Consul, continue after a failure, so that one response lists all errors.
    for (operation, op) in ops.into_iter().enumerate() {
        if let Err(why) = running.apply_operation(op) {
            failures.push(Failure { operation, why });
        }
    }
    let Transaction { state, results, locks, .. } = running;
    if failures.is_empty() {
        return OutcomeWithLocks(TransactionOutcome::Done(results), locks);
    }
    *state = before;
    OutcomeWithLocks(TransactionOutcome::RolledBack(failures), Vec::new())
}

impl Transaction<'_> {
    /// Applies one operation, which may involve a session.
    fn apply_operation(&mut self, op: TxnOp) -> Result<(), String> {
        match op {
            TxnOp::Kv(operation) => self.apply_kv_operation(operation),
            TxnOp::LockRequest(lock_request) => {
                let key = lock_request.key.clone();
                self.state
                    .lock(self.index, lock_request, self.size)
                    .map_err(|error| format!("key {key:?}: {error}"))?;
                self.push_metadata(key)
            }
            TxnOp::CheckSession { key, session } if self.state.sessions.lock(&key).session == session => {
                self.push_metadata(key)
            }
            TxnOp::CheckSession { key, .. } => {
                Err(format!("key {key:?}: the session does not hold the lock"))
            }
        }
    }

    fn apply_kv_operation(&mut self, operation: Operation) -> Result<(), String> {
        let stale = |key: &str| format!("key {key:?}: the index is stale");
        match operation {
            Operation::Set { key, value, flags, cas } => {
                let value = compact_value(value, self.size);
                if self.state.put(self.index, &key, value, flags, cas) != Outcome::Applied {
                    return Err(stale(&key));
                }
                self.push_metadata(key)
            }
            Operation::Delete { key, cas } => {
                let applied = self.state.delete(self.index, &key, cas) == Outcome::Applied;
                if applied { Ok(()) } else { Err(stale(&key)) }
            }
            Operation::DeleteTree { prefix } => {
                self.state.delete_prefix(self.index, &prefix);
                Ok(())
            }
            Operation::Get { key, required } => match self.state.entries.get(&key).cloned() {
                Some(entry) => self.push_result(key, entry),
                None if required => Err(format!("key {key:?} doesn't exist")),
                None => self.push_result(key, Entry::NONE),
            },
            Operation::GetTree { prefix } => {
                let limit = self.budget / RESULT_OVERHEAD + 1;
                let results = self.state.entries.with_prefix(&prefix).take(limit);
                let all: Vec<(String, Entry)> = results.map(|(k, e)| (k.to_owned(), e.clone())).collect();
                all.into_iter().try_for_each(|(key, entry)| self.push_result(key, entry))
            }
            Operation::CheckIndex { key, index } => match self.state.entries.get(&key) {
                None => Err(format!("key {key:?} doesn't exist")),
                Some(entry) if entry.modify_index != index => {
                    Err(format!("key {key:?}: the current index is {}, not {index}", entry.modify_index))
                }
                Some(_) => self.push_metadata(key),
            },
            Operation::CheckNotExists { key } => {
                let exists = self.state.entries.get(&key).is_some();
                if exists { Err(format!("key {key:?} exists")) } else { Ok(()) }
            }
        }
    }

    /// Adds a key's entry to the results, without its value.
    fn push_metadata(&mut self, key: String) -> Result<(), String> {
        let entry = self.state.entries.get(&key).cloned().unwrap_or(Entry::NONE);
        self.push_result(key, Entry { value: Bytes::new(), ..entry })
    }

    fn push_result(&mut self, key: String, entry: Entry) -> Result<(), String> {
        let bytes = key.len() + entry.value.len() + RESULT_OVERHEAD;
        self.budget = self.budget.checked_sub(bytes).ok_or_else(|| {
            format!("the results have more than {RESULT_BYTES_MAX} bytes; read less at a time")
        })?;
        self.locks.push(self.state.sessions.lock(&key));
        self.results.push(Found { key, entry });
        Ok(())
    }
}
