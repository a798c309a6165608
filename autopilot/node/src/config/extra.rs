//! Settings that cannot be added to [`AgentConfig`](super::AgentConfig) or [`Settings`](super::Settings), because
//! those structs are public and exhaustive.

use autopilot_operator::duration::Span;
use autopilot_operator::settings::Policy;
use serde::Deserialize;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::backup::BackupSection;
use super::gossip::GossipSection;
use super::modes::ModesSection;
use super::security::{ExposureArgs, KeyArgs, SecuritySections, TlsArgs};

/// The arguments of `autopilot agent` that [`AgentArgs`](super::AgentArgs) does not have.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct ExtraArgs {
    #[cfg_attr(feature = "cli", command(flatten))]
    pub(super) keys: TopLevelKeys,
    #[cfg_attr(feature = "cli", command(flatten))]
    pub(super) cluster_key: KeyArgs,
    #[cfg_attr(feature = "cli", command(flatten))]
    pub(super) exposure: ExposureArgs,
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
    pub(super) gossip: GossipSection,
    pub(super) security: SecuritySections,
    pub(super) keys: TopLevelKeys,
    /// The keys of `[meta]` that look like settings.
    pub(super) below_meta: Vec<String>,
}

/// The top-level keys that are not in [`Settings`](super::Settings).
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(super) struct TopLevelKeys {
    /// Log one JSON object per line [default: false]
    #[cfg_attr(feature = "cli", arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL"))]
    pub(super) log_json: Option<bool>,
    /// Name of the cluster; a new server joins no cluster with another name [default: none]
    #[cfg_attr(feature = "cli", arg(long, value_name = "NAME"))]
    pub(super) cluster_name: Option<String>,
    /// After SIGTERM or SIGINT, keep serving for up to this long, until stopping is safe for the quorum [default: stop at once]
    #[cfg_attr(feature = "cli", arg(long, value_name = "DURATION"))]
    pub(super) shutdown_wait: Option<Span>,
    /// Replace a damaged log or snapshot with the cluster's data, instead of failing to start [default: true]
    #[cfg_attr(feature = "cli", arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL"))]
    pub(super) repair_at_start: Option<bool>,
    /// Take each step as soon as it is allowed, without waiting for the reconcile interval [default: true]
    #[cfg_attr(feature = "cli", arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL"))]
    pub(super) fast_repair: Option<bool>,
    /// Pause between checks of the files on disk; replicas are compared every ten such intervals [default: 30s]
    #[cfg_attr(feature = "cli", arg(long, value_name = "DURATION"))]
    pub(super) check_interval: Option<Span>,
    /// Memory for the log cache, requests and responses, in MiB [default: 64]
    #[cfg_attr(feature = "cli", arg(long, value_name = "MIB"))]
    pub(super) memory_budget_mib: Option<usize>,
    #[cfg_attr(feature = "cli", command(flatten))]
    #[serde(default)]
    pub(super) backup: BackupSection,
    #[cfg_attr(feature = "cli", arg(skip))]
    #[serde(default)]
    pub(super) modes: ModesSection,
}

impl TopLevelKeys {
    const KEYS: [&str; 9] = [
        "log_json",
        "cluster_name",
        "shutdown_wait",
        "repair_at_start",
        "fast_repair",
        "check_interval",
        "memory_budget_mib",
        "backup",
        "modes",
    ];

    fn overridden_by(self, higher: Self) -> Self {
        Self {
            log_json: higher.log_json.or(self.log_json),
            cluster_name: higher.cluster_name.or(self.cluster_name),
            shutdown_wait: higher.shutdown_wait.or(self.shutdown_wait),
            repair_at_start: higher.repair_at_start.or(self.repair_at_start),
            fast_repair: higher.fast_repair.or(self.fast_repair),
            check_interval: higher.check_interval.or(self.check_interval),
            memory_budget_mib: higher.memory_budget_mib.or(self.memory_budget_mib),
            backup: self.backup.overridden_by(higher.backup),
            modes: self.modes.overridden_by(higher.modes),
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
        Ok(Self { policy, gossip, security, keys, below_meta: Vec::new() })
    }

    /// Completes the list of valid keys in serde's error for an unknown one. serde never sees the extracted keys.
    pub(super) fn complete_expected_keys(message: &mut String) {
        let keys = match message.split_once(", expected one of ") {
            Some((_, list)) if list.contains("`node_name`") => {
                [&TopLevelKeys::KEYS[..], &SecuritySections::KEYS, &["gossip"]].concat()
            }
            Some((_, list)) if list.contains("`min_quorum`") => PolicySection::KEYS.to_vec(),
            _ => return,
        };
        message.extend(keys.iter().map(|key| format!(", `{key}`")));
    }

    /// Applies settings from a source of higher priority over these.
    pub(super) fn overridden_by(self, higher: Self) -> Self {
        Self {
            policy: if higher.policy.policy.is_default() { self.policy } else { higher.policy },
            gossip: self.gossip.with(&higher.gossip),
            security: self.security.overridden_by(higher.security),
            keys: self.keys.overridden_by(higher.keys),
            below_meta: [self.below_meta, higher.below_meta].concat(),
        }
    }

    pub(super) fn overridden_by_flags(self, args: &ExtraArgs) -> Self {
        let (gossip, keys) = (args.gossip.clone(), args.keys.clone());
        let security = SecuritySections::from_flags(
            args.cluster_key.clone(),
            args.exposure.clone(),
            args.security.clone(),
        );
        self.overridden_by(Self { gossip, security, keys, ..Self::default() })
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
