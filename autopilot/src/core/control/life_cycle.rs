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
//!
//! | phase | the server | counts as missing |
//! |---|---|---|
//! | joining | is new, and has not been healthy yet | no |
//! | serving | is healthy, or was in the last five minutes | no |
//! | held | is under a stop hold or in a maintenance window | no |
//! | failing | is not reported as dead, but has been unhealthy for five minutes | unless `missing_after` is longer |
//! | silent | does not respond, and is reported as dead | after `missing_after` |
//! | removed | was removed for silence, automatically or by a requested cleanup, or dropped by a recovery | likewise |
//! | leaving | is reported as having left, but is still a member | under a stated size |
//!
//! The roster remembers up to 128 removed servers, each until it is no longer missing and 72 hours have passed. At each update
//! the leader calls 16 of them (`Cluster::identify`). One that responds with its own id and this cluster's is readmitted as a
//! non-voter (`responds-again`), with its overrides and flap count. That waits while autopilot is paused or a member has its
//! address. The node admits them through gossip instead, even during a pause.
//!
//! The finding `not-readmitted` names:
//!
//! * a server that the application (`may_readmit`) has kept out for 20 s;
//! * on etcd and openraft, which cannot call a removed server, each one that runs or has not been replaced;
//! * a server that is reported as alive after it was removed as `Left`;
//! * a new server that starts only after its removal, and must join again.
//!
//! The last 256 removed servers have a tombstone, and an override for a removed server ends when that is evicted. A tombstone
//! is no permanent ban, because restarting is how every server rejoins, including one that left voluntarily.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_types::{Configuration, ServerId, Time};

use super::stored;
use crate::core::autoscaling::tracked::Tracked;
use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::Inputs;
use crate::model::{
    Ledger, Machine, NodeStatus, Phase, Roster, RosterEntry, ServerState, Slot, State, Step, Tombstone,
};

/// How long a running member may be unhealthy, or a new one make no progress, before it counts as missing.
const UNHEALTHY_MAX: Duration = Duration::from_secs(5 * 60);
/// How many removed servers are remembered.
const REMOVED_MAX: usize = 128;
/// How long a removed server is remembered, unless it has a slot or unique writes.
const REMOVED_FOR_MAX: Duration = Duration::from_secs(72 * 3_600);

impl Roster {
    /// Follows a round on a committed configuration.
    pub(crate) fn update(&mut self, round: &Tracked<'_>) {
        let Tracked { inputs, state, plan, required, config, .. } = *round;
        let now = inputs.now;
        let is_first = self.is_empty();
        let knows_tags = plan.promoter_fault(state).is_none();
        let domain_key = round.domain_key().map(str::to_owned);
        let tag_keys: BTreeSet<&String> = required.tags.iter().chain(&domain_key).collect();
        for server in state.servers.values() {
            let entry = self.0.entry(server.id.clone()).or_insert_with(|| RosterEntry::new(&server.id, now));
            entry.observe(inputs, server);
            entry.is_succeeded = server.node_status != NodeStatus::Alive
                && (entry.is_succeeded || round.promotes_successor_of(server));
            // The application may have forgotten the metadata of a dead server.
            if knows_tags && (server.health.healthy || !server.meta.is_empty()) {
                let tag = |key: &&String| Some(((*key).clone(), server.meta.get(*key)?.clone()));
                entry.tags = tag_keys.iter().filter_map(tag).collect();
                // The stated size was chosen without it, as before the restore of an older policy.
                if entry.never_votes && !server.is_permanent_nonvoter() && config.wanted_servers.is_some() {
                    (entry.slot, entry.was_missing) = (Slot::Pending, false);
                }
                entry.never_votes = server.is_permanent_nonvoter();
            }
            if is_first && (server.is_voter() || (server.health.healthy && !round.is_stated_for(entry))) {
                entry.slot = Slot::Assigned;
            }
        }
        if is_first {
            self.add_lost_voters(inputs, state);
        }
        let mut gone = Vec::new();
        for (id, entry) in &mut self.0 {
            entry.tags.retain(|key, _| !knows_tags || tag_keys.contains(key));
            match state.server(id) {
                Some(_) => {}
                None if entry.may_return(inputs.history.tombstones.get(id)) => {
                    entry.enter(Phase::Removed, now);
                }
                None => gone.push(id.clone()),
            }
            entry.time_absence(inputs, config.missing_after);
        }
        for id in gone {
            let reminder = self.0[&id].reminder(now);
            self.forget(&id);
            self.0.extend(reminder.map(|it| (id, it)));
        }
        self.note_reuse(round);
        self.assign_slots(round);
        self.expire(now);
        if let Some(Step::Remove { id, .. } | Step::Swap { out: id, class: Some(_), .. }) =
            plan.step.as_ref().map(|planned| &planned.step)
        {
            self.0.entry(id.clone()).and_modify(|entry| entry.may_be_removed = true);
        }
    }

    fn add_lost_voters(&mut self, inputs: &Inputs, state: &State) {
        for Tombstone { id, at, .. } in stored::lost_voters(&inputs.history, state, self.voter_slots()) {
            let entry =
                RosterEntry { phase: Phase::Removed, slot: Slot::Assigned, ..RosterEntry::new(id, *at) };
            self.0.insert(id.clone(), entry);
        }
    }

    fn expire(&mut self, now: Time) {
        let mut removed: Vec<_> = self
            .removed()
            .map(|it| {
                (it.slot == Slot::Assigned || it.unique_writes.is_some(), it.since, it.machine.id.clone())
            })
            .collect();
        removed.sort_unstable();
        for (rank, (is_needed, since, id)) in removed.into_iter().rev().enumerate() {
            if rank >= REMOVED_MAX || (!is_needed && now.since(since) > REMOVED_FOR_MAX) {
                self.0.remove(&id);
            }
        }
    }

    /// Takes over the roster of a ledger of at most this age. Its times do not include `uncounted`.
    pub(crate) fn inherited(mut self, age: Duration, uncounted: Duration) -> Self {
        for entry in self.0.values_mut() {
            // The previous leader may have removed a silent server just before it failed.
            entry.may_be_removed = entry.phase == Phase::Silent;
            entry.absent_since = stored::absent_since(entry).map(|at| at - uncounted);
            // In a longer time, the server may have returned unobserved.
            entry.is_succeeded &= age <= Ledger::AGE_MAX;
        }
        self
    }

    /// Adds what the next round must know.
    pub(crate) fn inform(&self, configuration: &Configuration, evidence: &mut Evidence) {
        // A voter may have been swapped out before it was reported as dead.
        for (id, entry) in self.0.iter().filter(|(_, it)| it.voted || it.is_demoted) {
            if configuration.server(id).is_some() && !configuration.is_voter(id) {
                evidence.voted.insert(id.clone());
                evidence.demoted.extend(entry.is_demoted.then(|| id.clone()));
            }
        }
        let silent =
            self.0.iter().filter(|(_, it)| matches!(it.phase, Phase::Silent | Phase::Held | Phase::Leaving));
        for (id, entry) in silent {
            evidence.voted.extend(entry.voted.then(|| id.clone()));
            // It has passed its slot on, or has failed while it waited for one.
            let is_extra = entry.slot == Slot::Surplus || !entry.may_replace.is_empty();
            evidence.replaced.extend(is_extra.then(|| id.clone()));
        }
        // A removal need not wait until the server is missing, and has passed its slot on.
        let joined =
            self.0.values().filter(|it| (it.slot, it.phase) == (Slot::Pending, Phase::Serving)).count();
        let mut absent: Vec<_> =
            self.assigned().filter(|it| matches!(it.phase, Phase::Silent | Phase::Removed)).collect();
        absent.sort_by_key(|it| it.absent_since);
        evidence.replaced.extend(absent.iter().take(joined).map(|it| it.machine.id.clone()));
        let lost = self.removed().find(|it| it.slot == Slot::Assigned && !it.never_votes);
        evidence.lost = lost.map(|entry| entry.machine.id.clone());
        evidence.succeeded =
            self.0.iter().filter(|(_, it)| it.is_succeeded).map(|(id, _)| id.clone()).collect();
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
            absent_since: None,
            is_overdue: false,
            was_missing: false,
            missing_at: None,
            is_reused: false,
            is_stop_approved: false,
            growth: 0,
            may_replace: BTreeSet::new(),
            unique_writes: None,
            is_succeeded: false,
            may_be_removed: false,
            is_demoted: false,
        }
    }

    /// Returns what is kept of a server that is gone. Removing one that is down gives up its unique writes, but one that runs
    /// takes them along. Without an address, it is neither readmitted nor listed.
    fn reminder(&self, now: Time) -> Option<Self> {
        let unique_writes =
            self.unique_writes.filter(|_| !matches!(self.phase, Phase::Silent | Phase::Leaving))?;
        Some(Self {
            machine: Machine { address: "".into(), ..self.machine.clone() },
            phase: Phase::Removed,
            absent_since: Some(Time::ZERO),
            is_overdue: true,
            unique_writes: Some(unique_writes),
            ..Self::new(&self.machine.id, now)
        })
    }

    fn observe(&mut self, inputs: &Inputs, server: &ServerState) {
        self.enter(self.next_phase(inputs, server), inputs.now);
        self.machine.address.clone_from(&server.address);
        // Once a server is down, the application may report a copy of it, under the name of another machine.
        if !server.name.is_empty() && (server.health.healthy || *self.machine.name == *server.id.as_str()) {
            self.machine.name.clone_from(&server.name);
        }
        let is_away = !server.health.healthy
            || server.health.is_suspect()
            || inputs.overrides.is_blocked(&server.id, inputs.now);
        self.voted = server.is_voter() || (self.voted && is_away);
        let stabilization = inputs.config.as_ref().map(|it| it.server_stabilization_time).unwrap_or_default();
        let is_drained = inputs.overrides.drained.contains_key(&server.id);
        if server.is_voter() || is_drained || server.health.is_stable(stabilization, inputs.now) {
            self.is_demoted = false;
        } else if self.voted && server.is_down() {
            self.is_demoted = true;
        }
        if server.health.healthy {
            self.absent_since = None;
            self.is_stop_approved = false;
        }
        self.is_stop_approved |= inputs.overrides.is_held(&server.id, inputs.now);
        // The configuration is committed, so no earlier removal is still under way.
        self.may_be_removed = false;
    }

    fn time_absence(&mut self, inputs: &Inputs, missing_after: Duration) {
        let is_absent = matches!(self.phase, Phase::Failing | Phase::Silent | Phase::Removed);
        // A removed server has no phase for that, but may be in maintenance too.
        if is_held(inputs, &self.machine.id) && !(self.phase == Phase::Removed && self.is_overdue) {
            self.absent_since = is_absent.then_some(inputs.now);
        } else if is_absent {
            let elapsed = if self.phase == Phase::Failing { UNHEALTHY_MAX } else { Duration::ZERO };
            self.absent_since.get_or_insert(inputs.now - elapsed);
        }
        self.is_overdue =
            is_absent && self.absent_since.is_some_and(|at| inputs.now.since(at) >= missing_after);
    }

    /// Returns the phase of a member.
    fn next_phase(&self, inputs: &Inputs, server: &ServerState) -> Phase {
        let now = inputs.now;
        // The failure detector of a new leader needs time to agree with that of the previous one.
        let is_reported_dead = matches!(server.node_status, NodeStatus::Failed | NodeStatus::Left)
            || self.phase == Phase::Silent;
        let is_failing =
            now.since(server.health.stable_since) >= UNHEALTHY_MAX && server.joining_for(now).is_none();
        match self.phase {
            _ if server.has_left() => Phase::Leaving,
            _ if is_held(inputs, &server.id) => Phase::Held,
            _ if server.health.healthy => Phase::Serving,
            _ if is_reported_dead && server.is_down() => Phase::Silent,
            Phase::Failing => Phase::Failing,
            _ if is_failing => Phase::Failing,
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

    pub(super) fn enter(&mut self, phase: Phase, now: Time) {
        if phase != self.phase {
            self.phase = phase;
            self.since = now;
        }
    }
}

/// Returns whether the server's downtime is expected.
fn is_held(inputs: &Inputs, id: &ServerId) -> bool {
    let (overrides, now) = (&inputs.overrides, inputs.now);
    overrides.is_held(id, now)
        || [Some(id), None].into_iter().any(|scope| overrides.maintenance_reason(scope, now).is_some())
}
