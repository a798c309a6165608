//! Assigns the slots of the wanted size to servers, and derives which machines to start and to terminate.

use std::time::Duration;

use raft_types::{ServerId, Time};

use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::Inputs;
use crate::model::{
    Capacity, MissingServer, NodeStatus, Phase, Reason, Roster, RosterEntry, ServerState, Slot, State,
    TerminableServer, TerminationCause,
};
use crate::promoter::Requirements;

/// How long after a missing server has returned a new one counts as its replacement, which was already booting.
const BOOT_TIME_MAX: Duration = Duration::from_secs(5 * 60);
/// How long after a new server has joined it counts as the replacement of one that stops with approval and stays away.
const REFRESH_TIME_MAX: Duration = Duration::from_secs(15 * 60);
/// How long a removed server is listed for termination. The cluster never learns that its machine is gone.
const TERMINABLE_FOR: Duration = Duration::from_secs(3_600);

impl Roster {
    /// Gives each working server without a slot that of a server that it replaces. A new one that replaces none raises
    /// the wanted size.
    pub(super) fn assign_slots(&mut self, inputs: &Inputs, state: &State, required: &Requirements) {
        for server in state.servers.values() {
            let Some(entry) = self.0.get(&server.id).filter(|it| it.slot != Slot::Assigned) else { continue };
            let is_new = entry.slot == Slot::Pending;
            if !(server.health.healthy || (is_new && server.is_voter())) {
                continue;
            }
            // The failure of the server that it replaces may not have been detected yet.
            let is_settled = server.is_stable(inputs.now) || server.is_voter();
            let is_broken = |it: &ServerState| it.is_down() || (is_settled && !it.health.healthy);
            let holders = || self.assigned().filter(|holder| entry.can_replace(holder));
            let member = |holder: &RosterEntry| state.server(&holder.machine.id);
            let replaced = holders().filter(|holder| holder.is_missing()).min_by_key(|holder| holder.since);
            let replaced = replaced.or_else(|| match is_new {
                true => holders().find(|holder| member(holder).is_some_and(is_broken)),
                // Only a non-voter can be terminated, so that is the one to be surplus.
                false => holders()
                    .find(|holder| server.is_voter() && member(holder).is_some_and(|it| !it.is_voter())),
            });
            let returned = holders().find(|holder| {
                is_new && holder.returned_at.is_some_and(|at| inputs.now.since(at) < BOOT_TIME_MAX)
            });
            let is_required = !entry.never_votes && self.voter_slots() < voters_min(inputs, required);
            let id_of = |holder: &RosterEntry| holder.machine.id.clone();
            let slot = match (replaced.map(id_of), returned.map(id_of)) {
                (Some(replaced), _) => {
                    self.set_slot(&replaced, Slot::Surplus);
                    Slot::Assigned
                }
                _ if is_required => Slot::Assigned,
                _ if !is_settled => continue,
                (None, Some(returned)) => {
                    self.set_slot(&returned, Slot::Assigned);
                    Slot::Surplus
                }
                (None, None) if is_new => {
                    self.0.entry(server.id.clone()).and_modify(|it| it.grew_at = Some(inputs.now));
                    Slot::Assigned
                }
                (None, None) => Slot::Surplus,
            };
            self.set_slot(&server.id, slot);
        }
    }

    /// A refresh starts the new machine before it stops the old one, which looks like growth until the old one's hold
    /// has expired.
    pub(super) fn match_early_replacement(&mut self, id: &ServerId, now: Time) {
        let Some(stopped) = self.0.get(id).cloned() else { return };
        let is_recent = |it: &RosterEntry| it.grew_at.is_some_and(|at| now.since(at) < REFRESH_TIME_MAX);
        let mut serving =
            self.0.values_mut().filter(|it| it.slot == Slot::Assigned && it.phase == Phase::Serving);
        if let Some(new) =
            serving.find(|it| is_recent(it) && !is_recent(&stopped) && it.can_replace(&stopped))
        {
            new.grew_at = None;
            self.set_slot(id, Slot::Surplus);
        }
    }

    /// Forgets a server that is gone. That lowers the wanted size, unless a surplus server can take its slot.
    pub(super) fn forget(&mut self, id: &ServerId) {
        let Some(gone) = self.0.remove(id).filter(|it| it.slot == Slot::Assigned) else { return };
        let mut surplus =
            self.0.values_mut().filter(|it| it.slot == Slot::Surplus && it.phase == Phase::Serving);
        if let Some(successor) = surplus.find(|it| it.can_replace(&gone)) {
            successor.slot = Slot::Assigned;
        } else {
            // A server that joins next, or has just joined, is more likely to replace this one than another.
            self.0.values_mut().for_each(|it| {
                it.returned_at = None;
                it.grew_at = None;
            });
        }
    }

    fn set_slot(&mut self, id: &ServerId, slot: Slot) {
        if let Some(entry) = self.0.get_mut(id) {
            entry.slot = slot;
            entry.returned_at = None;
        }
    }

    fn assigned(&self) -> impl Iterator<Item = &RosterEntry> {
        self.0.values().filter(|entry| entry.slot == Slot::Assigned)
    }

    /// Returns the number of slots for servers that may vote.
    pub(super) fn voter_slots(&self) -> usize {
        self.assigned().filter(|entry| !entry.never_votes).count()
    }

    pub(super) fn capacity(
        &self,
        inputs: &Inputs,
        evidence: &Evidence,
        state: &State,
        required: &Requirements,
    ) -> Capacity {
        let mut joining: Vec<_> = self
            .0
            .values()
            .filter(|it| matches!(it.phase, Phase::Joining | Phase::Serving) && it.slot == Slot::Pending)
            .collect();
        let mut lost: Vec<_> = self.0.values().filter(|entry| entry.is_missing()).collect();
        lost.sort_by_key(|entry| entry.since);
        let mut missing = Vec::new();
        for entry in lost {
            if let Some(at) = joining.iter().position(|it| it.can_replace(entry)) {
                joining.remove(at);
            } else {
                missing
                    .push(MissingServer { tags: entry.tags.clone(), replaces: Some(entry.machine.clone()) });
            }
        }
        let growth = voters_min(inputs, required).saturating_sub(self.voter_slots());
        let arriving = joining.iter().filter(|entry| !entry.never_votes).count();
        missing.extend(std::iter::repeat_n(MissingServer::default(), growth.saturating_sub(arriving)));
        // During a change, a server that has no vote in the new configuration may still be needed.
        let is_settled = state.configuration_committed && !inputs.view.configuration.is_joint();
        let terminable =
            self.0.values().filter(|it| is_settled && it.slot != Slot::Assigned).filter_map(|entry| {
                let cause = entry.termination_cause(inputs, evidence, state)?;
                Some(TerminableServer { machine: entry.machine.clone(), cause })
            });
        Capacity { wanted: self.assigned().count() + growth, missing, terminable: terminable.collect() }
    }
}

/// Bounds the list of missing servers, whatever the settings ask for.
const VOTERS_MAX: usize = 1_024;

fn voters_min(inputs: &Inputs, required: &Requirements) -> usize {
    let min_quorum = inputs.config.as_ref().map_or(0, |config| config.min_quorum);
    required.voters.unwrap_or(0).max(min_quorum).min(VOTERS_MAX)
}

impl RosterEntry {
    pub(super) fn is_missing(&self) -> bool {
        self.slot == Slot::Assigned && matches!(self.phase, Phase::Failing | Phase::Silent | Phase::Removed)
    }

    fn can_replace(&self, other: &Self) -> bool {
        self.never_votes == other.never_votes
            && other.tags.iter().all(|(key, value)| self.tags.get(key) == Some(value))
    }

    /// Returns why a server without a slot can be terminated, if it can.
    fn termination_cause(
        &self,
        inputs: &Inputs,
        evidence: &Evidence,
        state: &State,
    ) -> Option<TerminationCause> {
        let (id, address, name) = (&self.machine.id, &self.machine.address, &self.machine.name);
        let alive = || inputs.known.servers.values().filter(|it| it.node_status == NodeStatus::Alive);
        // An autoscaler finds the machine by its name or address, and would terminate the other server's.
        let is_ambiguous = alive().any(|it| it.id != *id && (it.address == *address || it.name == *name))
            || state.servers.values().any(|it| it.id != *id && (it.address == *address || it.name == *name));
        if is_ambiguous
            || address.as_str().is_empty()
            || state.voters.contains(id)
            || inputs.overrides().is_blocked(id, inputs.now)
        {
            return None;
        }
        let is_dead = match self.phase {
            Phase::Silent => self.slot == Slot::Surplus,
            Phase::Removed => inputs.now.since(self.since) < TERMINABLE_FOR,
            _ => false,
        };
        if is_dead {
            return alive().all(|it| it.id != *id).then_some(TerminationCause::Replaced);
        }
        let server =
            state.server(id).filter(|it| self.phase == Phase::Serving && it.is_stable(inputs.now))?;
        let stays_nonvoter =
            server.never_votes() || matches!(server.blocked_by.as_ref()?.reason, Reason::NotWanted { .. });
        let has_findings = evidence.report(id).is_some_and(|report| !report.findings.is_empty());
        // While a voter is unhealthy, any standby may be needed.
        let is_spare = stays_nonvoter && !has_findings && state.healthy_voters_count() == state.voters.len();
        is_spare.then_some(TerminationCause::Surplus)
    }
}
