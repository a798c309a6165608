//! Applies a [`SessionCommand`] to the state.

use bytes::Bytes;
use raft::EntryId;

use super::command::Outcome;
use super::entries::Entry;
use super::session::Lock;
use super::session_command::{INVALID_SESSION, LockRequest, OutcomeWithLocks, SessionCommand};
use super::state::{State, compact_value, transaction};

/// Why a key was not acquired or released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LockError {
    #[error("invalid session")]
    InvalidSession,
    #[error("another session holds the lock")]
    Held,
    #[error("the lock delay of its last holder has not passed")]
    Delayed,
    #[error("the session does not hold the lock")]
    NotHeld,
}

impl State {
    /// Applies a session command of `size` encoded bytes, and returns the response. A transaction whose response
    /// exceeds the batch's remaining `budget` of bytes is applied, but its results are dropped.
    pub(super) fn apply_session(
        &mut self,
        at: EntryId,
        command: SessionCommand,
        size: usize,
        budget: &mut usize,
    ) -> Bytes {
        let index = at.index.0;
        let applied = match command {
            SessionCommand::Create { id, session } => self.sessions.create(index, &id, &session),
            SessionCommand::Destroy { id } => {
                self.end_session(index, &id);
                true
            }
            // An expiry counts only in the term of the leader whose timers decided it.
            SessionCommand::Expire { term, .. } if term != at.term.0 => false,
            SessionCommand::Expire { sessions, delays, .. } => {
                for id in sessions {
                    self.end_session(index, &id);
                }
                for (key, start_index) in delays {
                    self.sessions.end_delay(&key, start_index);
                }
                true
            }
            SessionCommand::LockRequest(lock_request) => match self.lock(index, lock_request, size) {
                Err(LockError::InvalidSession) => return INVALID_SESSION,
                done => done.is_ok(),
            },
            SessionCommand::Transaction(ops) => {
                let outcome = transaction(self, index, ops, size);
                let response = outcome.encode();
                let Some(rest) = budget.checked_sub(response.len()) else {
                    return OutcomeWithLocks(outcome.0.without_results(), Vec::new()).encode();
                };
                *budget = rest;
                return response;
            }
        };
        if applied { Outcome::Applied } else { Outcome::Refused }.encode()
    }

    /// Acquires or releases a key, and writes its value and flags. `size` is the encoded size of the command, for
    /// [`compact_value`].
    pub(super) fn lock(
        &mut self,
        index: u64,
        lock_request: LockRequest,
        size: usize,
    ) -> Result<(), LockError> {
        let LockRequest { is_acquire, session, key, value, flags } = lock_request;
        let (current, value) = (self.sessions.lock(&key), compact_value(value, size));
        let holds = !session.is_empty() && current.session == session;
        let lock = match (is_acquire, holds) {
            (true, true) => {
                self.put(index, &key, value, flags, None);
                return Ok(());
            }
            (true, false) if !self.sessions.exists(&session) => return Err(LockError::InvalidSession),
            (true, false) if !current.session.is_empty() => return Err(LockError::Held),
            (true, false) if self.sessions.is_delayed(&key) => return Err(LockError::Delayed),
            (true, false) => Lock { index: current.index + 1, session },
            (false, true) => Lock { session: String::new(), ..current },
            (false, false) => return Err(LockError::NotHeld),
        };
        self.sessions.set_lock(&key, &lock);
        // Unlike `put`, `write` raises the modify index even if the value is unchanged.
        self.write(index, &key, value, flags);
        Ok(())
    }

    fn end_session(&mut self, index: u64, id: &str) {
        let Some((session, keys)) = self.sessions.end(index, id) else { return };
        for key in keys {
            if session.delete_keys {
                self.delete(index, &key, None);
            } else if let Some(Entry { value, flags, .. }) = self.entries.get(&key).cloned() {
                self.write(index, &key, value, flags);
            }
        }
    }
}

#[cfg(test)]
#[path = "locking_tests.rs"]
mod tests;
