//! The part of a run that decides when to update, to reconcile and to probe.

use std::time::Duration;

use raft_types::Time;

use super::parts::Schedule;
use super::{Run, Trigger};
use crate::core::control::wake::{Latest, Wake};
use crate::core::input::inputs::Mode;
use crate::core::reconcile::faulty_leader;
use crate::core::update::returning;
use crate::model::{Action, Overrides, Plan, Reason, State, Step};

/// The bounds of the time between two periodic probes, which otherwise is the reconcile interval.
const PROBE_INTERVAL_MIN: Duration = Duration::from_secs(5);
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The poll interval while a server that rejoined after its removal is awaiting promotion.
const REJOIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The shortest pause before an extra update.
const EXTRA_UPDATE_DELAY_MIN: Duration = Duration::from_millis(5);

impl Run {
    /// Enables or disables fast repair (see [`Builder::fast_repair`](crate::Builder::fast_repair)), before the
    /// first round. The caller must use [`Run::extra_update`] and [`Run::check_repair`].
    #[must_use]
    pub fn with_fast_repair(mut self, enabled: bool) -> Self {
        let Schedule { started, update_interval, reconcile_interval, .. } = self.schedule;
        self.schedule.wake = enabled.then(|| Wake::new(started, update_interval, reconcile_interval));
        self
    }

    pub(crate) const fn update_interval(&self) -> Duration {
        self.schedule.update_interval
    }

    /// If an update is needed before the update interval has passed, returns the delay until then and the cause.
    #[must_use]
    pub fn early_update(
        &self,
        state: &State,
        plan: &Plan,
        overrides: &Overrides,
        now: Time,
    ) -> Option<(Duration, Trigger)> {
        let mut decisions = plan.decisions.iter();
        let must_transfer = faulty_leader::cause(state).is_some()
            && decisions.any(|it| it.action == Action::Transfer && it.reason == Reason::NextRound);
        let urgent = (must_transfer.then_some(now))
            .or_else(|| self.extra_update(state, plan, overrides))
            .map(|at| (at.since(now).max(EXTRA_UPDATE_DELAY_MIN), Trigger::Repair));
        let returned = self.awaits_vote(state, now).then_some((REJOIN_POLL_INTERVAL, Trigger::Return));
        urgent.into_iter().chain(returned).min_by_key(|(pause, _)| *pause)
    }

    /// Returns the mode of the next round.
    #[must_use]
    pub fn mode(&self, now: Time) -> Mode {
        if now >= self.schedule.next_reconcile { Mode::Reconcile } else { Mode::Watch }
    }

    /// Records a reconciliation and schedules the next one an interval later.
    pub fn reconciled(&mut self, now: Time) {
        self.schedule.next_reconcile = now + self.schedule.reconcile_interval;
        self.record_deferral(None);
    }

    pub(in crate::core::control) fn record_deferral(&mut self, step: Option<&Step>) {
        if let Some(wake) = &mut self.schedule.wake {
            wake.record_deferral(step);
        }
    }

    /// Makes the next update a reconcile, because the members or the overrides have changed. With fast repair, that
    /// update also runs early.
    pub fn reconcile_soon(&mut self, now: Time) {
        self.reconcile_at_next_update(now);
        if let Some(wake) = &mut self.schedule.wake {
            wake.record_change(now);
        }
    }

    pub(in crate::core::control) const fn reconcile_at_next_update(&mut self, now: Time) {
        self.schedule.next_reconcile = now;
    }

    /// Returns whether a removed server whose vote is needed has just rejoined, so that the next reconciliation should
    /// run early.
    #[must_use]
    pub fn awaits_vote(&self, state: &State, now: Time) -> bool {
        self.config()
            .is_some_and(|config| returning::needs_early_reconcile(&self.history, config, state, now))
    }

    /// Makes the next update a reconcile if the leader should transfer leadership because it is unhealthy.
    pub fn check_leader(&mut self, state: &State) {
        if faulty_leader::cause(state).is_some() {
            self.reconcile_at_next_update(state.at);
        }
    }

    /// Returns when to run an update ahead of schedule, because a step may then be possible. `state` and `plan` are those
    /// of the latest round. The time may have passed.
    #[must_use]
    pub fn extra_update(&self, state: &State, plan: &Plan, overrides: &Overrides) -> Option<Time> {
        let wake = self.schedule.wake.as_ref().filter(|_| self.may_wake())?;
        wake.next_update(Latest { state, plan, overrides, history: &self.history })
    }

    /// Call this at the start of each update, before [`Run::check_leader`]. It makes the update a reconcile if a step
    /// waits for nothing else. It postpones a reconcile while a voter that was approved to stop restarts, until that voter
    /// has been unhealthy for one and a half reconcile intervals.
    pub fn check_repair(&mut self, state: &State, plan: &Plan, overrides: &Overrides, now: Time) {
        let may_wake = self.may_wake();
        let Some(wake) = &mut self.schedule.wake else { return };
        let latest = Latest { state, plan, overrides, history: &self.history };
        if wake.begin_update(latest, now) && may_wake {
            self.schedule.next_reconcile = now;
        } else if self.moves_votes && wake.awaits_restart(latest) {
            self.schedule.next_reconcile =
                self.schedule.next_reconcile.max(now + self.schedule.update_interval / 2);
        }
    }

    /// Without `removal.swap`, autopilot keeps the pace of hashicorp/raft-autopilot.
    fn may_wake(&self) -> bool {
        self.may_write && self.config().is_some_and(|config| config.removal.swap)
    }

    /// Returns whether the periodic probe is due, and if so schedules the next one.
    pub fn probe_due(&mut self, now: Time) -> bool {
        let interval = self.schedule.reconcile_interval.clamp(PROBE_INTERVAL_MIN, PROBE_INTERVAL_MAX);
        // Updates are not exactly periodic, and missing one would add a whole update interval.
        let due = now.since(self.schedule.last_probe) + self.schedule.update_interval / 2 >= interval;
        if due {
            self.schedule.last_probe = now;
        }
        due
    }

    /// Returns whether the plan is too old to apply: its inputs are more than an update interval old.
    #[must_use]
    pub fn is_outdated(&self, plan: &Plan, now: Time) -> bool {
        now.since(plan.at) > self.schedule.update_interval
    }
}
