//! When to run an update ahead of its interval, so that no step waits for a tick. This is the mode `fast_repair`.
//!
//! A step runs when its last obstacle expires, and the next one when that has committed. This module only decides when to
//! look; each update applies every rule as usual.
//!
//! An extra update runs at the end of each wait, such as a stabilization time or a grace period. Two things have no timer, and
//! are polled: a new server's first healthy check, and the application's report of a death.
//!
//! No step runs early while a voter:
//!
//! * is suspect;
//! * has been silent for less than 2 s, or one update interval if that is longer; or
//! * responds, but has been unhealthy for less than 10 s.
//!
//! While a voter whose stop was approved has been unhealthy for less than 15 s, autopilot only replaces or demotes other voters
//! that are down, so that a restart moves no vote.
//!
//! A step that the gate or an alarm has stopped is retried at the reconcile interval. If `fast_repair` or `removal.swap` is
//! off, every step waits for that interval, or for the update after the previous step.

use std::time::Duration;

use raft_types::{ServerId, Time};

use crate::core::input::contact::{Contact, HUNG_AFTER, REPLACED_AFTER};
use crate::model::{Action, HealthReason, History, Overrides, Plan, Reason, ServerState, State, Step};

/// The shortest pause between two polls for something that has no timer.
const POLL_MIN: Duration = Duration::from_millis(100);
/// A longer wait is polled less often, which adds at most this fraction to it.
const POLL_DIVISOR: u32 = 8;

/// Schedules the extra updates.
#[derive(Clone, Debug)]
pub(super) struct Wake {
    /// When autopilot started, from which the silence of a server that never responded is counted.
    started: Time,
    update_interval: Duration,
    /// How long a voter whose stop was approved may take to restart.
    restart_time: Duration,
    /// When the last update began.
    checked_at: Time,
    /// When the members or the overrides last changed.
    changed_at: Option<Time>,
    /// The step that the last reconciliation chose but could not take. Only a regular one tries it again.
    deferred: Option<(ServerId, Action)>,
}

/// The results of the latest round.
#[derive(Clone, Copy)]
pub(super) struct Latest<'a> {
    pub(super) state: &'a State,
    pub(super) plan: &'a Plan,
    pub(super) overrides: &'a Overrides,
    pub(super) history: &'a History,
}

impl Wake {
    pub(super) fn new(started: Time, update_interval: Duration, reconcile_interval: Duration) -> Self {
        let restart_time = reconcile_interval + reconcile_interval / 2;
        Self { started, update_interval, restart_time, checked_at: started, changed_at: None, deferred: None }
    }

    /// Returns when to run the next extra update. The time may have passed.
    pub(super) fn next_update(&self, latest: Latest<'_>) -> Option<Time> {
        let Latest { state, plan, .. } = latest;
        if self.is_step_due(latest) {
            return Some(state.at);
        }
        let mut times = Vec::new();
        times.extend(self.changed_at.map(|at| at + POLL_MIN));
        for decision in &plan.decisions {
            // A grace period, a cool-down, a suspension or a pause ends.
            times.extend(decision.reason.left().map(|left| plan.at + left));
            // Only the application knows when it will report the death.
            if decision.reason == Reason::ReportedAlive
                && let Some(voter) = state.server(&decision.server)
            {
                times.push(next_poll(state.at, self.silence(voter, state.at)));
            }
        }
        let has_standby = state.servers.values().any(|it| is_potential_voter(it) && it.health.healthy);
        for server in state.servers.values() {
            if is_potential_voter(server) {
                times.extend(self.next_check_of_nonvoter(latest, server));
            } else if server.is_voter() && !server.health.healthy {
                times.extend(self.certain_at(latest, server));
            } else if server.is_voter() && has_standby {
                times.extend(self.next_check_of_suspect(latest, server));
            }
        }
        times.into_iter().filter(|at| *at > self.checked_at).min()
    }

    /// Records the start of an update, and returns whether it must reconcile.
    pub(super) fn begin_update(&mut self, latest: Latest<'_>, now: Time) -> bool {
        let is_due = self.is_step_due(latest);
        self.checked_at = now;
        is_due
    }

    pub(super) const fn record_change(&mut self, now: Time) {
        self.changed_at = Some(now);
    }

    pub(super) fn record_deferral(&mut self, step: Option<&Step>) {
        self.deferred = step.map(|step| (step.id().clone(), step.action()));
    }

    /// Returns whether a voter whose stop was approved may still be restarting. Even a regular reconciliation then waits,
    /// so that the restart moves no vote.
    pub(super) fn awaits_restart(&self, latest: Latest<'_>) -> bool {
        let state = latest.state;
        let mut held = state.servers.values().filter(|it| it.is_voter() && is_held(latest, it));
        held.any(|voter| self.is_in_doubt(latest, voter)) && !self.replaces_another_voter(latest)
    }

    /// Returns whether the next step takes the vote of a voter that is down without approval. No restart delays that.
    fn replaces_another_voter(&self, latest: Latest<'_>) -> bool {
        let Latest { state, plan, overrides, .. } = latest;
        let Some(next) = plan.decisions.iter().find(|it| it.reason == Reason::NextRound) else {
            return false;
        };
        state.servers.values().filter(|it| it.is_voter() && it.is_down()).any(|voter| {
            let is_expected =
                is_held(latest, voter) || overrides.maintenance_reason(Some(&voter.id), state.at).is_some();
            let is_affected =
                next.server == voter.id || matches!(next.action, Action::Swap | Action::Promote);
            is_affected && !is_expected && !self.is_in_doubt(latest, voter)
        })
    }

    /// Returns whether a step waits for nothing but a reconciliation.
    fn is_step_due(&self, latest: Latest<'_>) -> bool {
        let Latest { state, plan, .. } = latest;
        let Some(next) = plan.decisions.iter().find(|it| it.reason == Reason::NextRound) else {
            return false;
        };
        // The last update got no state, so another one right now would fail too.
        if state.at < self.checked_at {
            return false;
        }
        if self.deferred.as_ref().is_some_and(|(id, action)| *id == next.server && *action == next.action) {
            return false;
        }
        // The step may be a reaction to a blip.
        let mut others = state.servers.values().filter(|it| it.is_voter() && !is_held(latest, it));
        !others.any(|voter| self.is_in_doubt(latest, voter)) && !self.awaits_restart(latest)
    }

    /// Returns whether the voter fails a check, but has not done so for long enough to act on that early.
    fn is_in_doubt(&self, latest: Latest<'_>, voter: &ServerState) -> bool {
        voter.health.is_suspect() || (!voter.health.healthy && self.certain_at(latest, voter).is_some())
    }

    /// Returns when the failure of an unhealthy voter will have lasted for long enough, if it has not yet.
    fn certain_at(&self, latest: Latest<'_>, voter: &ServerState) -> Option<Time> {
        let now = latest.state.at;
        let at = if is_held(latest, voter) {
            voter.health.stable_since + self.restart_time
        } else if voter.is_down() {
            self.down_at(voter, now).min(voter.health.stable_since + HUNG_AFTER.max(self.down_after()))
        } else {
            voter.health.stable_since + HUNG_AFTER
        };
        (at > now).then_some(at)
    }

    /// Returns the earliest time at which another sample can show that a healthy voter is down.
    fn next_check_of_suspect(&self, latest: Latest<'_>, voter: &ServerState) -> Option<Time> {
        if voter.contact() != Contact::Late {
            return None;
        }
        // By then the second sample has been taken, and the settings ask for more. Not every update takes a sample.
        let now = latest.state.at;
        let sampled_at = latest.history.servers.get(&voter.id)?.sampled_at?;
        let silence_at_sample = self.silence(voter, now).saturating_sub(now.since(sampled_at));
        if silence_at_sample >= self.down_after() + self.update_interval / 2 {
            return None;
        }
        Some(self.next_sample(latest, voter)?.max(self.down_at(voter, now)))
    }

    /// Returns when a non-voter may next come closer to its promotion.
    fn next_check_of_nonvoter(&self, latest: Latest<'_>, server: &ServerState) -> Option<Time> {
        let now = latest.state.at;
        if server.health.healthy {
            return Some(server.stable_at).filter(|at| *at > now && *at != Time::NEVER);
        }
        // Its stabilization time begins when it is first seen healthy.
        if !latest.history.servers.get(&server.id)?.proven {
            return Some(next_poll(now, now.since(server.health.stable_since)));
        }
        let is_recovering =
            server.health.reasons.iter().all(|it| matches!(it, HealthReason::RecentMisses { .. }));
        self.next_sample(latest, server).filter(|_| is_recovering)
    }

    /// Samples count separately only if they are half an update interval apart.
    fn next_sample(&self, latest: Latest<'_>, server: &ServerState) -> Option<Time> {
        Some(latest.history.servers.get(&server.id)?.sampled_at? + self.update_interval / 2)
    }

    fn down_at(&self, voter: &ServerState, now: Time) -> Time {
        now + self.down_after().saturating_sub(self.silence(voter, now))
    }

    fn down_after(&self) -> Duration {
        self.update_interval.max(REPLACED_AFTER)
    }

    fn silence(&self, server: &ServerState, now: Time) -> Duration {
        server.silent_for(now).unwrap_or(now.since(self.started))
    }
}

fn next_poll(now: Time, waited: Duration) -> Time {
    now + POLL_MIN.max(waited / POLL_DIVISOR)
}

fn is_potential_voter(server: &ServerState) -> bool {
    !server.is_voter() && !server.is_permanent_nonvoter()
}

fn is_held(latest: Latest<'_>, server: &ServerState) -> bool {
    latest.overrides.is_held(&server.id, latest.state.at)
}
