//! A5, C2: a change of members is refused if it expects another configuration than the one in force, and answered once it is committed
//! and no longer joint.

use std::collections::BTreeSet;

use raft::LogIndex;
use raft::core::{Input, RaftCore, RequestId};

use super::Verdict;

/// Changes that must be refused.
#[derive(Debug, Default)]
pub struct Changes {
    /// They expect a configuration that was not in force when they were asked for.
    stale: BTreeSet<RequestId>,
}

/// Whether the configuration at this index is in force, or was and has the members of the one that is.
fn is_in_force(core: &RaftCore, expected: LogIndex) -> bool {
    let (stands, members) = core.configuration_at(expected);
    expected == core.configuration_index() || (stands == expected && members == core.configuration())
}

impl Changes {
    /// A core is about to hear of a request: what it may answer depends on what is in force now.
    pub fn asked(&mut self, core: &RaftCore, input: &Input) {
        if let Input::Change { request, expected: Some(expected), .. }
        | Input::AddVoter { request, expected: Some(expected), .. }
        | Input::ChangeMembership { request, expected: Some(expected), .. } = input
            && !is_in_force(core, *expected)
        {
            self.stale.insert(*request);
        }
    }

    /// Judges a change that is answered as done.
    ///
    /// # Errors
    /// It had to be refused, or it is not done yet.
    pub fn done(&self, core: &RaftCore, request: RequestId, index: LogIndex) -> Verdict {
        let id = &core.me().id;
        if self.stale.contains(&request) {
            return Err(format!("{id} makes a change that expects another configuration than its own"));
        }
        if index > core.commit_index() {
            return Err(format!("{id} says that its change at {index} is done, before it is committed"));
        }
        let (stands, configuration) = core.configuration_at(index);
        if stands == index && configuration.is_joint() {
            return Err(format!("{id} says that its change at {index} is done, which is joint"));
        }
        Ok(())
    }
}
