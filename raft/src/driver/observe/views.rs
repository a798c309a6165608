//! The state that the actor publishes for the handle.

use std::time::Duration;

use raft_types::Time;
use tokio::sync::watch;
use tracing::info;

use super::observers::Source;
use super::watchers::Watchers;
use crate::config::{ConfigError, ReloadableConfig};
use crate::core::Role;
use crate::driver::actor::Actor;
use crate::driver::apply::ReentryGuard;
use crate::driver::digests::Latest;
use crate::driver::metrics::{Leadership, Metrics, metrics_of};
use crate::driver::shared_lease::SharedLease;
use crate::telemetry;

/// The interval of routine metrics updates.
const METRICS_INTERVAL: Duration = Duration::from_millis(20);
/// The interval at which a busy server updates the metrics that callers poll. That wakes no watcher, so it is cheap.
const POLLED_INTERVAL: Duration = Duration::from_millis(1);

/// The state that the handle reads without a request to the actor.
pub(in crate::driver) struct Views {
    pub(in crate::driver) metrics: Watchers,
    pub(in crate::driver) leadership: watch::Receiver<Option<Leadership>>,
    pub(in crate::driver) reloadable: watch::Receiver<ReloadableConfig>,
    pub(in crate::driver) observations: Source,
    pub(in crate::driver) lease: SharedLease,
    pub(in crate::driver) digests: watch::Receiver<Latest>,
    pub(in crate::driver) within: ReentryGuard,
}

/// Whether a server belongs to the cluster, as far as it knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::driver) enum Membership {
    /// It has never been a member, as far as it knows, and waits to join.
    Unknown,
    Member,
    /// Its removal is committed, and it has known that since this time.
    Removed {
        since: Time,
    },
}

impl Actor {
    /// Whether to stop for [`crate::Config::shutdown_on_remove`]. Waits an election timeout after the
    /// removal, so that a leader can send its last messages.
    pub(in crate::driver) fn has_been_removed(&mut self) -> bool {
        let core = &self.core;
        let member = core.configuration().server(&core.me().id).is_some();
        let committed = core.configuration_index() <= core.commit_index();
        let now = self.now();
        self.membership = match self.membership {
            _ if member => Membership::Member,
            Membership::Member if committed => Membership::Removed { since: now },
            same => same,
        };
        let Membership::Removed { since } = self.membership else { return false };
        self.config.shutdown_on_remove && now.since(since) >= self.config.election_timeout
    }

    fn report(&mut self, now: Time) {
        let core = &self.core;
        metrics::gauge!(telemetry::PEERS).set(telemetry::count(core.configuration().all_servers().count()));
        let first = core.first_index();
        let age = self.log_age.note(now, first, core.last().index);
        metrics::gauge!(telemetry::OLDEST_LOG_AGE).set(telemetry::millis(age));
        if core.role() == Role::Leader {
            let voters = core.configuration().voters().filter_map(|server| core.follower(&server.id));
            if let Some(oldest) = voters.map(|voter| voter.contact).min() {
                let silence = telemetry::millis(now.since(oldest));
                metrics::histogram!(telemetry::LAST_CONTACT).record(silence);
            }
        }
    }

    /// Publishes immediately, so that a caller that is notified of a change finds it in the metrics.
    pub(in crate::driver) fn publish_now(&mut self) {
        self.metrics_now = true;
        self.publish();
    }

    pub(in crate::driver) fn current_metrics(&self) -> Metrics {
        let metrics = metrics_of(&self.core, &self.observers, self.duty.failure.as_deref());
        Metrics { quarantined: self.repair.is_quarantined, ..metrics }
    }

    pub(in crate::driver) fn publish(&mut self) {
        let now = self.now();
        let is_routine = !self.metrics_now && now < self.metrics_due;
        if is_routine && now < self.polled_metrics_due {
            return;
        }
        let metrics = self.current_metrics();
        self.polled_metrics_due = now + POLLED_INTERVAL;
        if is_routine {
            return self.metrics.replace_quietly(metrics);
        }
        let changed = std::mem::take(&mut self.metrics_now);
        if changed {
            self.leadership.tell(match self.core.role() {
                Role::Leader => Leadership::Leader { term: self.core.term() },
                Role::Follower | Role::Candidate => {
                    Leadership::Follower { leader: self.core.leader().cloned() }
                }
            });
        }
        self.report(now);
        self.metrics.publish(metrics, changed);
        self.metrics_due = now + METRICS_INTERVAL;
    }

    pub(in crate::driver) fn reload(&mut self, reloadable: &ReloadableConfig) -> Result<(), ConfigError> {
        let config = reloadable.applied_to(&self.config);
        config.validate()?;
        if config.lease_reads && config.election_timeout != self.config.election_timeout {
            let bound = "unchanged while lease_reads is on: leases need the same value on every member";
            return Err(ConfigError { name: "election_timeout", bound });
        }
        self.core.reload(&config);
        self.config = config;
        self.reloadable.send_replace(reloadable.clone());
        info!(?reloadable, "reloaded the settings");
        Ok(())
    }
}
