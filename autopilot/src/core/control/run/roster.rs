//! The part of a run that follows the servers' life cycles.

use raft_types::{Configuration, ServerId, Time};

use super::Run;
use crate::core::control::roster::tracked::Tracked;
use crate::core::control::round::Round;
use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::Inputs;
use crate::model::{Actor, Capacity, CapacityConfig, Finding, Machine, Overrides, RosterEntry, Slot};
use crate::notes;
use crate::promoter::Requirements;

impl Run {
    /// How many removed servers are called at once.
    pub(crate) const CALLS_MAX: usize = 16;

    /// Records the application's settings for the capacity, or `None` if they are unavailable or invalid.
    pub fn record_capacity_config(&mut self, config: Option<CapacityConfig>) {
        self.is_capacity_configured = config.is_some();
        self.capacity_config = config.unwrap_or(self.capacity_config);
    }

    /// Returns the findings of the latest [`Run::track`], about the cluster's size and its absent servers.
    #[must_use]
    pub fn findings(&self) -> &[Finding] {
        &self.roster_findings
    }

    /// Records where each server is in its life cycle after this round. Returns the capacity, if this server is a leader
    /// with a quorum.
    pub fn track(
        &mut self,
        inputs: &Inputs,
        evidence: &Evidence,
        round: &Round,
        required: &Requirements,
    ) -> Option<Capacity> {
        let (Round { state, plan, .. }, view) = (round, &inputs.view);
        let replicating = state.servers.values().filter(|it| it.is_healthy_voter() || it.is_unready_voter());
        let leads = view.leads_in(self.term) && replicating.count() >= state.quorum;
        if !leads || inputs.overrides_load_error().is_some() || !state.is_health_known() {
            return None;
        }
        let (settings, config) = (&self.settings(), self.capacity_config);
        let round = &Tracked { inputs, evidence, settings, state, plan, required, config };
        let before = self.roster.marks();
        if view.is_settled() {
            self.roster.update(round);
        }
        self.roster.note_unique_writes(round);
        self.has_unstored_mark |= self.roster.marks() != before;
        let mut capacity = self.roster.capacity(round);
        self.roster_findings = self.roster.findings(round, &capacity);
        if !self.is_capacity_configured || self.roster.is_empty() {
            return None;
        }
        if self.capacity_config.wanted_servers.is_some() {
            self.record_listings(&mut capacity, inputs.now);
        } else {
            self.listings.0.clear();
            self.unstored_listings.clear();
        }
        Some(capacity)
    }

    /// Without a stated size, no autoscaler is assumed, and a listing bars nothing. An unknown size may be a stated one.
    pub(super) fn inform_of_listings(
        &self,
        configuration: &Configuration,
        now: Time,
        evidence: &mut Evidence,
    ) {
        if self.capacity_config.wanted_servers.is_some() || !self.is_capacity_configured {
            self.listings.inform(configuration, &self.roster, now, evidence);
        }
    }

    /// Remembers the terminable machines, and holds back those that are not in the ledger yet.
    fn record_listings(&mut self, capacity: &mut Capacity, now: Time) {
        let before = self.listings.marks();
        // Nobody has seen a listing that has ended while it was held back.
        for id in &self.unstored_listings {
            if capacity.terminable.iter().all(|it| it.machine.id != *id) {
                self.listings.0.remove(id);
            }
        }
        let added = self.listings.record(&capacity.terminable, now);
        self.has_unstored_mark |= self.listings.marks() != before;
        // A run that may not write stores no ledger, and moves no vote either.
        if std::mem::take(&mut self.are_listings_stored) || !self.may_write {
            self.unstored_listings.clear();
        }
        if self.may_write {
            self.unstored_listings.extend(added);
        }
        capacity.terminable.retain(|it| !self.unstored_listings.contains(&it.machine.id));
    }

    /// Returns whether the next round lists a machine that the last one has held back.
    pub(crate) const fn can_list_more(&self) -> bool {
        self.are_listings_stored && !self.unstored_listings.is_empty()
    }

    /// Does all that must follow a round: [`Run::track`], [`Run::decided`] and [`Run::end_holds`]. Returns the capacity,
    /// and the servers whose holds have ended.
    #[doc(hidden)]
    pub fn conclude(
        &mut self,
        (inputs, evidence): (&Inputs, &Evidence),
        round: &mut Round,
        required: &Requirements,
        overrides: &mut Overrides,
    ) -> (Option<Capacity>, Vec<ServerId>) {
        let capacity = self.track(inputs, evidence, round, required);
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
        self.roster.removed().map(|entry| &entry.machine).filter(move |Machine { id, address, .. }| {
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
        let first = self.calls.checked_rem(servers.len()).unwrap_or(0);
        servers.rotate_left(first);
        servers.truncate(Self::CALLS_MAX);
        self.calls = first + servers.len();
        servers
    }

    /// Makes the removal of a silent server final. Returns false if it was not removed for silence.
    pub fn dismiss(&mut self, id: &ServerId, by: &Actor) -> bool {
        let may_return = self.roster.removed().any(|entry| entry.machine.id == *id);
        self.roster.forget(id);
        self.history_mut().dismissed(id, by) || may_return
    }

    /// Returns whether something is lost at a failover unless the ledger is stored. A leader that removes dead servers
    /// must assume that its predecessor did, and it cannot readmit those.
    #[cfg(feature = "tokio")]
    pub(crate) fn needs_ledger(&self, overrides: &Overrides) -> bool {
        let removes_servers =
            self.may_write && self.config().is_some_and(|config| config.cleanup_dead_servers);
        removes_servers
            || !overrides.is_empty()
            || !self.promoter_memory.is_empty()
            || !self.history().tombstones.is_empty()
    }

    /// Returns the findings for an engine that cannot call removed servers.
    #[must_use]
    pub fn not_readmitted(&self) -> Vec<Finding> {
        let relevant = self
            .roster
            .removed()
            .filter(|it| it.slot == Slot::Assigned || self.known.is_alive(&it.machine.id));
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
