//! Remembers whose name or address another server has taken. An autoscaler finds a machine by one of them, and must not find
//! that of the later server, even while it is down or after it has gone.

use super::tracked::Tracked;
use crate::model::{Machine, NodeStatus, Phase, Roster, RosterEntry, Slot};

impl Roster {
    pub(crate) fn note_reuse(&mut self, round: &Tracked<'_>) {
        let Tracked { inputs, state, .. } = *round;
        for entry in self.0.values_mut() {
            let Machine { id, .. } = &entry.machine;
            if round.member(entry).is_some_and(|it| it.health.healthy) {
                entry.is_reused = false;
                continue;
            }
            let mut alive = inputs.known.servers.values().filter(|it| it.node_status == NodeStatus::Alive);
            entry.is_reused |= alive.any(|it| it.id != *id && entry.machine.may_be(&it.name, &it.address));
            if entry.phase == Phase::Removed {
                entry.is_reused |=
                    state.servers.values().any(|it| entry.machine.may_be(&it.name, &it.address));
            }
        }
    }

    /// Returns whether the name or address of this server may lead an autoscaler to a machine that is needed.
    pub(super) fn is_ambiguous(&self, entry: &RosterEntry, round: &Tracked<'_>) -> bool {
        let (Tracked { inputs, state, .. }, machine) = (*round, &entry.machine);
        let is_given_up =
            |it: &RosterEntry| it.is_reused && it.slot != Slot::Assigned && it.unique_writes.is_none();
        let mut others = self.0.values().filter(|it| it.machine.id != machine.id && !is_given_up(it));
        let mut alive = inputs.known.servers.values().filter(|it| it.node_status == NodeStatus::Alive);
        entry.is_reused
            || machine.address.as_str().is_empty()
            || others.any(|it| machine.may_be(&it.machine.name, &it.machine.address))
            || alive.any(|it| it.id != machine.id && machine.may_be(&it.name, &it.address))
            || state.servers.values().any(|it| it.id != machine.id && machine.may_be(&it.name, &it.address))
    }
}
