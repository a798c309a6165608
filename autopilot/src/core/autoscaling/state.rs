//! What a leader keeps about machines from round to round, beside the slots in its roster.

use raft_types::{Configuration, ServerId, Time};

use super::tracked::Tracked;
use crate::core::input::evidence::Evidence;
use crate::model::{Capacity, CapacityConfig, Finding, Listings, Roster};

#[derive(Clone, Debug, Default)]
pub(crate) struct Autoscaling {
    /// The application's last valid settings.
    config: CapacityConfig,
    /// Whether its latest response was missing or invalid.
    is_config_unknown: bool,
    listings: Listings,
    /// The servers that are not listed yet, because the next leader would not know of it.
    held_back: Vec<ServerId>,
    /// Whether the ledger was stored since the last of those was added.
    is_stored: bool,
    findings: Vec<Finding>,
}

impl Autoscaling {
    pub(crate) fn configure(&mut self, config: Option<CapacityConfig>) {
        self.is_config_unknown = config.is_none();
        self.config = config.unwrap_or(self.config);
    }

    pub(crate) const fn config(&self) -> CapacityConfig {
        self.config
    }

    pub(crate) fn findings(&self) -> &[Finding] {
        &self.findings
    }

    pub(crate) const fn listings(&self) -> &Listings {
        &self.listings
    }

    pub(crate) fn inherit(&mut self, listings: Listings) {
        self.listings = listings;
    }

    /// Records that the ledger was stored.
    pub(crate) const fn stored(&mut self) {
        self.is_stored = true;
    }

    /// Returns whether the next round lists a machine that the last one has held back.
    pub(crate) const fn can_list_more(&self) -> bool {
        self.is_stored && !self.held_back.is_empty()
    }

    /// Tells the next round which members are listed. Without a stated size, no autoscaler is assumed, and a listing bars
    /// nothing. An unknown size may be a stated one.
    pub(crate) fn inform(
        &self,
        configuration: &Configuration,
        roster: &Roster,
        now: Time,
        evidence: &mut Evidence,
    ) {
        if self.config.wanted_servers.is_some() || self.is_config_unknown {
            self.listings.inform(configuration, roster, now, evidence);
        }
    }

    /// Returns which machines to start and to terminate after this round, if that is known.
    pub(crate) fn advise(
        &mut self,
        roster: &Roster,
        round: &Tracked<'_>,
        may_write: bool,
    ) -> Option<Capacity> {
        let mut capacity = roster.capacity(round);
        self.findings = roster.findings(round, &capacity);
        if self.is_config_unknown || roster.is_empty() {
            return None;
        }
        if self.config.wanted_servers.is_some() {
            self.record_listings(&mut capacity, round.inputs.now, may_write);
        } else {
            self.listings.0.clear();
            self.held_back.clear();
        }
        Some(capacity)
    }

    /// Remembers the terminable machines, and holds back those that are not in the ledger yet.
    fn record_listings(&mut self, capacity: &mut Capacity, now: Time, may_write: bool) {
        // Nobody has seen a listing that has ended while it was held back.
        for id in &self.held_back {
            if capacity.terminable.iter().all(|it| it.machine.id != *id) {
                self.listings.0.remove(id);
            }
        }
        let added = self.listings.record(&capacity.terminable, now);
        // A run that may not write stores no ledger, and moves no vote either.
        if std::mem::take(&mut self.is_stored) || !may_write {
            self.held_back.clear();
        }
        if may_write {
            self.held_back.extend(added);
        }
        capacity.terminable.retain(|it| !self.held_back.contains(&it.machine.id));
    }
}
