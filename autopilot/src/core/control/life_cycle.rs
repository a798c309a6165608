//! The life cycle of a server.
//!
//! ```text
//!  added    healthy       reported dead      grace period
//! ──▶ Joining ──▶ Serving ───────────▶ Silent ───────────▶ Removed
//!                  ▲ ▲ ▲    responds     │    readmitted      │
//!                  │ │ └─────────────────┴────────────────────┘
//!                  │ └──▶ Held       approved to stop, or in maintenance
//!                  └────▶ Failing    unhealthy for a long time
//! ```
//!
//! Silence proves nothing, so every transition that it causes can be undone. A server that leaves or is removed on
//! request is gone from any phase: the roster forgets it, and its tombstone keeps it out.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::{ServerId, Time};

use crate::compat;
use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::Inputs;
use crate::model::{
    Machine, NodeStatus, Phase, Plan, Roster, RosterEntry, ServerState, Slot, State, Step, Tombstone,
};
use crate::promoter::Requirements;

/// How long a running member may be unhealthy, or a new one make no progress, before it counts as missing.
const UNHEALTHY_MAX: Duration = Duration::from_secs(5 * 60);
/// How many removed servers are remembered.
const REMOVED_MAX: usize = 128;
/// How long a removed server is remembered, if it is not missing.
const REMOVED_FOR_MAX: Duration = Duration::from_secs(72 * 3_600);

impl Roster {
    /// Follows a round on a committed configuration.
    pub(super) fn update(&mut self, inputs: &Inputs, state: &State, plan: &Plan, required: &Requirements) {
        let now = inputs.now;
        let is_first = self.is_empty();
        let knows_tags = plan.promoter_fault(state).is_none();
        for server in state.servers.values() {
            let entry = self.0.entry(server.id.clone()).or_insert_with(|| RosterEntry::new(&server.id, now));
            let was_held = entry.phase == Phase::Held;
            entry.observe(inputs, server);
            // The application may have forgotten the metadata of a dead server.
            if knows_tags && (server.health.healthy || !server.meta.is_empty()) {
                let tag = |key: &String| Some((key.clone(), server.meta.get(key)?.clone()));
                entry.tags = required.tags.iter().filter_map(tag).collect();
                entry.never_votes = server.is_permanent_nonvoter();
            }
            if is_first && (server.is_voter() || server.health.healthy) {
                entry.slot = Slot::Assigned;
            }
            if was_held && entry.is_missing() {
                self.match_early_replacement(&server.id, now);
            }
        }
        if is_first {
            self.add_lost_voters(inputs, state);
        }
        let mut gone = Vec::new();
        for (id, entry) in &mut self.0 {
            entry.tags.retain(|key, _| !knows_tags || required.tags.contains(key));
            match state.server(id) {
                Some(_) => {}
                None if entry.may_return(inputs.history().tombstones.get(id)) => {
                    entry.enter(Phase::Removed, now);
                }
                None => gone.push(id.clone()),
            }
        }
        gone.iter().for_each(|id| self.forget(id));
        self.assign_slots(inputs, state, required);
        self.expire(now);
        if let Some(Step::Remove { id, .. } | Step::Swap { out: id, class: Some(_), .. }) =
            plan.step.as_ref().map(|planned| &planned.step)
        {
            self.0.entry(id.clone()).and_modify(|entry| entry.may_be_removed = true);
        }
    }

    fn add_lost_voters(&mut self, inputs: &Inputs, state: &State) {
        for Tombstone { id, at, .. } in
            compat::ledger::lost_voters(inputs.history(), state, self.voter_slots())
        {
            let entry =
                RosterEntry { phase: Phase::Removed, slot: Slot::Assigned, ..RosterEntry::new(id, *at) };
            self.0.insert(id.clone(), entry);
        }
    }

    fn expire(&mut self, now: Time) {
        let mut removed: Vec<_> =
            self.removed().map(|it| (it.slot == Slot::Assigned, it.since, it.machine.id.clone())).collect();
        removed.sort_unstable();
        for (rank, (is_missing, since, id)) in removed.into_iter().rev().enumerate() {
            if rank >= REMOVED_MAX || (!is_missing && now.since(since) > REMOVED_FOR_MAX) {
                self.0.remove(&id);
            }
        }
    }

    /// The previous leader may have removed a silent server just before it failed.
    pub(super) fn inherited(mut self) -> Self {
        self.0.values_mut().for_each(|entry| entry.may_be_removed = entry.phase == Phase::Silent);
        self
    }

    pub(crate) fn removed(&self) -> impl Iterator<Item = &RosterEntry> {
        self.0.values().filter(|entry| entry.phase == Phase::Removed)
    }

    /// Adds what the next round must know.
    pub(super) fn inform(&self, evidence: &mut Evidence, stable_size: Option<usize>) {
        let silent =
            self.0.iter().filter(|(_, it)| matches!(it.phase, Phase::Silent | Phase::Held | Phase::Leaving));
        for (id, entry) in silent {
            evidence.voted.extend(entry.voted.then(|| id.clone()));
            evidence.replaced.extend((entry.slot == Slot::Surplus).then(|| id.clone()));
        }
        let lost = self.removed().find(|it| it.is_missing() && !it.never_votes);
        evidence.lost = lost.map(|entry| entry.machine.id.clone());
        evidence.voters_max =
            Some(self.voter_slots()).filter(|slots| *slots > 0 && Some(*slots) < stable_size);
    }
}

impl RosterEntry {
    fn new(id: &ServerId, now: Time) -> Self {
        Self {
            machine: Machine { id: id.clone(), name: id.as_str().into(), address: "".into() },
            phase: Phase::Joining,
            since: now,
            slot: Slot::Pending,
            tags: BTreeMap::new(),
            never_votes: false,
            voted: false,
            returned_at: None,
            grew_at: None,
            may_be_removed: false,
        }
    }

    fn observe(&mut self, inputs: &Inputs, server: &ServerState) {
        self.enter(self.next_phase(inputs, server), inputs.now);
        self.machine.address.clone_from(&server.address);
        // Once a server is down, the application may report a copy of it, under the name of another machine.
        if !server.name.is_empty() && (server.health.healthy || *self.machine.name == *server.id.as_str()) {
            self.machine.name.clone_from(&server.name);
        }
        let is_away = !server.health.healthy || inputs.overrides().is_blocked(&server.id, inputs.now);
        self.voted = server.is_voter() || (self.voted && is_away);
        // The configuration is committed, so no earlier removal is still under way.
        self.may_be_removed = false;
    }

    /// Returns the phase of a member.
    fn next_phase(&self, inputs: &Inputs, server: &ServerState) -> Phase {
        let overrides = inputs.overrides();
        let now = inputs.now;
        let is_held = overrides.stop_hold_remaining(&server.id, now).is_some()
            || [Some(&server.id), None]
                .into_iter()
                .any(|scope| overrides.maintenance_reason(scope, now).is_some());
        // The failure detector of a new leader needs time to agree with that of the previous one.
        let is_reported_dead = matches!(server.node_status, NodeStatus::Failed | NodeStatus::Left)
            || self.phase == Phase::Silent;
        let is_overdue =
            now.since(server.health.stable_since) >= UNHEALTHY_MAX && server.joining_for(now).is_none();
        match self.phase {
            _ if server.has_left() => Phase::Leaving,
            _ if is_held => Phase::Held,
            _ if server.health.healthy => Phase::Serving,
            _ if is_reported_dead && server.is_down() => Phase::Silent,
            Phase::Failing => Phase::Failing,
            _ if is_overdue => Phase::Failing,
            _ if self.slot == Slot::Pending => Phase::Joining,
            _ => Phase::Serving,
        }
    }

    /// Returns whether a server that is not a member was removed for silence. A removal that bypassed autopilot leaves
    /// no new tombstone, and counts as requested.
    fn may_return(&self, tombstone: Option<&Tombstone>) -> bool {
        let is_ours = self.phase == Phase::Removed
            || self.may_be_removed
            || tombstone.is_some_and(|it| it.at >= self.since);
        is_ours && self.phase != Phase::Leaving && tombstone.is_none_or(Tombstone::is_reversible)
    }

    fn enter(&mut self, phase: Phase, now: Time) {
        if phase != self.phase {
            let was_missing = self.is_missing();
            self.phase = phase;
            self.since = now;
            if was_missing && !self.is_missing() {
                self.returned_at = Some(now);
            }
        }
    }
}
