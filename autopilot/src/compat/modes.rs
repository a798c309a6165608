//! Up to 0.1.3, the values of ordinary settings selected the modes. They still do where no mode is chosen.

use std::time::Duration;

use crate::model::{Config, HealthPolicy, HealthRules, VoterFloor};

pub(crate) fn health_rules(config: &Config) -> HealthRules {
    let reference = HealthPolicy { witnesses: config.health.witnesses, ..HealthPolicy::reference() };
    if config.health == reference { HealthRules::Hashicorp } else { HealthRules::Full }
}

pub(crate) fn voter_floor(config: &Config, fallback: Option<VoterFloor>) -> VoterFloor {
    if config.removal.floor_from_size && config.min_quorum == 0 {
        VoterFloor::StableSize
    } else {
        fallback.filter(|_| config.min_quorum == 0).unwrap_or(VoterFloor::MinQuorum)
    }
}

pub(crate) const fn transfer_limit(config: &Config) -> bool {
    config.changes.max > 0
}

/// `is_set_alone` is whether the interval came from `Builder::reconcile_interval`, and not with the other intervals.
#[cfg(feature = "tokio")]
pub(crate) fn fast_repair(reconcile_interval: Duration, is_set_alone: bool) -> bool {
    !is_set_alone && reconcile_interval == Duration::from_secs(10)
}

impl Config {
    /// Returns how long a server may be behind without persisting anything, which is also how long a probe waits:
    /// [`Config::STALL_TIMEOUT_MIN`], or `last_contact_threshold` if that is longer, up to a minute.
    ///
    /// Returns `None` if the settings imply [`HealthRules::Hashicorp`], which has no stall detection.
    #[must_use]
    pub fn stall_timeout(&self) -> Option<Duration> {
        (health_rules(self) == HealthRules::Full).then(|| self.probe_timeout())
    }
}
