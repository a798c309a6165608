//! Checks that a conditional membership change is refused if it expects a configuration other than the current one
//! (invariant A5 in `tests/simulation/README.md`), and that a change is reported as complete only once it is committed
//! and no longer joint (C2).

use std::collections::BTreeSet;

use raft::LogIndex;
use raft::core::{Input, RaftCore, RequestId};

use super::Verdict;

/// The changes that must be refused.
#[derive(Debug, Default)]
pub struct Changes {
    /// Requests that expected a configuration that was not in force when they arrived.
    stale: BTreeSet<RequestId>,
}

/// Whether the configuration at this index is in force, or has the same members as the one that is.
fn is_in_force(core: &RaftCore, expected: LogIndex) -> bool {
    let (found_at, members) = core.configuration_at(expected);
    expected == core.configuration_index() || (found_at == expected && members == core.configuration())
}

impl Changes {
    /// Records an input just before the core handles it, because the correct outcome depends on the configuration then.
    pub fn record_input(&mut self, core: &RaftCore, input: &Input) {
        if let Input::Change { request, expected: Some(expected), .. }
        | Input::AddVoter { request, expected: Some(expected), .. }
        | Input::ChangeMembership { request, expected: Some(expected), .. } = input
            && !is_in_force(core, *expected)
        {
            self.stale.insert(*request);
        }
    }

    /// Checks a change that is reported as complete.
    ///
    /// # Errors
    /// It should have been refused, or is not complete yet.
    pub fn check_completed(&self, core: &RaftCore, request: RequestId, index: LogIndex) -> Verdict {
        let id = &core.me().id;
        if self.stale.contains(&request) {
            return Err(format!("{id} completes a change that expected a different configuration"));
        }
        if index > core.commit_index() {
            return Err(format!("{id} reports its change at {index} as complete before it is committed"));
        }
        let (found_at, configuration) = core.configuration_at(index);
        if found_at == index && configuration.is_joint() {
            return Err(format!("{id} reports its change at {index} as complete while it is joint"));
        }
        Ok(())
    }
}
