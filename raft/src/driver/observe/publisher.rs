//! Publishes the metrics and the leadership state, at a limited rate unless something notable has changed.

use std::time::Duration;

use raft_types::Time;

use super::watchers::MetricsPublisher;
use crate::core::{RaftCore, Role};
use crate::driver::log_age::LogAge;
use crate::driver::metrics::{Leadership, LeadershipPublisher, Metrics};
use crate::telemetry;

/// The interval at which subscribers get new metrics if nothing notable has changed.
const METRICS_INTERVAL: Duration = Duration::from_millis(20);
/// The same while nothing happens at all.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);
/// The interval at which a busy server updates the metrics that callers poll. It wakes no subscriber, so it is cheap.
const POLLED_INTERVAL: Duration = Duration::from_millis(1);
/// After a quiet time, it may catch up on this much of them at once. That covers the responses to a round of heartbeats.
const POLLED_BURST: Duration = Duration::from_millis(8);

pub(in crate::driver) struct Publisher {
    metrics: MetricsPublisher,
    leadership: LeadershipPublisher,
    log_age: LogAge,
    /// When subscribers next get a routine update.
    due: Time,
    /// When the metrics that callers poll would next be refreshed, without a burst.
    polled_due: Time,
    changed: bool,
    /// Whether a caller or a subscriber lacks the result of the last iteration of the actor.
    is_behind: bool,
    /// The last published [`Metrics::has_cluster_state`].
    has_cluster_state: bool,
}

impl Publisher {
    pub(in crate::driver) fn new(metrics: MetricsPublisher, leadership: LeadershipPublisher) -> Self {
        let log_age = LogAge::default();
        Self {
            metrics,
            leadership,
            log_age,
            due: Time::ZERO,
            polled_due: Time::ZERO,
            changed: false,
            is_behind: true,
            has_cluster_state: false,
        }
    }

    /// Makes an update due at once. Subscribers see it before any call on the handle returns.
    pub(in crate::driver) const fn mark_changed(&mut self) {
        self.changed = true;
    }

    pub(in crate::driver) const fn mark_behind(&mut self) {
        self.is_behind = true;
    }

    /// Whether the server has its cluster's state, and the metrics do not show that yet.
    pub(in crate::driver) fn lacks_cluster_state(&self, core: &RaftCore) -> bool {
        !self.has_cluster_state && core.has_cluster_state()
    }

    /// The state machine does not wake the actor when it is done, so its progress is polled while it `is_applying`.
    pub(in crate::driver) fn next_wake(&self, is_applying: bool) -> Time {
        if self.is_behind || is_applying { self.due } else { self.due + IDLE_INTERVAL }
    }

    pub(in crate::driver) fn is_due(&self, now: Time) -> bool {
        self.changed || now >= self.due || now + POLLED_BURST >= self.polled_due
    }

    pub(in crate::driver) fn publish(&mut self, now: Time, core: &RaftCore, metrics: Metrics) {
        self.changed |= self.lacks_cluster_state(core);
        self.has_cluster_state = metrics.has_cluster_state;
        self.polled_due = self.polled_due.clamp(now, now + POLLED_BURST) + POLLED_INTERVAL;
        if !self.changed && now < self.due {
            self.is_behind = self.metrics.replace_without_notifying(metrics);
            return;
        }
        let changed = std::mem::take(&mut self.changed);
        if changed {
            self.leadership.notify(match core.role() {
                Role::Leader => Leadership::Leader { term: core.term() },
                Role::Follower | Role::Candidate => Leadership::Follower { leader: core.leader().cloned() },
            });
        }
        self.record_telemetry(now, core);
        self.metrics.publish(metrics, changed);
        self.due = now + METRICS_INTERVAL;
        self.is_behind = false;
    }

    pub(in crate::driver) fn publish_stopped(&self, last: &Metrics) {
        self.leadership.notify(Leadership::Follower { leader: None });
        self.metrics.publish(last.stopped(), true);
    }

    fn record_telemetry(&mut self, now: Time, core: &RaftCore) {
        metrics::gauge!(telemetry::PEERS).set(telemetry::count(core.configuration().all_servers().count()));
        let first = core.first_index();
        let age = self.log_age.record(now, first, core.last().index);
        metrics::gauge!(telemetry::OLDEST_LOG_AGE).set(telemetry::millis(age));
        if core.role() == Role::Leader {
            let voters = core.configuration().voters().filter_map(|server| core.follower(&server.id));
            if let Some(oldest) = voters.map(|voter| voter.contact).min() {
                let since_contact = telemetry::millis(now.since(oldest));
                metrics::histogram!(telemetry::LAST_CONTACT).record(since_contact);
            }
        }
    }
}
