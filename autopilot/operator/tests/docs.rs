//! Checks the manual's HTTP keys and the node's defaults against the code.

use std::collections::BTreeMap;
use std::path::Path;

use autopilot_operator::api::configuration::AutopilotConfiguration;
use autopilot_operator::duration::GoDuration;
use autopilot_operator::settings::Policy;
use serde_json::{Value, json};

/// Spells a duration as the API does, so that `5m` equals `5m0s`.
fn canonical(text: &str) -> String {
    let duration = serde_json::from_value::<GoDuration>(json!(text)).ok().filter(|_| text != "0");
    duration.map_or_else(|| text.to_owned(), |duration| json!(duration).as_str().unwrap().to_owned())
}

/// Returns each setting's path, such as `Removal.Budget`, and its value as the manual prints it.
fn settings(path: &str, value: &Value) -> Vec<(String, String)> {
    let text = match value {
        _ if [json!(null), json!(""), json!([]), json!({})].contains(value) => String::from("unset"),
        Value::Object(group) => {
            return group.iter().flat_map(|(key, value)| settings(&format!("{path}.{key}"), value)).collect();
        }
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    vec![(path.trim_start_matches('.').to_owned(), text)]
}

fn defaults() -> BTreeMap<String, String> {
    let mut json = json!(AutopilotConfiguration::default());
    json.as_object_mut().unwrap().retain(|key, _| !["CreateIndex", "ModifyIndex"].contains(&key.as_str()));
    // The JSON omits these while they are unset.
    let policy = Policy::default();
    json["Policy"] = json!(policy);
    json["Policy"]["WantedServers"] = json!(policy.wanted_servers);
    json["Policy"]["MissingAfter"] = json!(GoDuration(policy.capacity().missing_after));
    json["Policy"]["Promoter"] = json!(policy.promoter);
    json["Policy"]["Upgrade"]["TargetVersion"] = json!(policy.upgrade.target_version);
    json["Policy"]["Upgrade"]["HaltedVersion"] = json!(policy.upgrade.halted_version);
    settings("", &json).into_iter().collect()
}

#[test]
fn documentation_lists_every_key_with_the_default_of_the_node() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/settings.md");
    let page = std::fs::read_to_string(page).unwrap();
    let mut documented = BTreeMap::new();
    for table in page.split("\n\n").filter(|paragraph| paragraph.starts_with('|')) {
        let rows: Vec<Vec<_>> = table.lines().map(|row| row.split('|').map(str::trim).collect()).collect();
        let column = |heading| rows[0].iter().position(|cell| *cell == heading);
        let (Some(keys), Some(default)) = (column("HTTP key"), column("node")) else { continue };
        for row in &rows[2..] {
            let keys = row[keys].split(", ").map(|key| key.trim_matches('`').to_owned());
            documented.extend(keys.map(|key| (key, canonical(row[default]))));
        }
    }
    assert_eq!(documented, defaults(), "update docs/reference/settings.md");
}
