//! What it means that a server does not respond.
//!
//! The health checks measure that once per round, and every rule reads their result as a [`Contact`]. A rule that needs more
//! certainty also waits for one of the durations below.

use std::time::Duration;

use raft_types::Time;

use super::inputs::Inputs;
use super::settings::Settings;
use crate::model::{HealthReason, ServerState, ServerStats};

/// A server that has been silent for no longer may only have paused, so nothing may assume that it is gone.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The silence after which a voter that is down is replaced ahead of the reconcile interval.
pub(crate) const REPLACED_AFTER: Duration = PAUSE_MAX.saturating_mul(2);
/// How long a running voter must be unhealthy to count as hung. By then a crashed one is reported as failed.
pub(crate) const HUNG_AFTER: Duration = Duration::from_secs(10);

/// How a server responds to the leader, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Contact {
    Responding,
    /// It responds, but persists nothing.
    Stalled,
    /// It has missed the latest check, which is not enough to make it unhealthy.
    Late,
    /// It has missed the latest check, and is unhealthy.
    Down,
}

impl ServerState {
    pub(crate) fn contact(&self) -> Contact {
        let fails = |check: fn(&HealthReason) -> bool| self.health.failed_checks().any(check);
        match fails(HealthReason::is_unresponsive) {
            true if self.health.healthy => Contact::Late,
            true => Contact::Down,
            false if fails(HealthReason::is_stall) => Contact::Stalled,
            false => Contact::Responding,
        }
    }

    pub(crate) fn is_down(&self) -> bool {
        self.contact() == Contact::Down
    }

    /// Returns the time since its last measured response, if there was one.
    pub(crate) fn silent_for(&self, now: Time) -> Option<Duration> {
        Some(self.stats.last_contact?.saturating_add(now.since(self.stats_at?)))
    }
}

/// For the statistics that arrive between two rounds, as during a probe.
pub(crate) fn may_be_running(stats: &ServerStats) -> bool {
    stats.last_contact.is_some_and(|silence| silence <= PAUSE_MAX)
}

/// Returns the silence that counts for a removal; `Duration::MAX` if the server never responded. The measurements may
/// come from the application, so the engine must confirm them.
pub(crate) fn silence(inputs: &Inputs, server: &ServerState) -> Duration {
    let engine = inputs.view.stats.get(&server.id).and_then(|stats| stats.last_contact);
    engine.into_iter().chain(server.silent_for(inputs.now)).min().unwrap_or(Duration::MAX)
}

/// Returns whether that silence is within the limit of the health check.
pub(crate) fn responds(inputs: &Inputs, config: &Settings, server: &ServerState) -> bool {
    silence(inputs, server) <= config.contact_limit(server.latency())
}
