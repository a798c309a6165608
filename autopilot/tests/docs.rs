//! Checks autopilot's documentation against the code. The node's defaults are checked in `autopilot-operator`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use autopilot::Config;
use serde_json::Value;

/// Returns each setting's path, such as `removal.budget`, and its value as the manual prints it.
fn settings(path: &str, value: &Value) -> Vec<(String, String)> {
    let text = match value {
        Value::Object(group) => {
            return group.iter().flat_map(|(key, value)| settings(&format!("{path}.{key}"), value)).collect();
        }
        Value::Null => String::from("unset"),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    vec![(path.trim_start_matches('.').to_owned(), text)]
}

#[test]
fn documentation_lists_every_default() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/settings.md");
    let page = std::fs::read_to_string(page).unwrap();
    let (_, table) = page.split_once("| field and file key | HTTP key | library |").expect("the table");
    let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
    let rows = rows.map(|row| row.split('|').map(|cell| cell.trim_matches([' ', '`'])).collect::<Vec<_>>());
    let documented: BTreeMap<_, _> = rows.map(|cells| (cells[1].to_owned(), cells[3].to_owned())).collect();
    let defaults = settings("", &serde_json::to_value(Config::default()).unwrap());
    assert_eq!(documented, BTreeMap::from_iter(defaults), "update docs/reference/settings.md");
}

/// The contents of all files below `dir`.
fn read_sources(dir: &Path) -> Vec<String> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let read = |path: PathBuf| {
        if path.is_dir() { read_sources(&path) } else { vec![std::fs::read_to_string(path).unwrap()] }
    };
    paths.flat_map(read).collect()
}

#[test]
fn tests_named_in_reference_readme_exist() {
    let text = include_str!("reference/README.md");
    let sources = read_sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests"));
    let last_cell = |line: &'static str| line.strip_suffix("` |")?.rsplit('`').next();
    let tests: Vec<_> = text.lines().filter(|line| line.starts_with("| `")).filter_map(last_cell).collect();
    assert!(tests.len() > 10, "{tests:?}");
    for test in tests {
        assert!(sources.iter().any(|source| source.contains(&format!("fn {test}("))), "no test {test}");
    }
}
