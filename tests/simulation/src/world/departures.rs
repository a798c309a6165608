//! Handles a server's request to leave the cluster, and an operator's request to remove a member. To decide a request,
//! the leader runs an extra round.
//!
//! A removal may first need a probe. A leave needs no probe here, because simulated servers only leave healthy
//! clusters.

use autopilot::core::{Departure, Leave, Probe, Purpose, make_room, plan_leave};
use autopilot::core::{Inputs, Performed};
use autopilot::overrides::Actor;
use autopilot::{Overrides, Reason, ServerId, State};
use raft::ConfigurationChange;

use super::World;
use crate::mutant::Mutant;

impl World {
    /// Takes the next step for a server that wants to leave. Returns true once it is no longer a member.
    pub fn request_leave(&mut self, node: usize) -> bool {
        let Some(leader) = self.idle_leader() else { return false };
        let Some((inputs, round)) = self.on_demand_round(leader) else { return false };
        if !inputs.view.configuration_committed {
            return false;
        }
        let id = self.servers[node].id().clone();
        if self.make_room(leader, &id, (&inputs, &round.state), Departure::Removal) {
            return false;
        }
        let evidence = &self.fleet.tasks[&leader].checks.observations.evidence;
        match plan_leave(&inputs, evidence, &round.state, &id) {
            Leave::Gone => return true,
            // The server is the last voter, or the quorum needs it, so it has to wait.
            Leave::Last | Leave::Needed { .. } | Leave::Replace { .. } => {}
            // A leader first transfers leadership. The next leader learns from the ledger that it is leaving.
            Leave::Free if node == leader => {
                if let Some(task) = self.fleet.tasks.get_mut(&leader) {
                    task.overrides.leaving.insert(id, inputs.now + Overrides::LEAVING);
                }
                self.store_ledger(leader);
                self.transfer_leadership(leader, None);
            }
            Leave::Free => self.remove_on_request(leader, &id, &inputs),
        }
        false
    }

    /// Takes the next step that a server's stop needs, if there is one.
    pub fn prepare_stop(&mut self, node: usize) {
        let Some(leader) = self.idle_leader() else { return };
        let Some((inputs, round)) = self.on_demand_round(leader) else { return };
        let id = self.servers[node].id().clone();
        self.make_room(leader, &id, (&inputs, &round.state), Departure::Stop);
    }

    /// Returns whether the departure needed a step.
    fn make_room(
        &mut self,
        leader: usize,
        id: &ServerId,
        (inputs, state): (&Inputs, &State),
        departure: Departure,
    ) -> bool {
        let evidence = &self.fleet.tasks[&leader].checks.observations.evidence;
        let Some(planned) = make_room(inputs, evidence, state, id, departure) else { return false };
        for change in planned.step.changes() {
            self.change_expecting(leader, change, Some(state.configuration_index));
        }
        true
    }

    /// Asks the leader to remove a member, whether or not that is safe. Returns false if no leader accepts the request.
    pub fn request_removal(&mut self, node: usize) -> bool {
        let Some(leader) = self.idle_leader() else { return false };
        let Some((inputs, round)) = self.on_demand_round(leader) else { return false };
        let id = self.servers[node].id().clone();
        let purpose = Purpose::Removal(id.clone());
        if purpose.needs_probe(&round.state) && self.begin_probe(leader, purpose) {
            // The request is decided on these inputs once the probe has finished.
            self.fleet.tasks.entry(leader).and_modify(|task| task.request_inputs = Some(inputs));
        } else {
            self.decide_removal(leader, &id, &inputs, None);
        }
        true
    }

    /// Removes a member on an operator's request, if autopilot considers that safe.
    pub(super) fn decide_removal(
        &mut self,
        leader: usize,
        id: &ServerId,
        inputs: &Inputs,
        probe: Option<&Probe>,
    ) {
        let Some(task) = self.fleet.tasks.get(&leader) else { return };
        let check = || Purpose::Removal(id.clone()).check(&task.state, &task.overrides, probe, inputs.now);
        match Mutant::with_enabled(self.options.mutant, check) {
            Ok(()) => self.remove_on_request(leader, id, inputs),
            Err(_) => self.record_coverage("autopilot: requested removals that were refused"),
        }
    }

    fn remove_on_request(&mut self, leader: usize, id: &ServerId, inputs: &Inputs) {
        self.change_membership(leader, ConfigurationChange::RemoveServer { id: id.clone() });
        let accepted =
            self.servers[leader].core.as_ref().is_some_and(|core| core.configuration().server(id).is_none());
        let Some(task) = self.fleet.tasks.get_mut(&leader).filter(|_| accepted) else { return };
        // Record the removal in autopilot's state, and have that state stored for later leaders.
        let performed = Performed {
            at: inputs.now,
            term: inputs.term,
            by: &Actor::named("operator"),
            why: &Reason::Requested,
            index: None,
            // The server may rejoin after a restart.
            incarnation: inputs.known.servers.get(id).and_then(|known| known.incarnation),
        };
        task.loop_state.reconcile_soon(inputs.now);
        task.loop_state.removed(id, inputs.view.configuration.is_voter(id), &performed);
        task.ledger_due = true;
        self.record_final_removal(leader, id, performed.incarnation);
    }
}
