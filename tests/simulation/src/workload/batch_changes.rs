//! Simulates clients that request membership changes for several servers at once.

use raft::core::{Input, RequestId};
use raft::{ConfigurationChange, Suffrage};
use rand::RngExt;
use rand::seq::SliceRandom;

use super::{ClientRequest, address_of};
use crate::random::chance_per_mille;
use crate::world::World;

impl World {
    /// Requests several membership changes as one operation.
    pub fn change_membership_batch(&mut self, node: usize, changes: Vec<ConfigurationChange>) -> RequestId {
        self.submit(node, ClientRequest::Change, |request| Input::ChangeMembership {
            request,
            changes,
            expected: None,
        })
    }

    /// Requests two or three random changes. Most lead to a joint configuration, which requires that new voters are
    /// already members.
    pub(super) fn random_change_batch(&mut self, node: usize) {
        // Do not remove members while a lost server is being replaced.
        if self.is_recovering_server() {
            return;
        }
        let Some(core) = &self.servers[node].core else { return };
        let random = &mut self.workload.random;
        let mut order: Vec<usize> =
            (0..self.servers.len()).filter(|n| !self.servers[*n].permanently_down).collect();
        order.shuffle(random);
        let count = random.random_range(2..=3);
        let mut changes = Vec::new();
        for target in order {
            let (id, address) = address_of(&self.servers, target);
            let roll = random.random_range(0..100);
            let change = match core.configuration().server(&id).map(|server| server.suffrage) {
                None if roll < 10 => ConfigurationChange::AddVoter { id, address },
                None if roll < 40 => ConfigurationChange::AddNonvoter { id, address },
                None => continue,
                Some(Suffrage::Nonvoter) if roll < 90 => ConfigurationChange::AddVoter { id, address },
                Some(Suffrage::Voter) if roll < 60 => ConfigurationChange::DemoteVoter { id },
                Some(Suffrage::Nonvoter | Suffrage::Voter) => ConfigurationChange::RemoveServer { id },
            };
            changes.push(change);
            if changes.len() == count {
                break;
            }
        }
        let index = core.configuration_index();
        // Half of the requests are conditional on the current configuration index.
        let expected = (random.random_range(0..2) == 0).then_some(index);
        let input = |request| Input::ChangeMembership { request, changes, expected };
        self.submit(node, ClientRequest::Change, input);
        let is_joint = self.servers[node].core.as_ref().is_some_and(|core| core.configuration().is_joint());
        if is_joint && self.is_injecting_faults() && chance_per_mille(&mut self.workload.random, 500) {
            self.disrupt_joint_configuration(node);
        }
    }
}
