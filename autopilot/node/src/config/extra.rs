//! Settings that cannot be added to [`AgentConfig`](super::AgentConfig) or [`Settings`](super::Settings), because
//! those structs are public and exhaustive.

use autopilot_operator::settings::Policy;
use serde::Deserialize;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::error::ConfigError;
use super::gossip::GossipSection;
use super::security::{SecurityConfig, SecuritySections, TlsArgs};
use crate::gossip::Keyring;

/// The validated extra settings.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExtraConfig {
    /// The initial policy of a cluster that this server bootstraps.
    pub(crate) policy: Policy,
    /// The gossip encryption keys.
    pub(crate) gossip: Keyring,
    /// Certificates, tokens and limits.
    pub(crate) security: SecurityConfig,
    /// Whether the process logs JSON.
    pub(crate) log_json: bool,
}

/// The arguments of `autopilot agent` that [`AgentArgs`](super::AgentArgs) does not have.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct ExtraArgs {
    /// Log one JSON object per line [default: false]
    #[cfg_attr(feature = "cli", arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL"))]
    log_json: Option<bool>,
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
    log: LogKeys,
}

/// The top-level keys that are not in [`Settings`](super::Settings).
#[derive(Clone, Debug, Default, Deserialize)]
struct LogKeys {
    log_json: Option<bool>,
}

impl ExtraFile {
    /// Removes and parses the extra keys from a file.
    pub(super) fn take_out_of(file: &mut Spanned<DeTable<'_>>) -> Result<Self, toml::de::Error> {
        let policy = PolicySection::take_out_of(file)?;
        let gossip = GossipSection::take_out_of(file)?;
        let security = SecuritySections::take_out_of(file)?;
        let log: DeTable<'_> = file.get_mut().remove_entry("log_json").into_iter().collect();
        let log = LogKeys::deserialize(toml::Deserializer::from(Spanned::new(file.span(), log)))?;
        Ok(Self { policy, gossip, security, log })
    }

    /// Applies a higher source over this one.
    pub(super) fn under(self, higher: Self) -> Self {
        Self {
            policy: if higher.policy.policy.is_default() { self.policy } else { higher.policy },
            gossip: self.gossip.with(&higher.gossip),
            security: self.security.under(higher.security),
            log: LogKeys { log_json: higher.log.log_json.or(self.log.log_json) },
        }
    }

    pub(super) fn under_flags(self, args: &ExtraArgs) -> Self {
        let (gossip, log) = (args.gossip.clone(), LogKeys { log_json: args.log_json });
        self.under(Self { gossip, security: args.security.clone().into(), log, ..Self::default() })
    }

    /// Reads the files that the settings name.
    pub(super) fn validate(self) -> Result<ExtraConfig, ConfigError> {
        Ok(ExtraConfig {
            policy: self.policy.policy,
            gossip: self.gossip.keyring()?,
            security: self.security.validate()?,
            log_json: self.log.log_json.unwrap_or(false),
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

    fn take_out_of(file: &mut Spanned<DeTable<'_>>) -> Result<Self, toml::de::Error> {
        let mut taken = DeTable::new();
        if let Some(DeValue::Table(section)) = file.get_mut().get_mut("autopilot").map(Spanned::get_mut) {
            taken.extend(Self::KEYS.iter().filter_map(|key| section.remove_entry(*key)));
        }
        Self::deserialize(toml::Deserializer::from(Spanned::new(file.span(), taken)))
    }
}
