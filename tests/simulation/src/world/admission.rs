//! The servers that ask to join: new ones, and those that were removed and have returned.

use std::time::Duration;

use autopilot::internals::requests::Request;
use autopilot::{NodeStatus, ServerId};
use raft::core::Peer;

use super::World;
use crate::check::autopilot::guarantees;
use crate::control_plane::operators::GuaranteeKind;

impl World {
    /// Returns a request for each non-member that the leader's application reports as alive, last first. One that an
    /// operator removed permanently (`excluded`) makes none.
    pub(super) fn joins(&mut self, node: usize) -> Option<Vec<Request>> {
        let known = self.known_servers(node).ok()?;
        let configuration = self.servers[node].core.as_ref().filter(|core| core.is_ready())?.configuration();
        let task = self.fleet.tasks.get_mut(&node)?;
        let called = task.loop_state.next_calls(configuration, &task.overrides, task.state.at);
        let (tombstones, operators) = (&task.loop_state.history.tombstones, &self.fleet.operators);
        let request = |candidate: usize| {
            let Peer { id, address } = self.servers[candidate].peer.clone();
            let server = known.iter().find(|it| it.id == id && it.node_status == NodeStatus::Alive);
            let incarnation = server.filter(|_| configuration.server(&id).is_none())?.incarnation;
            let removed_at = tombstones.get(&id).and_then(|tombstone| tombstone.index.as_ref());
            if removed_at.is_some() && removed_at == operators.removed_for_silence.get(&id) {
                // As under an application without discovery, only the leader's call brings it back.
                let responds = called.iter().find(|it| it.id == id && self.servers[candidate].is_up());
                responds.cloned().map(Request::Readmit)
            } else if operators.to_readmit.contains(&candidate) {
                Some(Request::AddServer { id, address })
            } else {
                Some(Request::Admit { id, address, incarnation })
            }
        };
        Some(
            (0..self.servers.len())
                .rev()
                .filter(|it| !self.fleet.excluded.contains(it))
                .filter_map(request)
                .collect(),
        )
    }

    /// After each update, the joins are tried until one is accepted.
    pub(super) fn try_next_join(&mut self, node: usize, task_id: u64) {
        match self.fleet.tasks.get_mut(&node).and_then(|task| task.joins.pop()) {
            Some(request) => self.begin_request(node, request),
            None => self.schedule_update(node, task_id),
        }
    }

    /// Checks that adding this server does not violate a tombstone, then lifts the guarantees that an addition ends.
    pub(super) fn check_admission(&mut self, node: usize, id: &ServerId) {
        let known = self.known_servers(node).unwrap_or_default();
        let generation = known.iter().find(|known| known.id == *id).and_then(|known| known.incarnation);
        let local = self.servers[node].clock.local(self.now);
        if self.fleet.operators.to_readmit.iter().any(|it| self.servers[*it].id() == id) {
            self.record_coverage("operators: servers readmitted");
            if !self.fleet.operators.removed_for_silence.contains_key(id) {
                self.fleet.operators.lift(
                    |kind| matches!(kind, GuaranteeKind::Cordoned(it) | GuaranteeKind::Drained(it) if it == id),
                );
            }
        } else {
            let verdict = guarantees::check_admission(&self.binding_guarantees(node, local), id, generation);
            self.check("a_tombstones", verdict);
        }
        self.fleet.operators.lift(|kind| matches!(kind, GuaranteeKind::Tombstoned(it, _) | GuaranteeKind::StopApproved(it) if it == id));
    }

    pub(super) fn record_admission(&mut self, joiner: &ServerId) {
        self.record_coverage("autopilot: servers added");
        if self.fleet.operators.removed_for_silence.remove(joiner).is_some() {
            self.record_coverage("autopilot: servers readmitted after silence");
        }
        let at = self.servers.iter().position(|server| server.id() == joiner);
        if let Some(at) = at.filter(|_| self.is_injecting_faults()) {
            self.fleet.operators.to_readmit.remove(&at);
        }
    }

    /// Records that a server has left or was removed on request, and stays out until it restarts.
    pub(super) fn record_final_removal(&mut self, node: usize, id: &ServerId, generation: Option<u64>) {
        self.fleet.operators.removed_for_silence.remove(id);
        self.record_guarantee(
            node,
            GuaranteeKind::Tombstoned(id.clone(), generation),
            (Duration::ZERO, Duration::MAX),
        );
    }

    /// Records a removal by autopilot.
    pub(super) fn record_removal(&mut self, node: usize, id: &ServerId, generation: Option<u64>) {
        let Some(task) = self.fleet.tasks.get(&node) else { return };
        if task.loop_state.known().servers.get(id).is_some_and(|it| it.node_status == NodeStatus::Left) {
            return self.record_final_removal(node, id, generation);
        }
        let operators = &mut self.fleet.operators;
        operators.removed_for_silence.insert(id.clone(), task.plan.configuration_index);
        operators.lift(|kind| matches!(kind, GuaranteeKind::Tombstoned(removed, _) if removed == id));
    }

    /// Stops the first of these servers that the cluster can spare, for long enough to be removed, and checks that it
    /// returns. Random faults rarely last that long.
    pub(super) fn check_long_absence(&mut self, nodes: &[usize]) {
        let Some(limit) = self.options.autopilot.as_ref().map(|it| it.change_delay_max()) else { return };
        let is_spare =
            |node: &&usize| self.servers[**node].is_up() && !self.leads(**node) && self.can_terminate(**node);
        let Some(&node) = nodes.iter().find(is_spare) else { return };
        let id = self.servers[node].id().clone();
        self.crash(node);
        self.run_until(limit, |world| world.fleet.operators.removed_for_silence.contains_key(&id));
        self.start(node);
        self.check_fleet_convergence();
    }

    /// Returns a server that was removed for silence and runs with its data, but is not a member.
    pub(super) fn not_readmitted(&self) -> Option<&ServerId> {
        let outside = (0..self.servers.len()).filter(|node| {
            self.servers[*node].is_up()
                && !self.fleet.excluded.contains(node)
                && self.suffrage(*node).is_none()
        });
        outside
            .map(|node| self.servers[node].id())
            .find(|id| self.fleet.operators.removed_for_silence.contains_key(*id))
    }
}
