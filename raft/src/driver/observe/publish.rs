//! Publishes the metrics and the leadership state.

use std::time::Duration;

use raft_types::Time;

use crate::core::Role;
use crate::driver::metrics::{Leadership, Metrics, collect_metrics};
use crate::driver::state::Actor;
use crate::telemetry;

/// The interval at which subscribers get new metrics if nothing notable has changed.
const METRICS_INTERVAL: Duration = Duration::from_millis(20);
/// The interval at which a busy server updates the metrics that callers poll. It wakes no subscriber, so it is cheap.
const POLLED_INTERVAL: Duration = Duration::from_millis(1);

impl Actor {
    fn record_telemetry(&mut self, now: Time) {
        let core = &self.core;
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

    fn log_integrity(&mut self) {
        let current = (self.core.superseded_by(), self.core.conflict());
        if std::mem::replace(&mut self.repair.logged, current) == current {
            return;
        }
        self.metrics_changed = true;
        match current {
            (Some(successor), _) => {
                tracing::error!(%successor, "the cluster was recovered, so this server no longer takes part in the old one");
            }
            (_, Some(index)) => {
                tracing::error!(%index, "the leader lacks entries that are committed here, so a majority has lost data; this server keeps its own");
            }
            _ => {}
        }
    }

    /// Publishes immediately, so that a caller that is notified of a change finds it in the metrics.
    pub(in crate::driver) fn publish_now(&mut self) {
        self.metrics_changed = true;
        self.publish();
    }

    pub(in crate::driver) fn current_metrics(&self) -> Metrics {
        let metrics = collect_metrics(&self.core, &self.observers, self.snapshot_tasks.failure.as_deref());
        Metrics { quarantined: self.repair.is_quarantined, ..metrics }
    }

    pub(in crate::driver) fn publish(&mut self) {
        self.log_integrity();
        let now = self.now();
        let is_poll_only = !self.metrics_changed && now < self.metrics_due;
        if is_poll_only && now < self.polled_metrics_due {
            return;
        }
        let metrics = self.current_metrics();
        self.polled_metrics_due = now + POLLED_INTERVAL;
        if is_poll_only {
            return self.metrics.replace_without_notifying(metrics);
        }
        let changed = std::mem::take(&mut self.metrics_changed);
        if changed {
            self.leadership.notify(match self.core.role() {
                Role::Leader => Leadership::Leader { term: self.core.term() },
                Role::Follower | Role::Candidate => {
                    Leadership::Follower { leader: self.core.leader().cloned() }
                }
            });
        }
        self.record_telemetry(now);
        self.metrics.publish(metrics, changed);
        self.metrics_due = now + METRICS_INTERVAL;
    }
}
