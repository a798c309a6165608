//! The autopilot configuration in the HTTP API: Consul's keys, and four groups of keys that Consul lacks.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use autopilot::config::{ChangePolicy, HealthPolicy, RemovalPolicy};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::duration::GoDuration;
use crate::settings::{AutopilotSettings, Policy, Versioned};

/// The configuration in requests and responses. A missing key takes its default, as in Consul.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
#[non_exhaustive]
pub struct AutopilotConfiguration {
    pub(crate) cleanup_dead_servers: bool,
    pub(crate) last_contact_threshold: GoDuration,
    pub(crate) max_trailing_logs: u64,
    pub(crate) min_quorum: u64,
    pub(crate) server_stabilization_time: GoDuration,
    pub(crate) redundancy_zone_tag: String,
    pub(crate) disable_upgrade_migration: bool,
    pub(crate) upgrade_version_tag: String,
    pub(crate) health: Health,
    pub(crate) removal: Removal,
    pub(crate) changes: Changes,
    /// Which servers should vote and lead. Omitted if nothing is set.
    #[serde(skip_serializing_if = "Policy::is_default")]
    pub policy: Policy,
    /// Ignored on input.
    pub(crate) create_index: u64,
    /// Ignored on input; the condition is the parameter `cas`.
    pub(crate) modify_index: u64,
}

/// Damps health changes. See [`HealthPolicy`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub(crate) struct Health {
    /// A server is unhealthy once this many of its last `samples` health checks have failed.
    bad_samples: u32,
    samples: u32,
    /// To recover, an unhealthy server must be within this percentage of `last_contact_threshold` and
    /// `max_trailing_logs`.
    recovery_percent: u32,
    /// A server that becomes unhealthy this many times counts as flapping, which delays its promotion. The count decays
    /// with `flap_half_life`.
    flap_limit: u32,
    flap_half_life: GoDuration,
    /// How long a suspension lasts.
    suspension: GoDuration,
    /// How long a new server may catch up without progress before it counts as dead.
    joining: GoDuration,
    /// How many witnesses must confirm a failure.
    witnesses: usize,
}

/// Safeguards for removals. See [`RemovalPolicy`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub(crate) struct Removal {
    /// Whether, with `min_quorum` 0, removals must leave the stable size.
    floor_from_size: bool,
    /// Whether a dead voter is removed only if the remaining voters reach that size, even if `min_quorum` allows fewer.
    only_when_replaced: bool,
    /// Whether a dead voter is swapped for a non-voter in one configuration change.
    swap: bool,
    /// How long a voter, a non-voter or a read replica must be dead before it is removed.
    voter_after: Option<GoDuration>,
    nonvoter_after: Option<GoDuration>,
    replica_after: Option<GoDuration>,
    /// The maximum number of removals per `window`.
    budget: usize,
    window: GoDuration,
    /// The minimum time between two removals of voters.
    cool_down: GoDuration,
}

/// Rate limits for membership changes. See [`ChangePolicy`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub(crate) struct Changes {
    max: usize,
    window: GoDuration,
}

/// A setting that differs between two configurations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct SettingChange {
    /// The path of keys, such as `Removal.Budget`.
    pub key: String,
    pub before: Value,
    pub after: Value,
}

impl fmt::Display for SettingChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} -> {}", self.key, self.before, self.after)
    }
}

fn compare(path: &str, before: &Value, after: &Value, changes: &mut Vec<SettingChange>) {
    let keys: BTreeSet<&String> =
        [before, after].into_iter().filter_map(Value::as_object).flat_map(Map::keys).collect();
    if keys.is_empty() && before != after {
        let key = path.trim_start_matches('.').to_owned();
        changes.push(SettingChange { key, before: before.clone(), after: after.clone() });
    }
    for key in keys.into_iter().filter(|key| !["CreateIndex", "ModifyIndex"].contains(&key.as_str())) {
        compare(&format!("{path}.{key}"), &before[key], &after[key], changes);
    }
}

impl AutopilotConfiguration {
    /// Creates a configuration that is not stored.
    pub fn new(value: AutopilotSettings, policy: Policy) -> Self {
        Self { policy, ..Versioned { value, create_index: 0, modify_index: 0 }.into() }
    }

    /// Lists the settings that differ in `after`.
    pub fn changes_to(&self, after: &Self) -> Vec<SettingChange> {
        let [before, after] = [self, after].map(|configuration| {
            let mut document = json!(configuration);
            document["Policy"] = json!(configuration.policy);
            document
        });
        let mut changes = Vec::new();
        compare("", &before, &after, &mut changes);
        changes
    }

    /// Parses a body as Go does: keys are case-insensitive, and `null` counts as missing. Go's client sends `null` for
    /// every unset duration.
    ///
    /// A missing group keeps its value from `self`, since Consul's clients do not know the groups.
    ///
    /// # Errors
    /// A key is unknown or a value has the wrong type. The message gives its location.
    pub fn updated(&self, body: &[u8]) -> Result<Self, String> {
        let input: Map<String, Value> = serde_json::from_slice(body).map_err(|error| error.to_string())?;
        let [health, removal, changes, policy] = ["Health", "Removal", "Changes", "Policy"]
            .map(|group| input.keys().any(|name| name.eq_ignore_ascii_case(group)));
        let mut template =
            serde_json::to_value(Self::default()).expect("the configuration serializes to JSON");
        template["Policy"] = serde_json::to_value(Policy::default()).expect("the policy serializes to JSON");
        template["Policy"]["Promoter"] = json!({});
        for omitted in ["WantedServers", "MissingAfter"] {
            template["Policy"][omitted] = Value::Null;
        }
        for omitted in ["TargetVersion", "HaltedVersion"] {
            template["Policy"]["Upgrade"][omitted] = Value::Null;
        }
        let new: Self = serde_path_to_error::deserialize(normalize_keys(Value::Object(input), &template))
            .map_err(|error| error.to_string())?;
        // A client that sends all three groups has read the whole configuration, so a missing `Policy` means no policy.
        let is_complete = health && removal && changes;
        let source = |is_present: bool| if is_present { &new } else { self };
        Ok(Self {
            health: source(health).health.clone(),
            removal: source(removal).removal.clone(),
            changes: source(changes).changes.clone(),
            policy: source(policy || is_complete).policy.clone(),
            ..new
        })
    }
}

/// Drops nulls from objects and spells their keys as in `template`.
fn normalize_keys(input: Value, template: &Value) -> Value {
    let (Value::Object(input), Value::Object(template)) = (&input, template) else { return input };
    let keys = input.iter().filter(|(_, value)| !value.is_null()).map(|(name, value)| {
        match template.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)) {
            Some((name, template)) => (name.clone(), normalize_keys(value.clone(), template)),
            None => (name.clone(), value.clone()),
        }
    });
    Value::Object(keys.collect())
}

impl Default for AutopilotConfiguration {
    fn default() -> Self {
        Self::from(Versioned { value: AutopilotSettings::default(), create_index: 0, modify_index: 0 })
    }
}

impl Default for Health {
    fn default() -> Self {
        AutopilotSettings::default().health.into()
    }
}

impl Default for Removal {
    fn default() -> Self {
        AutopilotSettings::default().removal.into()
    }
}

impl Default for Changes {
    fn default() -> Self {
        AutopilotSettings::default().changes.into()
    }
}

impl From<HealthPolicy> for Health {
    fn from(policy: HealthPolicy) -> Self {
        Self {
            bad_samples: policy.bad_samples,
            samples: policy.samples,
            recovery_percent: policy.recovery_percent,
            flap_limit: policy.flap_limit,
            flap_half_life: GoDuration(policy.flap_half_life),
            suspension: GoDuration(policy.suspension),
            joining: GoDuration(policy.joining),
            witnesses: policy.witnesses,
        }
    }
}

impl From<Health> for HealthPolicy {
    fn from(body: Health) -> Self {
        Self {
            bad_samples: body.bad_samples,
            samples: body.samples,
            recovery_percent: body.recovery_percent,
            flap_limit: body.flap_limit,
            flap_half_life: body.flap_half_life.0,
            suspension: body.suspension.0,
            joining: body.joining.0,
            witnesses: body.witnesses,
        }
    }
}

impl From<RemovalPolicy> for Removal {
    fn from(policy: RemovalPolicy) -> Self {
        Self {
            floor_from_size: policy.floor_from_size,
            only_when_replaced: policy.only_when_replaced,
            swap: policy.swap,
            voter_after: policy.voter_after.map(GoDuration),
            nonvoter_after: policy.nonvoter_after.map(GoDuration),
            replica_after: policy.replica_after.map(GoDuration),
            budget: policy.budget,
            window: GoDuration(policy.window),
            cool_down: GoDuration(policy.cool_down),
        }
    }
}

impl From<Removal> for RemovalPolicy {
    fn from(body: Removal) -> Self {
        let after = |duration: Option<GoDuration>| -> Option<Duration> { duration.map(|d| d.0) };
        Self {
            floor_from_size: body.floor_from_size,
            only_when_replaced: body.only_when_replaced,
            swap: body.swap,
            voter_after: after(body.voter_after),
            nonvoter_after: after(body.nonvoter_after),
            replica_after: after(body.replica_after),
            budget: body.budget,
            window: body.window.0,
            cool_down: body.cool_down.0,
        }
    }
}

impl From<ChangePolicy> for Changes {
    fn from(policy: ChangePolicy) -> Self {
        Self { max: policy.max, window: GoDuration(policy.window) }
    }
}

impl From<Changes> for ChangePolicy {
    fn from(body: Changes) -> Self {
        Self { max: body.max, window: body.window.0 }
    }
}

/// Leaves the policy unset.
impl From<Versioned<AutopilotSettings>> for AutopilotConfiguration {
    fn from(stored: Versioned<AutopilotSettings>) -> Self {
        let settings = stored.value;
        Self {
            cleanup_dead_servers: settings.cleanup_dead_servers,
            last_contact_threshold: GoDuration(settings.last_contact_threshold),
            max_trailing_logs: settings.max_trailing_logs,
            min_quorum: settings.min_quorum,
            server_stabilization_time: GoDuration(settings.server_stabilization_time),
            redundancy_zone_tag: settings.redundancy_zone_tag,
            disable_upgrade_migration: settings.disable_upgrade_migration,
            upgrade_version_tag: settings.upgrade_version_tag,
            health: settings.health.into(),
            removal: settings.removal.into(),
            changes: settings.changes.into(),
            policy: Policy::default(),
            create_index: stored.create_index,
            modify_index: stored.modify_index,
        }
    }
}

/// Drops the policy.
impl From<AutopilotConfiguration> for AutopilotSettings {
    fn from(body: AutopilotConfiguration) -> Self {
        Self {
            cleanup_dead_servers: body.cleanup_dead_servers,
            last_contact_threshold: body.last_contact_threshold.0,
            max_trailing_logs: body.max_trailing_logs,
            min_quorum: body.min_quorum,
            server_stabilization_time: body.server_stabilization_time.0,
            redundancy_zone_tag: body.redundancy_zone_tag,
            disable_upgrade_migration: body.disable_upgrade_migration,
            upgrade_version_tag: body.upgrade_version_tag,
            health: body.health.into(),
            removal: body.removal.into(),
            changes: body.changes.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_round_trip_through_json() {
        let settings = AutopilotSettings {
            health: HealthPolicy { flap_limit: 7, witnesses: 2, ..HealthPolicy::reference() },
            removal: RemovalPolicy { only_when_replaced: true, ..RemovalPolicy::default() },
            changes: ChangePolicy { max: 9, window: Duration::from_secs(90) },
            ..AutopilotSettings::default()
        };
        let stored = Versioned { value: settings.clone(), create_index: 4, modify_index: 12 };
        let text = serde_json::to_string(&AutopilotConfiguration::from(stored)).expect("JSON");
        assert!(text.contains(r#""VoterAfter":"30s","NonvoterAfter":null"#), "{text}");
        let decoded: AutopilotConfiguration =
            serde_json::from_str(&text).expect("the serialized form parses");
        assert_eq!(AutopilotSettings::from(decoded), settings);
    }

    #[test]
    fn missing_keys_default_and_unknown_keys_fail() {
        let parse = |text| serde_json::from_str::<AutopilotConfiguration>(text).map(AutopilotSettings::from);
        assert_eq!(parse("{}").expect("empty"), AutopilotSettings::default());
        let partial = parse(r#"{"Removal":{"Budget":1},"Health":{"Samples":5}}"#).expect("partial");
        let expected = AutopilotSettings {
            removal: RemovalPolicy { budget: 1, ..AutopilotSettings::removal_default() },
            health: HealthPolicy { samples: 5, ..HealthPolicy::default() },
            ..AutopilotSettings::default()
        };
        assert_eq!(partial, expected);
        assert!(parse(r#"{"Removal":{"Budgt":1}}"#).is_err());
    }

    #[test]
    fn consul_only_body_keeps_extension_groups() {
        let default = AutopilotConfiguration::default();
        let groups =
            br#"{"Health":{"Samples":5},"Removal":{"Budget":1},"Changes":{"Max":2},"Policy":{"Target":3}}"#;
        let configured = default.updated(groups).expect("valid");
        assert_eq!(
            configured.updated(br#"{"MinQuorum":3}"#),
            Ok(AutopilotConfiguration { min_quorum: 3, ..configured.clone() })
        );
        let cleared = AutopilotConfiguration { policy: Policy::default(), ..configured.clone() };
        assert_eq!(configured.updated(br#"{"policy":null}"#), Ok(cleared));
        assert_eq!(configured.updated(&serde_json::to_vec(&default).expect("JSON")), Ok(default));
    }

    #[test]
    fn keys_that_a_default_policy_omits_are_case_insensitive_too() {
        let policy = |body: &str| AutopilotConfiguration::default().updated(body.as_bytes()).unwrap().policy;
        let body = r#"{"Policy": {"WantedServers": 5, "MissingAfter": "1m", "Promoter": {"a": 1},
            "Upgrade": {"TargetVersion": "2", "HaltedVersion": "1"}}}"#;
        assert_eq!(policy(&body.to_lowercase()), policy(body));
    }

    #[test]
    fn nulls_are_ignored_and_keys_are_case_insensitive() {
        let parse = |text: &str| {
            AutopilotConfiguration::default().updated(text.as_bytes()).map(AutopilotSettings::from)
        };
        let expected = AutopilotSettings {
            cleanup_dead_servers: false,
            min_quorum: 3,
            removal: RemovalPolicy { budget: 1, ..AutopilotSettings::removal_default() },
            ..AutopilotSettings::default()
        };
        let body = r#"{"CleanupDeadServers":false,"LastContactThreshold":null,"ServerStabilizationTime":null,
            "minquorum":3,"Health":null,"removal":{"budget":1,"VoterAfter":null,"CoolDown":null}}"#;
        assert_eq!(parse(body).expect("a body from the Go client parses"), expected);
        for (body, expected_error) in [
            (r#"{"ServerStabilizationTime": "30"}"#, "write 30s"),
            (r#"{"ServerStabilizationTime": "5M"}"#, "write 5m"),
            (r#"{"Removal": {"VoterAfter": 30}}"#, "write \"30s\""),
            (r#"{"Colour": null, "Colours": 1}"#, "Colours"),
            (r#"{"MinQuorum": "three"}"#, "MinQuorum: invalid type"),
            (r#"{"Policy": {"Targt": 3}}"#, "Policy.Targt: unknown field"),
            (r#"{"Policy": {"Leader": {"Preferred": "n1"}}}"#, "Policy.Leader.Preferred: invalid type"),
            (r#"{"Policy": {"Upgrade": {"Mode": "sideways"}}}"#, "Policy.Upgrade.Mode: unknown variant"),
            ("[]", "invalid type"),
        ] {
            let error = parse(body).expect_err(body).to_string();
            assert!(error.contains(expected_error), "{error}");
        }
    }
}
