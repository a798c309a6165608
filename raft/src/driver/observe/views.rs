//! What the handle sees of the actor without asking.

use std::time::Duration;

use raft_types::Time;
use tokio::sync::watch;
use tracing::info;

use super::observers::Source;
use super::watchers::Watchers;
use crate::config::{ConfigError, ReloadableConfig};
use crate::core::Role;
use crate::driver::actor::Actor;
use crate::driver::apply::Within;
use crate::driver::metrics::{Leadership, metrics_of};
use crate::telemetry;

/// How far apart routine metrics are.
const METRICS_INTERVAL: Duration = Duration::from_millis(20);

/// What the handle reads without asking.
pub(in crate::driver) struct Views {
    pub(in crate::driver) metrics: Watchers,
    pub(in crate::driver) leadership: watch::Receiver<Option<Leadership>>,
    pub(in crate::driver) reloadable: watch::Receiver<ReloadableConfig>,
    pub(in crate::driver) observations: Source,
    pub(in crate::driver) within: Within,
}

/// Whether a server belongs to the cluster, as far as it knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::driver) enum Membership {
    /// It was never a member that it knows of: it waits to join.
    Unknown,
    Member,
    /// The change that removed it is committed, and this server has known it since then.
    Removed {
        since: Time,
    },
}

impl Actor {
    /// Whether to stop, as [`crate::Config::shutdown_on_remove`] wants it: an election timeout after the
    /// removal, so that what a leader still has to say is said.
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
        metrics::gauge!(telemetry::PEERS).set(telemetry::count(core.configuration().everyone().count()));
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

    /// Whoever is told that something changed must find it changed.
    pub(in crate::driver) fn publish_now(&mut self) {
        self.metrics_now = true;
        self.publish();
    }

    pub(in crate::driver) fn publish(&mut self) {
        let now = self.now();
        if !self.metrics_now && now < self.metrics_due {
            return;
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
        self.metrics.publish(metrics_of(&self.core, &self.observers), changed);
        self.metrics_due = now + METRICS_INTERVAL;
    }

    pub(in crate::driver) fn reload(&mut self, reloadable: &ReloadableConfig) -> Result<(), ConfigError> {
        let config = reloadable.applied_to(&self.config);
        config.validate()?;
        if config.lease_reads && config.election_timeout != self.config.election_timeout {
            let bound = "as it was while lease_reads is on: leases rest on every member having the same";
            return Err(ConfigError { name: "election_timeout", bound });
        }
        self.core.reload(&config);
        self.config = config;
        self.reloadable.send_replace(reloadable.clone());
        info!(?reloadable, "other tunables");
        Ok(())
    }
}
