//! Selects the promoter: the one the server started with, or the configured policies.

use std::sync::Arc;

use autopilot::promoter::Description;
use autopilot::{Changes, Promoter, PromoterInput, ServerState, StablePromoter, State};
use promoter_plugins::{
    LeaderPreference, Policies, ReadReplicas, Selector, Spread, Upgrade, UpgradeMode, Warning, Zones,
};
use serde::{Deserialize, Serialize};

use super::policy::{Mode, Policy};
use super::stored::AutopilotSettings;
use crate::notes;

/// The metadata key that holds a server's zone.
pub const META_ZONE: &str = "zone";

/// Which policy proposes promotions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
pub enum PromoterKind {
    /// Every stable server becomes a voter.
    #[default]
    Stable,
    /// The same, except for servers started with `read_replica`, which never vote.
    ReadReplicas,
}

/// The settings that determine the policy, named as in the HTTP API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Rules {
    /// The promoter this server was started with.
    pub promoter: PromoterKind,
    /// The metadata key that holds the zone.
    pub redundancy_zone_tag: String,
    /// Whether upgrades are off.
    pub disable_upgrade_migration: bool,
    /// The metadata key that holds the version.
    pub upgrade_version_tag: String,
    /// The remaining policies.
    pub policy: Policy,
}

impl Rules {
    /// Returns the rules of a server that was started with this promoter.
    pub fn new(settings: AutopilotSettings, policy: Policy, promoter: PromoterKind) -> Self {
        Self {
            promoter,
            redundancy_zone_tag: settings.redundancy_zone_tag,
            disable_upgrade_migration: settings.disable_upgrade_migration,
            upgrade_version_tag: settings.upgrade_version_tag,
            policy,
        }
    }

    /// Returns the configured policies, for queries about zones, upgrades and warnings.
    pub fn policies(&self) -> Policies {
        let policy = &self.policy;
        let mut policies = Policies::default();
        policies.read_replicas = policy.read_replicas || self.promoter == PromoterKind::ReadReplicas;
        policies.upgrade = self.upgrade();
        policies.target = policy.target;
        policies.zones = non_blank(&self.redundancy_zone_tag).map(Zones::by);
        policies.spread = (!policy.spread.is_empty()).then(|| Spread::over(policy.spread.clone()));
        let [preferred, avoided] =
            [&policy.leader.preferred, &policy.leader.avoided].map(|selectors| selectors.iter());
        let mut leader = LeaderPreference::default();
        leader.preferred = preferred.map(|text| parse_selector(text)).collect();
        leader.avoided = avoided.map(|text| parse_selector(text)).collect();
        leader.settle = policy.leader.settle.0;
        policies.leader =
            Some(leader).filter(|leader| !leader.preferred.is_empty() || !leader.avoided.is_empty());
        policies
    }

    fn upgrade(&self) -> Option<Upgrade> {
        let configured = &self.policy.upgrade;
        let tag = non_blank(&self.upgrade_version_tag);
        let mode = match configured.mode {
            _ if self.disable_upgrade_migration => UpgradeMode::Disabled,
            Some(Mode::Rolling) => UpgradeMode::Rolling,
            Some(Mode::BlueGreen) => UpgradeMode::BlueGreen,
            // For compatibility, versions are ignored unless configured.
            None => tag
                .or(configured.target_version.as_deref().and_then(non_blank))
                .map(|_| UpgradeMode::BlueGreen)?,
        };
        let mut upgrade = Upgrade::default();
        upgrade.mode = mode;
        upgrade.tag = tag.map(str::to_owned);
        upgrade.canary = configured.canary.map(|canary| canary.0);
        upgrade.tolerance = configured.tolerance;
        upgrade.target_version.clone_from(&configured.target_version);
        upgrade.halted_version.clone_from(&configured.halted_version);
        Some(upgrade)
    }

    /// Returns the policies' warnings as code and text, including a command that fixes the problem, if any.
    pub fn warnings(&self, state: &State) -> Vec<(&'static str, String)> {
        let policies = self.policies();
        let mut warnings = Vec::new();
        for Warning { code, text, .. } in policies.warnings(state) {
            let flags = match code {
                "read-replica-ignored" => "--read-replicas",
                "policy-limits-tolerance" if text.contains("voter target") => "--target-voters N",
                "upgrade-halted" => "--upgrade-target-version VERSION, or --resume-upgrade",
                "version-invalid" | "version-target-unknown" => "--upgrade-target-version VERSION",
                "version-pinned" => "--upgrade-target-version ''",
                _ => "",
            };
            warnings
                .push((code, if flags.is_empty() { text } else { format!("{text} (set-config {flags})") }));
        }
        if self.policy.upgrade.canary.is_some() && policies.upgrade.is_none() {
            let text = "Policy.Upgrade.Canary has no effect; set UpgradeVersionTag or Policy.Upgrade.Mode";
            warnings.push((notes::CANARY_IGNORED, text.to_owned()));
        }
        warnings
    }

    /// Returns a server's upgrade version, if upgrades are enabled.
    pub fn version<'a>(&self, server: &'a ServerState) -> Option<&'a str> {
        let tag = self.upgrade()?.tag;
        tag.map_or(Some(&*server.version), |tag| server.meta.get(&tag).map(String::as_str))
    }

    /// Returns a server's redundancy zone, or its failure domain if zones are not used.
    pub fn zone<'a>(&self, server: &'a ServerState) -> Option<&'a str> {
        let tag = non_blank(&self.redundancy_zone_tag).unwrap_or(META_ZONE);
        server.meta.get(tag).map(String::as_str)
    }

    /// Returns the promoter that these rules describe.
    pub fn promoter(self) -> ByRules {
        // Disabling upgrades alone does not set a policy.
        let tag = non_blank(&self.redundancy_zone_tag).or(non_blank(&self.upgrade_version_tag));
        let has_no_policy = tag.is_none() && self.policy.built_in_rules().is_default();
        let inner: Arc<dyn Promoter> = match self.promoter {
            _ if !has_no_policy => Arc::new(self.policies()),
            PromoterKind::Stable => Arc::new(StablePromoter),
            PromoterKind::ReadReplicas => Arc::new(<ReadReplicas>::default()),
        };
        ByRules { rules: self, inner }
    }
}

fn non_blank(tag: &str) -> Option<&str> {
    Some(tag.trim()).filter(|tag| !tag.is_empty())
}

/// `KEY=VALUE`, or the id or name of a server.
fn parse_selector(text: &str) -> Selector {
    match text.split_once('=') {
        Some((key, value)) => Selector::Tagged { key: key.trim().to_owned(), value: value.trim().to_owned() },
        None => Selector::Server(text.trim().into()),
    }
}

/// The promoter that [`Rules`] describe. A server's `--zone` is its failure domain unless the policy names one.
pub struct ByRules {
    rules: Rules,
    inner: Arc<dyn Promoter>,
}

impl ByRules {
    /// Wraps a program's own promoter, which takes the place of the configured policies.
    #[must_use]
    pub fn custom(inner: Arc<dyn Promoter>) -> Self {
        let mut rules = Rules::default();
        // Recorded with each round, for replay.
        let settings = inner.settings().and_then(|json| serde_json::from_str(&json).ok());
        rules.policy.promoter = settings.unwrap_or_default();
        Self { rules, inner }
    }
}

impl std::fmt::Debug for ByRules {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ByRules").field("name", &self.inner.name()).finish_non_exhaustive()
    }
}

impl Promoter for ByRules {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        self.inner.changes(input)
    }

    fn wrapped(&self) -> Option<&dyn Promoter> {
        Some(&*self.inner)
    }

    fn failure_domain<'a>(&'a self, server: &'a ServerState) -> Option<&'a str> {
        self.inner.failure_domain(server).or_else(|| server.meta.get(META_ZONE).map(String::as_str))
    }

    fn describe(&self, state: &State, servers: &mut [Description]) {
        self.inner.describe(state, servers);
    }

    /// Returns the rules as JSON; `None` for the default.
    fn settings(&self) -> Option<String> {
        let is_default = self.rules == Rules::default();
        (!is_default).then(|| serde_json::to_string(&self.rules).expect("rules serialize to JSON"))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use autopilot::ServerId;
    use autopilot::testing::{Situation, promoter_conformance};

    use super::*;

    fn rules(json: &str) -> Rules {
        serde_json::from_str(json).expect("valid rules")
    }

    #[test]
    fn configured_promoter_passes_conformance_suite() {
        promoter_conformance(&rules(r#"{"RedundancyZoneTag": "zone", "Policy": {"Target": 3}}"#).promoter());
    }

    #[test]
    fn startup_promoter_is_used_without_policy() {
        for (json, name) in [
            ("{}", "stable"),
            (r#"{"DisableUpgradeMigration": true}"#, "stable"),
            (r#"{"Promoter": "read-replicas"}"#, "read-replicas"),
            (r#"{"Promoter": "read-replicas", "RedundancyZoneTag": "zone"}"#, "policies"),
            (r#"{"UpgradeVersionTag": "version"}"#, "policies"),
            (r#"{"Policy": {"Target": 3}}"#, "policies"),
        ] {
            assert_eq!(rules(json).promoter().name(), name, "{json}");
        }
        assert!(rules(r#"{"Promoter": "read-replicas", "Policy": {"Target": 3}}"#).policies().read_replicas);
    }

    #[test]
    fn upgrades_are_off_unless_configured() {
        let mode = |json| rules(json).policies().upgrade.map(|upgrade| (upgrade.mode, upgrade.tag));
        let tag = || Some("version".to_owned());
        assert_eq!(mode(r#"{"Policy": {"Upgrade": {"Canary": "1h"}}}"#), None);
        assert_eq!(mode(r#"{"UpgradeVersionTag": "version"}"#), Some((UpgradeMode::BlueGreen, tag())));
        assert_eq!(
            mode(r#"{"Policy": {"Upgrade": {"Mode": "rolling"}}}"#),
            Some((UpgradeMode::Rolling, None))
        );
        let disabled = r#"{"UpgradeVersionTag": "version", "DisableUpgradeMigration": true}"#;
        assert_eq!(mode(disabled), Some((UpgradeMode::Disabled, tag())));
    }

    #[test]
    fn promoter_settings_round_trip() {
        assert_eq!(Rules::default().promoter().settings(), None);
        let configured =
            rules(r#"{"RedundancyZoneTag": "zone", "Policy": {"Upgrade": {"Mode": "blue-green"}}}"#);
        let settings = configured.clone().promoter().settings().expect("not the default");
        assert_eq!(rules(&settings), configured);
    }

    #[test]
    fn zone_is_default_failure_domain() {
        let mut inputs = Situation::new("n1").voter("n2").voter("n3").inputs;
        for (id, zone) in [("n1", "a"), ("n2", "a"), ("n3", "b")] {
            let known = inputs.known.servers.get_mut(&ServerId::from(id)).expect("known");
            known.meta = BTreeMap::from([(META_ZONE.to_owned(), zone.to_owned())]).into();
        }
        let state = autopilot::core::Round::decide(&inputs, &Rules::default().promoter()).state;
        let domains = state.domain_tolerance.expect("servers have zones");
        assert_eq!((domains.worst, domains.best), (0, 1), "two of three voters are in zone a");
        assert!(!domains.domains["a"].expendable && domains.domains["b"].expendable);
    }
}
