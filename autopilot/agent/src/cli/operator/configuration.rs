//! The `operator autopilot get-config|set-config` subcommands.

use std::fmt::Write;

use autopilot_operator::api::autopilot::{AutopilotState, Preview};
use autopilot_operator::{Names, ServerName, duration};
use clap::Args;
use raft_files::Kind;
use raft_files::redact;
use serde_json::{Map, Value, json};

use crate::cli::client::{Client, Method, Request};
use crate::cli::data;
use crate::cli::outcome::{CommandError, Format, Outcome};
use crate::cli::render::{json, sanitize};

/// The settings to change. Omitted settings keep their values.
#[derive(Debug, Clone, Default, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct ConfigChanges {
    /// Remove dead servers once they are replaced or the quorum allows it
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    cleanup_dead_servers: Option<bool>,
    /// Maximum time without leader contact before a server is unhealthy
    #[arg(long, value_name = "DURATION", value_parser = duration::checked)]
    last_contact_threshold: Option<String>,
    /// Maximum number of log entries by which a healthy server may trail the leader
    #[arg(long, value_name = "COUNT")]
    max_trailing_logs: Option<u64>,
    /// Minimum number of voters that dead server cleanup must keep
    #[arg(long, value_name = "COUNT")]
    min_quorum: Option<u32>,
    /// How long a new server must be healthy before it is promoted
    #[arg(long, value_name = "DURATION", value_parser = duration::checked)]
    server_stabilization_time: Option<String>,
    /// Metadata key that names a server's redundancy zone; empty for none
    #[arg(long, value_name = "KEY")]
    redundancy_zone_tag: Option<String>,
    /// Leave servers of an older version in place instead of migrating to newer ones
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    disable_upgrade_migration: Option<bool>,
    /// Metadata key that holds a server's version; servers on the highest one become voters; empty for none
    #[arg(long, value_name = "KEY")]
    upgrade_version_tag: Option<String>,
    /// Version that the voters should run, for a rollback or unordered versions; empty for the highest
    #[arg(long, value_name = "VERSION")]
    upgrade_target_version: Option<String>,
    /// Resume an upgrade that a failed canary halted
    #[arg(long)]
    resume_upgrade: bool,
    /// Keep servers that were started with --read-replica as non-voters
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    read_replicas: Option<bool>,
    /// Number of voters; the other servers are standbys. 0 for no target
    #[arg(long, value_name = "COUNT")]
    target_voters: Option<usize>,
    /// Number of servers that an autoscaler should keep, without read replicas. 0 lets it follow joins and leaves
    #[arg(long, value_name = "COUNT")]
    wanted_servers: Option<usize>,
    /// How long a server may be silent before the cluster asks for a machine in its place; 2m unless set
    #[arg(long, value_name = "DURATION", value_parser = duration::checked)]
    missing_after: Option<String>,
    /// Metadata keys of the failure domains to spread the voters over, largest first, separated by commas; empty for none
    #[arg(long, value_name = "KEYS")]
    spread: Option<String>,
    /// Servers or KEY=VALUE places that should lead, separated by commas; empty for none
    #[arg(long, value_name = "PLACES")]
    prefer_leader: Option<String>,
    /// Servers or KEY=VALUE places that should not lead, separated by commas; empty for none
    #[arg(long, value_name = "PLACES")]
    avoid_leader: Option<String>,
    /// Minimum time that a leader stays before a preference moves it
    #[arg(long, value_name = "DURATION", value_parser = duration::checked)]
    leader_settle: Option<String>,
    /// How a new version is rolled out
    #[arg(long, value_name = "MODE", value_parser = ["blue-green", "rolling", "default"])]
    upgrade_mode: Option<String>,
    /// How long the first upgraded server must be healthy before others follow; 0s for no canary
    #[arg(long, value_name = "DURATION", value_parser = duration::checked)]
    upgrade_canary: Option<String>,
    /// Failure tolerance to keep while a voter restarts in a rolling upgrade
    #[arg(long, value_name = "COUNT")]
    upgrade_tolerance: Option<usize>,
    /// Settings of the application's own promoter, as a JSON object or @FILE. Each field replaces the current one, but
    /// nested structs are merged; null restores the application's default
    #[arg(long, value_name = "OBJECT", value_parser = json_object)]
    promoter_settings: Option<Map<String, Value>>,
    /// Any settings, including the Health, Removal, Changes and Policy groups, as a JSON object or @FILE: '{"Removal":
    /// {"Budget": 2}}'
    #[arg(long, value_name = "OBJECT", value_parser = json_object)]
    json: Option<Map<String, Value>>,
}

pub(super) fn json_object(text: &str) -> Result<Map<String, Value>, String> {
    let text = data::json(text, Kind::Settings).map_err(|error| error.to_string())?;
    serde_json::from_str(&text).map_err(|error| redact::text(&format!("not a JSON object: {error}")))
}

/// Merges changes into a configuration: objects recursively, other values by replacement. As on the server, names are
/// case-insensitive, except within the settings of the application's promoter.
pub(super) fn merge_json(config: &mut Map<String, Value>, changes: Map<String, Value>) {
    merge_names(config, changes, true);
}

fn merge_names(config: &mut Map<String, Value>, changes: Map<String, Value>, ignores_case: bool) {
    for (name, change) in changes {
        let spelling = config.keys().find(|key| ignores_case && key.eq_ignore_ascii_case(&name));
        let name = spelling.cloned().unwrap_or(name);
        match (config.get_mut(&name), change) {
            (Some(Value::Object(group)), Value::Object(change)) => {
                merge_names(group, change, ignores_case && !name.eq_ignore_ascii_case("Promoter"));
            }
            (_, change) => {
                config.insert(name, change);
            }
        }
    }
}

impl ConfigChanges {
    /// Returns the settings of `--json`, merged with the flags that set keys under `Policy`.
    fn nested_settings(&self) -> Map<String, Value> {
        let list = |text: &String| {
            json!(text.split(',').map(str::trim).filter(|it| !it.is_empty()).collect::<Vec<_>>())
        };
        let null_if = |text: &String, unset: bool| if unset { Value::Null } else { json!(text.trim()) };
        let flags = [
            ("ReadReplicas", self.read_replicas.map(Value::from)),
            ("Target", self.target_voters.map(|count| json!(Some(count).filter(|count| *count > 0)))),
            ("WantedServers", self.wanted_servers.map(|count| json!(Some(count).filter(|count| *count > 0)))),
            ("MissingAfter", self.missing_after.clone().map(Value::from)),
            ("Spread", self.spread.as_ref().map(list)),
            ("Leader.Preferred", self.prefer_leader.as_ref().map(list)),
            ("Leader.Avoided", self.avoid_leader.as_ref().map(list)),
            ("Leader.Settle", self.leader_settle.clone().map(Value::from)),
            ("Upgrade.Mode", self.upgrade_mode.as_ref().map(|mode| null_if(mode, mode == "default"))),
            (
                "Upgrade.Canary",
                self.upgrade_canary
                    .as_ref()
                    .map(|time| null_if(time, duration::parse(time).is_ok_and(|it| it.is_zero()))),
            ),
            ("Upgrade.Tolerance", self.upgrade_tolerance.map(Value::from)),
            (
                "Upgrade.TargetVersion",
                self.upgrade_target_version.as_ref().map(|it| null_if(it, it.trim().is_empty())),
            ),
            ("Upgrade.HaltedVersion", self.resume_upgrade.then_some(Value::Null)),
        ];
        let mut nested_settings = self.json.clone().unwrap_or_default();
        for (path, value) in flags {
            let Some(value) = value else { continue };
            let policy = path.rsplit('.').fold(value, |value, key| json!({key: value}));
            merge_json(&mut nested_settings, Map::from_iter([("Policy".to_owned(), policy)]));
        }
        nested_settings
    }

    fn apply(&self, config: &mut Map<String, Value>) {
        merge_json(config, self.nested_settings());
        for (name, value) in self.promoter_settings.iter().flatten() {
            // Write null first, so that an object replaces the current one instead of being merged with it.
            for value in [&Value::Null, value] {
                merge_json(
                    config,
                    Map::from_iter([("Policy".to_owned(), json!({"Promoter": {name: value}}))]),
                );
            }
        }
        config.extend(self.values().into_iter().map(|(name, value)| (name.to_owned(), value)));
    }

    /// The given values under their names in the API.
    pub(super) fn values(&self) -> Vec<(&'static str, Value)> {
        let values = [
            ("CleanupDeadServers", self.cleanup_dead_servers.map(Value::from)),
            ("LastContactThreshold", self.last_contact_threshold.clone().map(Value::from)),
            ("MaxTrailingLogs", self.max_trailing_logs.map(Value::from)),
            ("MinQuorum", self.min_quorum.map(Value::from)),
            ("ServerStabilizationTime", self.server_stabilization_time.clone().map(Value::from)),
            ("RedundancyZoneTag", self.redundancy_zone_tag.clone().map(Value::from)),
            ("DisableUpgradeMigration", self.disable_upgrade_migration.map(Value::from)),
            ("UpgradeVersionTag", self.upgrade_version_tag.clone().map(Value::from)),
        ];
        values.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }
}

fn configuration_request() -> Request {
    Request::new(Method::Get, "/operator/autopilot/configuration")
}

pub(super) fn get_config(client: &Client, format: Format) -> Result<Outcome, CommandError> {
    let request = configuration_request();
    let body = client.fetch(&request)?;
    let config: Map<String, Value> = client.decode(&request, &body)?;
    if format == Format::Json {
        return Ok(Outcome::text(json(&body)));
    }
    let mut text = String::new();
    for (name, quoted) in [
        ("CleanupDeadServers", false),
        ("LastContactThreshold", false),
        ("MaxTrailingLogs", false),
        ("MinQuorum", false),
        ("ServerStabilizationTime", false),
        ("RedundancyZoneTag", true),
        ("DisableUpgradeMigration", false),
        ("UpgradeVersionTag", true),
    ] {
        match config.get(name) {
            Some(Value::String(value)) if !quoted => writeln!(text, "{name} = {}", sanitize(value)),
            Some(value) => writeln!(text, "{name} = {value}"),
            None if quoted => writeln!(text, "{name} = \"\""),
            None => Ok(()),
        }
        .expect("writing to a String cannot fail");
    }
    for group in ["Health", "Removal", "Changes"] {
        let keys = config.get(group).and_then(Value::as_object).into_iter().flatten();
        for (name, value) in keys {
            let value = value.as_str().map_or_else(|| value.to_string(), sanitize);
            writeln!(text, "{group}.{} = {value}", sanitize(name)).expect("writing to a String cannot fail");
        }
    }
    if let Some(policy) = config.get("Policy") {
        policy_text(&mut text, "Policy", policy);
    }
    Ok(Outcome::text(text))
}

/// Writes one line per leaf value.
fn policy_text(text: &mut String, name: &str, value: &Value) {
    if let Value::Object(group) = value {
        return group.iter().for_each(|(key, value)| policy_text(text, &format!("{name}.{key}"), value));
    }
    let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    writeln!(text, "{} = {}", sanitize(name), sanitize(&value)).expect("writing to a String cannot fail");
}

/// Shows what [`set_config`] would cause.
pub(super) fn preview(
    client: &Client,
    changes: &ConfigChanges,
    format: Format,
) -> Result<Outcome, CommandError> {
    let mut config: Map<String, Value> = client.json(&configuration_request())?;
    changes.apply(&mut config);
    let request =
        Request::new(Method::Put, "/operator/autopilot/preview").body(Value::Object(config).to_string());
    let body = client.fetch(&request)?;
    if format == Format::Json {
        return Ok(Outcome::text(json(&body)));
    }
    let Preview { changes, plan, voters, leader, failure_tolerance, warnings, names, capacity, .. } =
        client.decode(&request, &body)?;
    let mut lines =
        vec![if changes.is_empty() { "No setting would change." } else { "Settings:" }.to_owned()];
    lines.extend(changes.iter().map(|change| format!("   {change}")));
    let names = Names::new(names.into_iter().map(|(id, name)| ServerName::new(id.into(), name, false)));
    lines.push(names.in_text(&plan.to_string()));
    let mut voters: Vec<_> = voters.iter().map(|id| names.of(id)).collect();
    let leader = names.of(&leader);
    voters.sort();
    lines.push(format!(
        "Result: voters {}; leader {leader}; failure tolerance {failure_tolerance}",
        voters.join(", ")
    ));
    lines.extend(capacity.lines());
    lines
        .extend(warnings.iter().map(|warning| format!("Warning: {} [{}]", warning.sentence(), warning.code)));
    lines.push("Dry run: nothing was changed".to_owned());
    Ok(Outcome::text(super::plan::lines(&lines.join("\n"))))
}

/// Updates the configuration with check-and-set. Unknown keys are preserved.
pub(super) fn set_config(
    client: &Client,
    changes: &ConfigChanges,
    format: Format,
) -> Result<Outcome, CommandError> {
    let mut config: Map<String, Value> = client.json(&configuration_request())?;
    let modify_index = config.get("ModifyIndex").and_then(Value::as_u64).unwrap_or(0);
    let policy = |config: &Map<String, Value>| {
        ["RedundancyZoneTag", "UpgradeVersionTag", "Policy"].map(|key| config.get(key).cloned())
    };
    let before = policy(&config);
    changes.apply(&mut config);
    let policy_changes = policy(&config) != before;
    let request = Request::new(Method::Put, "/operator/autopilot/configuration")
        .parameter("cas", Some(modify_index))
        .body(Value::Object(config).to_string());
    let body = client.fetch(&request)?;
    match client.decode(&request, &body)? {
        true => {
            if policy_changes {
                warn_about_unknown_names(client);
            }
            Ok(Outcome::from_response(format, &body, "Configuration updated!"))
        }
        false => Err(CommandError::ConfigConflict),
    }
}

/// Warns about configured tags, selectors and versions that match no server, which are usually typing errors.
fn warn_about_unknown_names(client: &Client) {
    let state = client.json::<AutopilotState>(&Request::new(Method::Get, "/operator/autopilot/state"));
    // The update has succeeded, so a failure here is not an error.
    for note in state.iter().flat_map(|state| &state.notes).filter(|note| note.code.ends_with("-unknown")) {
        let line = format!("Warning: {}\n", sanitize(note.sentence()));
        let _ = std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_in_another_case_keeps_the_rest_of_its_group() {
        let object = |value: Value| value.as_object().unwrap().clone();
        let mut config =
            object(json!({"Policy": {"Target": 3, "Spread": [], "Promoter": {"weights": {"a": 1}}}}));
        merge_json(&mut config, object(json!({"policy": {"target": 5, "promoter": {"weights": {"A": 2}}}})));
        let expected =
            json!({"Policy": {"Target": 5, "Spread": [], "Promoter": {"weights": {"a": 1, "A": 2}}}});
        assert_eq!(config, object(expected));
    }
}
