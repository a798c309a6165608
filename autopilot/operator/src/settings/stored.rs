//! The stored form of the settings.

use std::time::Duration;

use autopilot::Config;
use autopilot::config::{ChangePolicy, HealthPolicy, RemovalPolicy};

/// The longest tag name in the settings, in bytes.
pub const TAG_BYTES_MAX: usize = 256;

/// A value with the log indexes of its creation and last change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned<T> {
    /// The value as of `modify_index`.
    pub value: T,
    /// The log index at which it was created.
    pub create_index: u64,
    /// The log index of the last change.
    pub modify_index: u64,
}

/// The autopilot configuration that all servers share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AutopilotSettings {
    /// Remove servers that failed. Default true.
    pub cleanup_dead_servers: bool,
    /// The longest time without contact for a healthy server. Default 200 ms.
    pub last_contact_threshold: Duration,
    /// The maximum log lag of a healthy server. Default 250.
    pub max_trailing_logs: u64,
    /// Never remove servers below this number. Default 0.
    pub min_quorum: u64,
    /// How long a server must be healthy before promotion. Default 10 s.
    pub server_stabilization_time: Duration,
    /// Metadata key that names a server's zone; empty: zones are not used.
    pub redundancy_zone_tag: String,
    /// Leave upgrades to the operator. Default false.
    pub disable_upgrade_migration: bool,
    /// Metadata key that names a server's version; empty: the build version.
    pub upgrade_version_tag: String,
    /// Damping of health changes.
    pub health: HealthPolicy,
    /// Safeguards for removals. The default is [`AutopilotSettings::removal_default`].
    pub removal: RemovalPolicy,
    /// Rate limits for membership changes.
    pub changes: ChangePolicy,
}

impl AutopilotSettings {
    /// Returns the default removal policy. As in Consul, a dead server is removed after `server_stabilization_time`,
    /// even without a replacement, if the quorum and `min_quorum` allow. Removals are rate-limited, and a healthy
    /// non-voter replaces a voter in one step. With only three voters, a dead one is removed without a replacement only
    /// if `min_quorum` is set and allows that.
    #[must_use]
    pub fn removal_default() -> RemovalPolicy {
        let library = RemovalPolicy::default();
        RemovalPolicy {
            swap: library.swap,
            budget: library.budget,
            cool_down: library.cool_down,
            ..RemovalPolicy::reference()
        }
    }

    /// Returns the settings that autopilot's loops read.
    #[must_use]
    pub fn config(&self) -> Config {
        Config {
            cleanup_dead_servers: self.cleanup_dead_servers,
            last_contact_threshold: self.last_contact_threshold,
            max_trailing_logs: self.max_trailing_logs,
            min_quorum: usize::try_from(self.min_quorum).unwrap_or(usize::MAX),
            server_stabilization_time: self.server_stabilization_time,
            health: self.health.clone(),
            removal: self.removal.clone(),
            changes: self.changes.clone(),
        }
    }
}

impl Default for AutopilotSettings {
    fn default() -> Self {
        Self {
            cleanup_dead_servers: true,
            last_contact_threshold: Duration::from_millis(200),
            max_trailing_logs: 250,
            min_quorum: 0,
            server_stabilization_time: Duration::from_secs(10),
            redundancy_zone_tag: String::new(),
            disable_upgrade_migration: false,
            upgrade_version_tag: String::new(),
            health: HealthPolicy::default(),
            removal: Self::removal_default(),
            changes: ChangePolicy::default(),
        }
    }
}

impl AutopilotSettings {
    /// Checks the codec's limits, so that a client gets the error before the command is in the log.
    ///
    /// # Errors
    /// Names the first field that is out of bounds, as spelled in the API.
    pub fn validate(&self) -> Result<(), String> {
        for (name, text) in [
            ("RedundancyZoneTag", &self.redundancy_zone_tag),
            ("UpgradeVersionTag", &self.upgrade_version_tag),
        ] {
            if text.len() > TAG_BYTES_MAX {
                return Err(format!("{name} has {} bytes, the limit is {TAG_BYTES_MAX}", text.len()));
            }
        }
        Ok(())
    }
}
