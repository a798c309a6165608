//! The part of a run that exports and imports the ledger.

use std::ops::RangeInclusive;
use std::time::Duration;

use raft_types::{Configuration, Time};

use super::Run;
use super::parts::Carried;
use crate::core::control::stop_holds::StopHolds;
use crate::core::control::transfers::Transfers;
use crate::core::control::unique_writes::recovered_as;
use crate::core::input::inputs::Inputs;
use crate::model::{Config, Ledger, LedgerError, Overrides, Phase, ServerState, State, Tombstone};

impl Run {
    pub(super) fn note_recovery(&mut self, configuration: &Configuration) {
        self.storage.recovered_as = recovered_as(configuration);
    }

    pub(super) const fn note_mark(&mut self, has_changed: bool) {
        self.storage.has_unstored_mark |= has_changed;
    }

    pub(super) const fn note_return(&mut self, has_returned: bool) {
        self.storage.has_unstored_return |= has_returned;
    }

    pub(crate) const fn note_promise(&mut self, has_changed: bool) {
        self.storage.has_unstored_promise |= has_changed;
    }

    pub(crate) const fn has_unstored_promise(&self) -> bool {
        self.storage.has_unstored_promise
    }

    pub(crate) const fn has_unstored_mark(&self) -> bool {
        self.storage.has_unstored_mark
    }

    /// Adds the tombstone of a coming removal to the ledgers that are exported, until it is taken back.
    pub(crate) fn set_next_tombstone(&mut self, tombstone: Tombstone) {
        self.storage.next_tombstone = Some(tombstone);
    }

    pub(crate) const fn take_next_tombstone(&mut self) -> Option<Tombstone> {
        self.storage.next_tombstone.take()
    }

    /// Returns whether a standby has become stable since the ledger was stored. The caller then stores it again,
    /// so that the next leader can use that standby at once.
    #[must_use]
    pub fn has_new_standby(&self, state: &State, stored_at: Time) -> bool {
        let is_new = |it: &ServerState| !it.is_voter() && it.is_stable(state.at) && it.stable_at > stored_at;
        self.schedule.wake.is_some() && self.moves_votes && state.servers.values().any(is_new)
    }

    /// Records that the application stored a ledger that was exported at this time.
    pub const fn stored(&mut self, at: Time) {
        self.autoscaling.stored();
        self.storage.stored_at = at;
        self.storage.has_unstored_promise = false;
        self.storage.has_unstored_mark = false;
        self.storage.has_unstored_return = false;
    }

    /// Returns whether a standby has become stable, a voter has gone down, or a server has become silent, returned or
    /// been marked since the ledger was stored.
    pub(crate) fn is_ledger_outdated(&self, state: &State) -> bool {
        let stored_at = self.storage.stored_at;
        let has_new_silence =
            self.roster().0.values().any(|it| it.phase == Phase::Silent && it.since > stored_at);
        // The next leader would count that voter as healthy until it has missed two checks.
        let has_new_failure = state
            .servers
            .values()
            .any(|it| it.is_voter() && it.is_down() && it.health.stable_since > stored_at);
        self.may_write
            && (self.storage.has_unstored_mark
                || self.storage.has_unstored_return
                || has_new_silence
                || has_new_failure
                || self.has_new_standby(state, stored_at))
    }

    /// Creates the ledger for the next leader.
    #[must_use]
    pub fn export(&self, state: &State, overrides: &Overrides, config: &Config, now: Time) -> Ledger {
        let mut history = self.history.clone();
        self.storage.next_tombstone.iter().for_each(|tombstone| history.add_tombstone(tombstone.clone()));
        let mut ledger = Ledger::new(state, history, overrides, config, now)
            .with_transfers(self.transfers.times())
            .with_promoter_memory(&self.carried.promoter_memory)
            .with_roster(self.roster())
            .with_listings(self.autoscaling.listings());
        ledger.stored.recovered_as = self.storage.recovered_as;
        ledger.stored.settled_voters = self.carried.settled_voters;
        ledger.stored.held = self.stop_holds.export(overrides);
        ledger
    }

    /// Imports the previous leader's ledger into this run, and into the inputs of its next round. The upper
    /// bound of `age` decides whether the ledger is too old. The lower bound is subtracted from the remaining time of
    /// overrides and rate limits, so that none expires early.
    ///
    /// If this leader has already observed the cluster, its observations take precedence. Earlier healthy time is
    /// then credited only to the stable standbys that have caught up with it in time.
    ///
    /// If the ledger is too old, is not from an earlier term, or fewer than half of its voters are members, only its
    /// health history is dropped, and the reason is returned.
    ///
    /// # Errors
    /// Fails if the ledger is corrupt, or belongs to another cluster (none of its voters is a member). Nothing is
    /// changed then.
    pub fn import(
        &mut self,
        ledger: &Ledger,
        age: RangeInclusive<Duration>,
        inputs: &mut Inputs,
    ) -> Result<Option<LedgerError>, LedgerError> {
        let takeover = ledger.take_over(inputs, *age.start(), *age.end())?;
        let promoter_memory = takeover.promoter_memory.clone();
        let refused = takeover.apply_to(inputs);
        self.transfers = Transfers::inherited(ledger.transfers(inputs.now, *age.start()));
        self.carry(Carried { settled_voters: ledger.stored.settled_voters, promoter_memory });
        self.stop_holds = StopHolds::import(&ledger.stored.held, &inputs.overrides);
        // The roster's times are compared with those of the tombstones, which age only if the health history is rejected.
        let elapsed = if refused.is_some() { *age.start().min(age.end()) } else { Duration::ZERO };
        let mut roster = ledger
            .roster(inputs.now, elapsed)
            .inherited(*age.end(), age.start().min(age.end()).saturating_sub(elapsed));
        if ledger.predates_recovery(inputs) {
            roster.note_recovery(inputs);
        }
        self.set_roster(roster);
        self.autoscaling.inherit(ledger.listings(inputs.now, *age.start().min(age.end())));
        self.inform(&inputs.view.configuration, inputs.now, &mut inputs.evidence);
        Ok(refused)
    }
}
