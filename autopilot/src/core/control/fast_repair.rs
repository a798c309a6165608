//! Fast repair: replaces a failed voter with a standby without waiting for the reconcile interval.
//!
//! Only a swap is expedited, because it keeps the number of voters and can be undone. This module only decides when to
//! run an extra update; that update applies every rule as usual.

use std::time::Duration;

use raft_types::Time;

use crate::core::input::contact::{Contact, REPLACED_AFTER};
use crate::model::{Action, History, Overrides, Plan, Reason, ServerState, State};

/// Schedules the extra updates.
#[derive(Clone, Debug)]
pub(super) struct FastRepair {
    /// When autopilot started, from which the downtime of a server that never responded is counted.
    started: Time,
    update_interval: Duration,
    /// When the last update began.
    checked_at: Time,
    /// When the last early reconciliation began. Each failure gets one, so a failing swap is not retried faster.
    expedited_at: Option<Time>,
}

/// The results of the latest update.
#[derive(Clone, Copy)]
pub(super) struct Latest<'a> {
    pub(super) state: &'a State,
    pub(super) plan: &'a Plan,
    pub(super) overrides: &'a Overrides,
    pub(super) history: &'a History,
}

impl FastRepair {
    pub(super) const fn new(started: Time, update_interval: Duration) -> Self {
        Self { started, update_interval, checked_at: started, expedited_at: None }
    }

    /// Returns when to run an extra update: to confirm that an unresponsive voter is down, or to replace it.
    pub(super) fn next_update(&self, latest: Latest<'_>) -> Option<Time> {
        let state = latest.state;
        if self.is_due(latest) {
            return Some(state.at);
        }
        let servers = || state.servers.values();
        // A flapping standby counts too, because it is exempt from flap damping once a voter is down.
        let is_standby =
            |it: &ServerState| it.is_stable(state.at) || (it.health.healthy && it.flapping_until.is_some());
        let has_standby = servers().any(|server| !server.is_voter() && is_standby(server));
        let voters = servers().filter(|server| has_standby && server.is_voter());
        voters.filter_map(|voter| self.next_check_at(latest, voter)).filter(|at| *at > self.checked_at).min()
    }

    /// Records the start of an update, and returns whether it must reconcile.
    pub(super) fn begin_update(&mut self, latest: Latest<'_>, now: Time) -> bool {
        let due = self.is_due(latest);
        self.checked_at = now;
        if due {
            self.expedited_at = Some(now);
        }
        due
    }

    /// Returns whether a voter whose stop was approved may still be restarting. Reconciliation then waits, so that the
    /// voter is not replaced during its restart.
    pub(super) fn awaits_restart(Latest { state, overrides, .. }: Latest<'_>, limit: Duration) -> bool {
        let approved =
            |it: &&ServerState| it.is_voter() && overrides.stop_hold_remaining(&it.id, state.at).is_some();
        state.servers.values().filter(approved).any(|voter| match voter.health.healthy {
            true => voter.health.is_suspect(),
            false => state.at.since(voter.health.stable_since) < limit,
        })
    }

    /// Returns whether to reconcile early: a swap is waiting only for the next reconciliation (`NextRound`), removals
    /// and demotions are not suspended, and every unhealthy voter is down and was not approved to stop.
    fn is_due(&self, Latest { state, plan, overrides, history }: Latest<'_>) -> bool {
        let mut decisions = plan.decisions.iter();
        let swap_pending = decisions.any(|it| it.action == Action::Swap && it.reason == Reason::NextRound);
        let failed = || state.servers.values().filter(|server| server.is_voter() && !server.health.healthy);
        let is_down = |voter: &ServerState| {
            self.time_since_contact(voter, state.at) >= self.down_after()
                && overrides.stop_hold_remaining(&voter.id, state.at).is_none()
        };
        swap_pending
            && history.suspended.is_none()
            && failed().all(is_down)
            && failed().any(|voter| self.expedited_at.is_none_or(|at| voter.health.stable_since > at))
    }

    /// Returns the earliest time at which another measurement can show that an unresponsive voter is down.
    fn next_check_at(&self, Latest { state, history, .. }: Latest<'_>, voter: &ServerState) -> Option<Time> {
        let health = &voter.health;
        let is_unresponsive = voter.contact() >= Contact::Late;
        let time_since_contact = self.time_since_contact(voter, state.at);
        let down_at = state.at + self.down_after().saturating_sub(time_since_contact);
        if !health.healthy {
            return (is_unresponsive && down_at > state.at).then_some(down_at);
        }
        // Samples count separately only if they are half an update interval apart.
        let sample_gap = self.update_interval / 2;
        let next_sample = history.servers.get(&voter.id)?.sampled_at? + sample_gap;
        (is_unresponsive && time_since_contact < self.down_after() + sample_gap)
            .then_some(down_at.max(next_sample))
    }

    fn time_since_contact(&self, server: &ServerState, now: Time) -> Duration {
        server.silent_for(now).unwrap_or(now.since(self.started))
    }

    fn down_after(&self) -> Duration {
        self.update_interval.max(REPLACED_AFTER)
    }
}
