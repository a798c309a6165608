//! Checks that a linearizable read sees everything that was acknowledged before it began (invariant L3 in
//! `tests/simulation/README.md`).

use raft::{EntryId, LogIndex, Time};

use super::Verdict;
use super::commit::CommittedLog;

/// The highest index that a client has seen applied, through an acknowledgement or a read.
#[derive(Debug, Default)]
pub struct Reads {
    newest: LogIndex,
}

impl Reads {
    /// The lowest index at which a read that starts now may be served.
    #[must_use]
    pub const fn min_index(&self) -> LogIndex {
        self.newest
    }

    /// Records that a client saw this index applied.
    pub fn record_visible(&mut self, index: LogIndex) {
        self.newest = self.newest.max(index);
    }

    /// Checks the history of the state that serves a read.
    ///
    /// # Errors
    /// No quorum has that state, or a restore replaced it before the read began.
    pub fn check_history(id: &str, history: EntryId, began: Time, commit: &CommittedLog) -> Verdict {
        if !commit.is_restore_committed(history) {
            return Err(format!("{id} serves a read from the restore {history}, which no quorum has"));
        }
        match commit.replaced_at(history) {
            Some(replaced_at) if replaced_at < began => {
                Err(format!("{id} serves a read from history {history}, which was replaced at {replaced_at}"))
            }
            _ => Ok(()),
        }
    }

    /// Checks the index of a confirmed read.
    ///
    /// # Errors
    /// The read misses something that was acknowledged before it began.
    pub fn check_index(&mut self, id: &str, min_index: LogIndex, index: LogIndex) -> Verdict {
        if index < min_index {
            return Err(format!(
                "{id} serves a read at {index}, but a client saw {min_index} before it began"
            ));
        }
        Ok(())
    }
}
