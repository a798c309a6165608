//! Autopilot configuration.
//!
//! The top-level settings have Consul's names and defaults. The nested groups extend Consul's rules;
//! [`Config::reference`] disables the extensions, which gives the behaviour of hashicorp/raft-autopilot.

mod modes;
mod policies;

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::duration_text;
pub(crate) use modes::ChosenModes;
pub use modes::{HealthRules, Modes, VoterFloor};

pub use policies::{ChangePolicy, HealthPolicy, RemovalPolicy};

/// Autopilot configuration. The names and defaults match Consul's.
///
/// Text formats use human-readable durations, for example `200ms` or `1m 30s`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Whether dead servers are removed automatically. Default: true.
    pub cleanup_dead_servers: bool,
    /// A server that the leader has had no contact with for longer is unhealthy. Default: 200 ms; at least 1 ms.
    ///
    /// Below twice the heartbeat interval, healthy servers occasionally look unhealthy, which restarts their
    /// stabilization time. A much higher value delays failure detection. Each server's round trip (up to 400 ms) is added
    /// to its threshold, except under [`HealthRules::Hashicorp`].
    #[serde(with = "duration_text")]
    pub last_contact_threshold: Duration,
    /// A server whose log is further behind the leader's, in entries, is unhealthy. Default: 250.
    ///
    /// If this is very low, healthy servers look unhealthy in a burst of writes. If it is very high, a server is
    /// promoted long before it can help to commit entries. The entries in flight to each server are added to its limit,
    /// except under [`HealthRules::Hashicorp`].
    pub max_trailing_logs: u64,
    /// The fewest voters that autopilot leaves on its own. Default: 0.
    ///
    /// It does not hold back a departure, such as a leave, an approved stop or a request to remove that server. Nor does
    /// it keep a failed voter that has been replaced, or whose address a new server has taken.
    ///
    /// Any other value implies [`VoterFloor::MinQuorum`], so a low one allows more removals than 0. To keep the stable size
    /// as well, choose [`VoterFloor::StableSize`].
    ///
    /// If this exceeds the number of voters, dead voters are never removed.
    pub min_quorum: usize,
    /// How long a server must be continuously healthy before it is promoted. Unless [`RemovalPolicy`] overrides it,
    /// also how long a server that did not leave gracefully must be dead before it is removed. Default: 10 s.
    ///
    /// Zero promotes immediately, even unstable servers; a long time delays the replacement of a failed voter. A
    /// voter that autopilot removed as unresponsive skips the wait if promoting it raises the failure tolerance.
    #[serde(with = "duration_text")]
    pub server_stabilization_time: Duration,
    /// Health evaluation and flap damping.
    pub health: HealthPolicy,
    /// Limits on automatic removals.
    pub removal: RemovalPolicy,
    /// Rate limit for membership changes.
    pub changes: ChangePolicy,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            cleanup_dead_servers: true,
            last_contact_threshold: Duration::from_millis(200),
            max_trailing_logs: 250,
            min_quorum: 0,
            server_stabilization_time: Duration::from_secs(10),
            health: HealthPolicy::default(),
            removal: RemovalPolicy::default(),
            changes: ChangePolicy::default(),
        }
    }
}

impl Config {
    /// The shortest `last_contact_threshold`.
    pub const LAST_CONTACT_THRESHOLD_MIN: Duration = Duration::from_millis(1);

    /// The longest round trip by which `last_contact_threshold` grows.
    pub(crate) const ROUND_TRIP_MAX: Duration = Duration::from_millis(400);

    /// The shortest [`Config::stall_timeout`]. It allows for two consecutive syncs of 1.5 s.
    pub const STALL_TIMEOUT_MIN: Duration = Duration::from_millis(3_500);

    pub(crate) fn probe_timeout(&self) -> Duration {
        self.last_contact_threshold.clamp(Self::STALL_TIMEOUT_MIN, Duration::from_secs(60))
    }

    /// Returns the rules of hashicorp/raft-autopilot: one sample decides health, a voter is removed after being
    /// dead for `server_stabilization_time` as long as a quorum remains, and there are no rate limits.
    ///
    /// It differs from the default in these fields:
    ///
    /// | fields | value |
    /// |---|---|
    /// | `health.bad_samples`, `health.samples` | 1 |
    /// | `health.recovery_percent` | 100 |
    /// | `health.flap_limit`, `health.joining`, `health.suspension` | 0 |
    /// | `removal.floor_from_size`, `removal.swap` | false |
    /// | `removal.voter_after` | unset |
    /// | `removal.budget`, `removal.cool_down`, `changes.max` | 0 |
    ///
    /// These values also imply [`HealthRules::Hashicorp`], [`VoterFloor::MinQuorum`] and no limit on leadership transfers.
    #[must_use]
    pub fn reference() -> Self {
        Self {
            health: HealthPolicy::reference(),
            removal: RemovalPolicy::reference(),
            changes: ChangePolicy::reference(),
            ..Self::default()
        }
    }

    /// Validates the configuration.
    ///
    /// # Errors
    /// Reports the first invalid value.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.last_contact_threshold < Self::LAST_CONTACT_THRESHOLD_MIN {
            return Err(ConfigError::LastContactThreshold { value: self.last_contact_threshold });
        }
        self.health.validate()?;
        self.removal.validate()?;
        self.changes.validate()
    }
}

/// An invalid [`Config`]. Nothing was changed; a retry fails again.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConfigError {
    /// With a shorter threshold every server would always be unhealthy.
    #[error("last_contact_threshold must be at least 1ms, not {}", humantime::format_duration(*.value))]
    LastContactThreshold {
        /// The rejected value.
        value: Duration,
    },
    /// The value is outside the range that is documented at the field.
    #[error("{field} must be {range}, not {value}")]
    OutOfRange {
        /// The field, with its group.
        field: &'static str,
        /// The range.
        range: &'static str,
        /// The rejected value.
        value: String,
    },
}

/// Returns [`ConfigError::OutOfRange`] unless `in_range`.
fn check_range(
    in_range: bool,
    field: &'static str,
    range: &'static str,
    value: impl fmt::Display,
) -> Result<(), ConfigError> {
    if in_range { Ok(()) } else { Err(ConfigError::OutOfRange { field, range, value: value.to_string() }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_serialize_as_readable_text() {
        let text = serde_json::to_string(&Config::default()).unwrap();
        let prefix = r#"{"cleanup_dead_servers":true,"last_contact_threshold":"200ms","max_trailing_logs":250,"min_quorum":0,"server_stabilization_time":"10s","#;
        assert!(text.starts_with(prefix), "{text}");
        assert_eq!(serde_json::from_str::<Config>(&text).unwrap(), Config::default());
        let partial: Config = serde_json::from_str(r#"{"server_stabilization_time":"1m 30s"}"#).unwrap();
        assert_eq!(partial.server_stabilization_time, Duration::from_secs(90));
        let error = serde_json::from_str::<Config>(r#"{"server_stabilization_time":"soon"}"#).unwrap_err();
        assert!(error.to_string().contains("\"soon\" is not a duration"), "{error}");
        let months = serde_json::from_str::<Config>(r#"{"server_stabilization_time":"5M"}"#).unwrap_err();
        assert!(months.to_string().contains("lower-case"), "{months}");
        assert!(serde_json::from_str::<Config>(r#"{"min_quorom":3}"#).is_err());
    }

    #[test]
    fn zero_contact_threshold_is_rejected() {
        assert_eq!(Config::default().validate(), Ok(()));
        let config = Config { last_contact_threshold: Duration::ZERO, ..Config::default() };
        assert!(config.validate().unwrap_err().to_string().contains("at least 1ms"));
    }

    #[test]
    fn reference_config_is_valid_and_round_trips() {
        assert_eq!(Config::reference().validate(), Ok(()));
        let text = serde_json::to_string(&Config::reference()).unwrap();
        assert_eq!(serde_json::from_str::<Config>(&text).unwrap(), Config::reference());
    }

    #[test]
    fn out_of_range_error_names_the_field() {
        type Edit = fn(&mut Config);
        let cases: [(&str, Edit); 9] = [
            ("health.samples", |c| c.health.samples = 0),
            ("health.samples", |c| c.health.samples = 33),
            ("health.bad_samples", |c| c.health.bad_samples = 4),
            ("health.recovery_percent", |c| c.health.recovery_percent = 101),
            ("health.flap_half_life", |c| c.health.flap_half_life = Duration::ZERO),
            ("health.witnesses", |c| c.health.witnesses = 1_001),
            ("removal.window", |c| c.removal.window = Duration::ZERO),
            ("removal.budget", |c| c.removal.budget = 257),
            ("changes.max", |c| c.changes.max = 257),
        ];
        for (field, edit) in cases {
            let mut config = Config::default();
            edit(&mut config);
            let error = config.validate().unwrap_err().to_string();
            assert!(error.starts_with(field), "{error}");
        }
    }
}
