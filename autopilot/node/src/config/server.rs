//! The complete settings of a server. Every public way to configure one ends here.

use std::time::Duration;

use autopilot_operator::duration::Span;
use autopilot_operator::settings::Policy;

use super::agent::AgentConfig;
use super::backup::BackupConfig;
use super::error::ConfigError;
use super::extra::ExtraFile;
use super::name::check_name;
use super::security::SecurityConfig;
use crate::gossip::Keyring;

/// A new setting goes here: [`AgentConfig`] is public and exhaustive, so it cannot grow.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerConfig {
    pub(crate) base: AgentConfig,
    /// The initial policy of a cluster that this server bootstraps.
    pub(crate) policy: Policy,
    pub(crate) gossip: Keyring,
    pub(crate) security: SecurityConfig,
    pub(crate) log_json: bool,
    /// Keeps a server without data out of clusters with another name.
    pub(crate) cluster_name: Option<String>,
    /// How long a shutdown waits for a moment at which stopping this server is safe for the quorum.
    pub(crate) shutdown_wait: Option<Duration>,
    /// Whether damaged data is replaced at the start; `None` leaves it to the program.
    pub(crate) repair_at_start: Option<bool>,
    pub(crate) backup: Option<BackupConfig>,
}

impl ServerConfig {
    /// Reads the files that the settings name.
    pub(super) fn new(base: AgentConfig, file: ExtraFile) -> Result<Self, ConfigError> {
        file.keys.cluster_name.iter().try_for_each(|name| check_name("cluster_name", name))?;
        Ok(Self {
            base,
            policy: file.policy.policy,
            gossip: file.gossip.keyring()?,
            security: file.security.validate()?,
            log_json: file.keys.log_json.unwrap_or(false),
            cluster_name: file.keys.cluster_name,
            shutdown_wait: file.keys.shutdown_wait.map(|Span(wait)| wait),
            repair_at_start: file.keys.repair_at_start,
            backup: file.keys.backup.validate()?,
        })
    }
}
