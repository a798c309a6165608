//! A request to leave, handled as `Autopilot::leave` handles it. Servers only leave calm clusters, so there is no probe.

use autopilot::core::{Leave, leave};
use autopilot::{Actor, Hand, Inputs, Performed, Reason};
use raft::ConfigurationChange;

use super::World;

impl World {
    /// Takes the next step for a server that wants to leave. Returns true once it is no longer a member.
    pub fn request_leave(&mut self, node: usize) -> bool {
        let Some(leader) = self.listener() else { return false };
        let Some((inputs, round)) = self.glance(leader) else { return false };
        if !inputs.view.configuration_committed {
            return false;
        }
        let id = self.servers[node].id().clone();
        match leave(&inputs, &round.state, &id) {
            Leave::Gone => return true,
            Leave::Last | Leave::Needed { .. } => {}
            Leave::Replace { id, address } => {
                self.change(leader, ConfigurationChange::AddVoter { id, address });
            }
            Leave::Free if node == leader => {
                if let Some(pilot) = self.fleet.pilots.get_mut(&leader) {
                    pilot.hand.leaving.insert(id, inputs.now + Hand::LEAVING);
                }
                self.keep_ledger(leader);
                self.transfer(leader, None);
            }
            Leave::Free => self.remove_on_request(leader, node, &inputs),
        }
        false
    }

    fn remove_on_request(&mut self, leader: usize, node: usize, inputs: &Inputs) {
        let id = self.servers[node].id().clone();
        self.change(leader, ConfigurationChange::RemoveServer { id: id.clone() });
        let accepted = self.member(node).is_none();
        let Some(pilot) = self.fleet.pilots.get_mut(&leader).filter(|_| accepted) else { return };
        let how = Performed {
            at: inputs.now,
            term: inputs.term,
            by: &Actor::named("operator"),
            why: &Reason::Requested,
            index: None,
            incarnation: inputs.known.servers.get(&id).and_then(|known| known.incarnation),
        };
        pilot.run.reconcile_soon(inputs.now);
        pilot.run.removed(&id, inputs.view.configuration.is_voter(&id), &how);
        pilot.keep_due = true;
    }
}
