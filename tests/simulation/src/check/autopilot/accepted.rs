//! Checks a membership change that autopilot submits against the server's actual state at the moment Raft accepts it.

use std::time::Duration;

use autopilot::Term;
use autopilot::plan::Plan;
use raft::core::{RaftCore, Role};
use raft::{LogIndex, Time};

use crate::check::Verdict;

/// The Raft state of a server just before a change is submitted.
#[derive(Clone, Copy, Debug)]
pub struct RaftState {
    role: Role,
    term: Term,
    /// The log index of the latest configuration, which `committed` and `joint` describe.
    configuration: LogIndex,
    committed: bool,
    joint: bool,
}

impl RaftState {
    /// Captures the state of a core.
    #[must_use]
    pub fn of(core: &RaftCore) -> Self {
        Self {
            role: core.role(),
            term: core.term(),
            configuration: core.configuration_index(),
            committed: core.configuration_index() <= core.commit_index(),
            joint: core.configuration().is_joint(),
        }
    }

    /// Whether the core has appended a configuration since this state was captured.
    #[must_use]
    pub fn has_accepted_change(&self, core: &RaftCore) -> bool {
        core.configuration_index() > self.configuration
    }

    /// Checks an accepted change. It must have been decided in this leader's term and on this configuration (invariant
    /// A5 in `tests/simulation/README.md`), at most `interval` ago (A10). The configuration must be committed (A4) and
    /// not joint, and no leadership transfer may be in progress (A13).
    ///
    /// # Errors
    /// The first condition that does not hold.
    pub fn check_accepted(&self, plan: &Plan, now: Time, interval: Duration, transferring: bool) -> Verdict {
        let age = now.since(plan.at);
        let violations = [
            (self.role != Role::Leader || self.term != plan.term, "in another term"),
            (self.configuration != plan.configuration_index, "on a different configuration"),
            (!self.committed, "while a change is in flight"),
            (self.joint, "in a joint configuration"),
            (transferring, "during a leadership transfer"),
            (age > interval, "too late"),
        ];
        match violations.iter().find(|(violated, _)| *violated) {
            Some((_, reason)) => {
                Err(format!("{:?} is accepted {reason}: {self:?}, decided {age:?} ago", plan.step))
            }
            None => Ok(()),
        }
    }
}
