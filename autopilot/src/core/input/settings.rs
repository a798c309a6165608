//! The configuration of a round, with its modes resolved.

use std::ops::Deref;
use std::time::Duration;

use super::inputs::Inputs;
use crate::model::{ChosenModes, Config, HealthRules, Latency, VoterFloor};

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    config: Config,
    pub(crate) health_rules: HealthRules,
    pub(crate) voter_floor: VoterFloor,
    pub(crate) transfer_limit: bool,
}

impl Deref for Settings {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.config
    }
}

impl Settings {
    pub(crate) fn new(config: Option<&Config>, chosen: ChosenModes) -> Self {
        let config = config.cloned().unwrap_or_default();
        let required_floor = config.removal.only_when_replaced.then_some(VoterFloor::StableSize);
        Self {
            health_rules: chosen.health_rules.unwrap_or_else(|| config.implied_health_rules()),
            voter_floor: required_floor
                .or(chosen.voter_floor)
                .unwrap_or(config.implied_voter_floor(chosen.fallback_voter_floor)),
            transfer_limit: chosen.transfer_limit.unwrap_or(config.changes.max > 0),
            config,
        }
    }

    pub(crate) fn of(inputs: &Inputs) -> Self {
        Self::new(inputs.config.as_ref(), inputs.evidence.modes)
    }

    pub(crate) fn uses_hashicorp_health_rules(&self) -> bool {
        self.health_rules == HealthRules::Hashicorp
    }

    /// Returns how long a server may be behind without persisting anything, if stalls are detected.
    pub(crate) fn stall_limit(&self) -> Option<Duration> {
        (!self.uses_hashicorp_health_rules()).then(|| self.probe_timeout())
    }

    /// Returns the time that a server's network round trip adds to `last_contact_threshold`.
    pub(crate) fn contact_allowance(&self, latency: Latency) -> Duration {
        let round_trip =
            latency.round_trip.or(latency.sync_time).filter(|_| !self.uses_hashicorp_health_rules());
        round_trip.unwrap_or_default().min(Config::ROUND_TRIP_MAX)
    }

    /// Returns the time without contact after which a server with this latency is unresponsive.
    pub(crate) fn contact_limit(&self, latency: Latency) -> Duration {
        self.last_contact_threshold.saturating_add(self.contact_allowance(latency))
    }

    /// Returns what the entries in flight to a server add to `max_trailing_logs`.
    pub(crate) fn trailing_allowance(&self, in_flight: u64) -> u64 {
        if self.uses_hashicorp_health_rules() { 0 } else { in_flight }
    }
}
