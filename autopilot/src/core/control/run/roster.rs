//! The part of a run that follows the servers' life cycles.

use raft_types::{Configuration, ServerId, Time};

use super::Run;
use crate::core::autoscaling::tracked::Tracked;
use crate::core::control::round::Round;
use crate::core::input::inputs::Inputs;
use crate::model::{Actor, Capacity, CapacityConfig, Finding, Machine, Overrides, Roster, RosterEntry, Slot};
use crate::notes;
use crate::promoter::Requirements;

impl Run {
    /// How many removed servers are called at once.
    pub(crate) const CALLS_MAX: usize = 16;

    /// Records the application's settings for the capacity, or `None` if they are unavailable or invalid.
    pub fn record_capacity_config(&mut self, config: Option<CapacityConfig>) {
        self.autoscaling.configure(config);
    }

    /// Returns the findings of the latest [`Run::track`], about the cluster's size and its absent servers.
    #[must_use]
    pub fn findings(&self) -> &[Finding] {
        self.autoscaling.findings()
    }

    /// Records where each server is in its life cycle after this round. Returns the capacity, if this server is a leader
    /// with a quorum.
    pub fn track(&mut self, inputs: &Inputs, round: &Round, required: &Requirements) -> Option<Capacity> {
        let (Round { state, plan, .. }, view) = (round, &inputs.view);
        let replicating = state.servers.values().filter(|it| it.is_healthy_voter() || it.is_unready_voter());
        let leads = view.leads_in(self.term) && replicating.count() >= state.quorum;
        if !leads || inputs.overrides_load_error.is_some() || !state.is_health_known() {
            return None;
        }
        let (settings, config) = (&self.settings(), self.capacity_config());
        let round = &Tracked { inputs, settings, state, plan, required, config };
        let (roster, autoscaling) = (&mut self.members.roster, &mut self.autoscaling);
        let before = (roster.marks(), autoscaling.listings().marks());
        let is_absent = |id| roster.0.get(id).is_some_and(|it| it.absent_since.is_some());
        let has_return = state.servers.values().any(|it| it.health.healthy && is_absent(&it.id));
        if view.is_settled() {
            roster.update(round);
        }
        roster.note_unique_writes(round);
        let capacity = autoscaling.advise(roster, round, self.may_write);
        let has_new_mark = (roster.marks(), autoscaling.listings().marks()) != before;
        self.note_mark(has_new_mark);
        self.note_return(has_return);
        capacity
    }

    /// Returns whether the next round lists a machine that the last one has held back.
    pub(crate) const fn can_list_more(&self) -> bool {
        self.autoscaling.can_list_more()
    }

    pub(crate) const fn capacity_config(&self) -> CapacityConfig {
        self.autoscaling.config()
    }

    pub(crate) const fn roster(&self) -> &Roster {
        &self.members.roster
    }

    pub(crate) fn set_roster(&mut self, roster: Roster) {
        self.members.roster = roster;
    }

    /// Does all that must follow a round: [`Run::track`], [`Run::decided`] and [`Run::end_holds`]. Returns the capacity,
    /// and the servers whose holds have ended.
    pub fn conclude(
        &mut self,
        inputs: &Inputs,
        round: &mut Round,
        required: &Requirements,
        overrides: &mut Overrides,
    ) -> (Option<Capacity>, Vec<ServerId>) {
        let capacity = self.track(inputs, round, required);
        self.decided(round);
        let ended = self.end_holds(overrides, &round.state);
        // The reconciliation stores the ledger.
        if !ended.is_empty() {
            self.reconcile_soon(inputs.now);
        }
        (capacity, ended)
    }

    /// Returns the servers that were removed for silence, and may be readmitted now if they respond. That evicts no
    /// member.
    pub fn readmittable<'a>(
        &'a self,
        configuration: &'a Configuration,
        overrides: &Overrides,
        now: Time,
    ) -> impl Iterator<Item = &'a Machine> + use<'a> {
        let is_active = self.may_write && overrides.pause_reason(now).is_none();
        self.roster().removed().map(|entry| &entry.machine).filter(move |Machine { id, address, .. }| {
            let is_free = configuration.server(id).is_none() && configuration.server_at(address).is_none();
            is_active && is_free && !address.as_str().is_empty()
        })
    }

    /// Returns the next few of the [readmittable](Run::readmittable) servers, in rotation.
    pub fn next_calls(
        &mut self,
        configuration: &Configuration,
        overrides: &Overrides,
        now: Time,
    ) -> Vec<Machine> {
        let mut servers: Vec<_> = self.readmittable(configuration, overrides, now).cloned().collect();
        let first = self.members.calls.checked_rem(servers.len()).unwrap_or(0);
        servers.rotate_left(first);
        servers.truncate(Self::CALLS_MAX);
        self.members.calls = first + servers.len();
        servers
    }

    /// Makes the removal of a silent server final. Returns false if it was not removed for silence.
    pub fn dismiss(&mut self, id: &ServerId, by: &Actor) -> bool {
        let may_return = self.roster().removed().any(|entry| entry.machine.id == *id);
        self.members.roster.forget(id);
        self.history.dismissed(id, by) || may_return
    }

    /// Returns whether something is lost at a failover unless the ledger is stored. A leader that removes dead servers
    /// must assume that its predecessor did, and it cannot readmit those.
    #[cfg(feature = "tokio")]
    pub(crate) fn needs_ledger(&self, overrides: &Overrides) -> bool {
        let removes_servers =
            self.may_write && self.config().is_some_and(|config| config.cleanup_dead_servers);
        removes_servers
            || !overrides.is_empty()
            || !self.carried.promoter_memory.is_empty()
            || !self.history.tombstones.is_empty()
    }

    /// Returns the findings for an engine that cannot call removed servers.
    #[must_use]
    pub fn not_readmitted(&self) -> Vec<Finding> {
        let relevant = self
            .roster()
            .removed()
            .filter(|it| it.slot == Slot::Assigned || self.known().is_alive(&it.machine.id));
        let finding = |RosterEntry { machine, .. }: &RosterEntry| {
            let text = format!(
                "{} was removed for silence, and this engine cannot readmit it; if it returns, add it again",
                machine.name
            );
            Finding::new(notes::NOT_READMITTED, text).about(machine.id.clone())
        };
        relevant.take(Self::CALLS_MAX).map(finding).collect()
    }
}
