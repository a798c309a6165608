//! Settings that cannot be added to [`AgentConfig`](super::AgentConfig) or [`Settings`](super::Settings), because
//! those structs are public and exhaustive.

use std::time::Duration;

use autopilot_operator::duration::Span;
use autopilot_operator::settings::Policy;
use serde::Deserialize;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::backup::{BackupConfig, BackupSection};
use super::error::ConfigError;
use super::gossip::GossipSection;
use super::name::check_name;
use super::security::{SecurityConfig, SecuritySections, TlsArgs};
use crate::gossip::Keyring;

/// The validated extra settings.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExtraConfig {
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

/// The arguments of `autopilot agent` that [`AgentArgs`](super::AgentArgs) does not have.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct ExtraArgs {
    #[cfg_attr(feature = "cli", command(flatten))]
    keys: TopLevelKeys,
    /// `[gossip]`
    #[cfg_attr(feature = "cli", command(flatten))]
    pub(super) gossip: GossipSection,
    /// `[tls]`
    #[cfg_attr(feature = "cli", command(flatten))]
    pub(super) security: TlsArgs,
}

/// The extra settings in the file.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExtraFile {
    pub(super) policy: PolicySection,
    gossip: GossipSection,
    pub(super) security: SecuritySections,
    keys: TopLevelKeys,
}

/// The top-level keys that are not in [`Settings`](super::Settings).
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
struct TopLevelKeys {
    /// Log one JSON object per line [default: false]
    #[cfg_attr(feature = "cli", arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL"))]
    log_json: Option<bool>,
    /// Name of the cluster; a new server joins no cluster with another name [default: none]
    #[cfg_attr(feature = "cli", arg(long, value_name = "NAME"))]
    cluster_name: Option<String>,
    /// After SIGTERM or SIGINT, keep serving for up to this long, until stopping is safe for the quorum [default: stop at once]
    #[cfg_attr(feature = "cli", arg(long, value_name = "DURATION"))]
    shutdown_wait: Option<Span>,
    /// Replace a damaged log or snapshot with the cluster's data, instead of failing to start [default: true]
    #[cfg_attr(feature = "cli", arg(long, value_name = "BOOL"))]
    repair_at_start: Option<bool>,
    #[cfg_attr(feature = "cli", command(flatten))]
    #[serde(default)]
    backup: BackupSection,
}

impl TopLevelKeys {
    const KEYS: [&str; 5] = ["log_json", "cluster_name", "shutdown_wait", "repair_at_start", "backup"];

    fn overridden_by(self, higher: Self) -> Self {
        Self {
            log_json: higher.log_json.or(self.log_json),
            cluster_name: higher.cluster_name.or(self.cluster_name),
            shutdown_wait: higher.shutdown_wait.or(self.shutdown_wait),
            repair_at_start: higher.repair_at_start.or(self.repair_at_start),
            backup: self.backup.overridden_by(higher.backup),
        }
    }
}

impl ExtraFile {
    /// Removes and parses the extra keys from a file.
    pub(super) fn extract_from(file: &mut Spanned<DeTable<'_>>) -> Result<Self, toml::de::Error> {
        let policy = PolicySection::extract_from(file)?;
        let gossip = GossipSection::extract_from(file)?;
        let security = SecuritySections::extract_from(file)?;
        let keys: DeTable<'_> =
            TopLevelKeys::KEYS.iter().filter_map(|key| file.get_mut().remove_entry(*key)).collect();
        let keys = TopLevelKeys::deserialize(toml::Deserializer::from(Spanned::new(file.span(), keys)))?;
        Ok(Self { policy, gossip, security, keys })
    }

    /// Applies settings from a source of higher priority over these.
    pub(super) fn overridden_by(self, higher: Self) -> Self {
        Self {
            policy: if higher.policy.policy.is_default() { self.policy } else { higher.policy },
            gossip: self.gossip.with(&higher.gossip),
            security: self.security.overridden_by(higher.security),
            keys: self.keys.overridden_by(higher.keys),
        }
    }

    pub(super) fn overridden_by_flags(self, args: &ExtraArgs) -> Self {
        let (gossip, keys) = (args.gossip.clone(), args.keys.clone());
        self.overridden_by(Self { gossip, security: args.security.clone().into(), keys, ..Self::default() })
    }

    /// Reads the files that the settings name.
    pub(super) fn validate(self) -> Result<ExtraConfig, ConfigError> {
        self.keys.cluster_name.iter().try_for_each(|name| check_name("cluster_name", name))?;
        Ok(ExtraConfig {
            policy: self.policy.policy,
            gossip: self.gossip.keyring()?,
            security: self.security.validate()?,
            log_json: self.keys.log_json.unwrap_or(false),
            cluster_name: self.keys.cluster_name,
            shutdown_wait: self.keys.shutdown_wait.map(|Span(wait)| wait),
            repair_at_start: self.keys.repair_at_start,
            backup: self.keys.backup.validate()?,
        })
    }
}

/// The `[autopilot]` keys not in [`AutopilotSection`](super::AutopilotSection).
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct PolicySection {
    pub(super) redundancy_zone_tag: Option<String>,
    pub(super) disable_upgrade_migration: Option<bool>,
    pub(super) upgrade_version_tag: Option<String>,
    pub(super) policy: Policy,
}

impl PolicySection {
    const KEYS: [&str; 4] =
        ["redundancy_zone_tag", "disable_upgrade_migration", "upgrade_version_tag", "policy"];

    fn extract_from(file: &mut Spanned<DeTable<'_>>) -> Result<Self, toml::de::Error> {
        let mut extracted = DeTable::new();
        if let Some(DeValue::Table(section)) = file.get_mut().get_mut("autopilot").map(Spanned::get_mut) {
            extracted.extend(Self::KEYS.iter().filter_map(|key| section.remove_entry(*key)));
        }
        Self::deserialize(toml::Deserializer::from(Spanned::new(file.span(), extracted)))
    }
}
