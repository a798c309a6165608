//! Updates of a promoter's settings.

use std::collections::BTreeMap;

use autopilot::promoter::updated_settings;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Serialize, Deserialize)]
struct Settings {
    #[serde(alias = "count")]
    voters: usize,
    #[serde(alias = "bounds")]
    limits: Option<Limits>,
    weights: BTreeMap<String, u32>,
    mode: Mode,
    #[serde(flatten)]
    labels: Labels,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Limits {
    #[serde(alias = "low")]
    min: u32,
    max: u32,
}

#[derive(Serialize, Deserialize)]
enum Mode {
    Cost(String),
    Rack(String),
}

#[derive(Serialize, Deserialize)]
struct Labels {
    #[serde(skip_serializing_if = "Option::is_none")]
    team: Option<String>,
}

fn current() -> Value {
    json!({"voters": 3, "limits": {"min": 1, "max": 9}, "weights": {"n1": 1}, "mode": {"Cost": "usd"}})
}

fn updated(update: &Value) -> Result<Value, String> {
    let result = updated_settings(&Settings::deserialize(current()).unwrap(), &update.to_string());
    result.map(|settings| json!(settings)).map_err(|error| error.to_string())
}

#[test]
fn alias_sets_its_field() {
    assert_eq!(updated(&json!({"count": 5})).unwrap()["voters"], 5);
    assert_eq!(updated(&json!({"bounds": {"low": 2}})).unwrap()["limits"], json!({"min": 2, "max": 9}));
    assert!(updated(&json!({"count": 5, "voters": 7})).unwrap_err().contains("the same setting"));
}

#[test]
fn nested_field_keeps_its_siblings() {
    assert_eq!(updated(&json!({"limits": {"max": 5}})).unwrap()["limits"], json!({"min": 1, "max": 5}));
}

#[test]
fn maps_enums_and_options_are_replaced() {
    let update =
        json!({"voters": 3, "limits": null, "weights": {"n2": 2}, "mode": {"Rack": "row"}, "team": "db"});
    assert_eq!(updated(&update), Ok(update));
    assert_eq!(updated(&json!({"team": null})), Ok(current()));
}

#[test]
fn typo_is_refused_even_beside_a_flattened_field() {
    for (update, path) in [(json!({"taem": "db"}), "taem"), (json!({"limits": {"mxa": 5}}), "limits.mxa")] {
        assert!(updated(&update).unwrap_err().starts_with(&format!("unknown setting {path};")), "{update}");
    }
}
