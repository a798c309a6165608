//! Checks that an acknowledged command is never lost, a refused one is never applied, and none is applied twice
//! (invariant C3 in `tests/simulation/README.md`), and that every client request completes (C2).

use std::collections::BTreeMap;

use raft::{EntryId, LogIndex};

use super::Verdict;
use super::commit::CommittedLog;
use crate::state_machine::StateMachine;

/// A command's status, as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandStatus {
    /// No response yet.
    Pending,
    /// Definitely not applied.
    Refused,
    /// Definitely applied.
    Acknowledged,
    /// Possibly applied.
    Unknown,
}

/// Every command that a client has sent. A command is identified by its unique `value`.
#[derive(Debug, Default)]
pub struct Clients {
    statuses: BTreeMap<u64, CommandStatus>,
    /// Where each command was applied: the history and the log index.
    applied: BTreeMap<u64, (EntryId, LogIndex)>,
}

impl Clients {
    /// Records a proposed command.
    pub fn record_proposal(&mut self, value: u64) {
        self.statuses.insert(value, CommandStatus::Pending);
    }

    /// Whether this command was acknowledged to its client.
    #[must_use]
    pub fn is_acknowledged(&self, value: u64) -> bool {
        self.statuses.get(&value) == Some(&CommandStatus::Acknowledged)
    }

    /// The number of commands with this status.
    #[must_use]
    pub fn count(&self, status: CommandStatus) -> u64 {
        self.statuses.values().filter(|other| **other == status).count() as u64
    }

    /// Records and checks the outcome that a client receives.
    ///
    /// # Errors
    /// The client already had an outcome, or this one is false.
    pub fn check_outcome(&mut self, value: u64, status: CommandStatus) -> Verdict {
        let previous = self.statuses.insert(value, status);
        if previous != Some(CommandStatus::Pending) {
            return Err(format!(
                "command {value} had status {previous:?}, and is now reported as {status:?}"
            ));
        }
        let applied = self.applied.contains_key(&value);
        match status {
            CommandStatus::Refused if applied => {
                Err(format!("command {value} was refused, but it is applied"))
            }
            CommandStatus::Acknowledged if !applied => {
                Err(format!("command {value} is acknowledged, but it is not applied"))
            }
            _ => Ok(()),
        }
    }

    /// Records and checks that a server applied a command.
    ///
    /// # Errors
    /// The command was refused, or was applied at another position before.
    pub fn check_applied(&mut self, value: u64, position: (EntryId, LogIndex)) -> Verdict {
        if self.statuses.get(&value) == Some(&CommandStatus::Refused) {
            return Err(format!("command {value} was refused, but is applied at {}", position.1));
        }
        let first = *self.applied.entry(value).or_insert(position);
        if first != position {
            return Err(format!("command {value} is applied at {first:?} and at {position:?}"));
        }
        Ok(())
    }

    /// Checks at the end of a run that this state machine holds every acknowledged command. Commands from before a
    /// restore are exempt, but the state machine must then be in the restored history.
    ///
    /// # Errors
    /// The first missing command.
    pub fn check_none_lost(&self, id: &str, machine: &StateMachine, commit: &CommittedLog) -> Verdict {
        if machine.last_restore != commit.history() {
            let other = commit.history();
            return Err(format!("{id} is in history {}, expected {other}", machine.last_restore));
        }
        let present: std::collections::BTreeSet<u64> = machine.values.iter().copied().collect();
        let acknowledged = self.statuses.iter().filter(|(_, status)| **status == CommandStatus::Acknowledged);
        let superseded = |value: &u64| {
            let applied = self.applied.get(value);
            applied.is_some_and(|(history, _)| commit.replaced_at(*history).is_some())
        };
        let mut lost = acknowledged.filter(|(value, _)| !present.contains(value) && !superseded(value));
        lost.next()
            .map_or(Ok(()), |(value, _)| Err(format!("{id} has lost the acknowledged command {value}")))
    }
}
