//! Checks autopilot's documentation against the code. `UPDATE_DOCS=1` rewrites the generated sections.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use autopilot::Config;

/// Descriptions of the top-level settings. The others are in groups.
const TOP_LEVEL: [(&str, &str); 5] = [
    ("cleanup_dead_servers", "whether dead servers are removed without a request"),
    ("last_contact_threshold", "a server without leader contact for longer than this can be unhealthy"),
    ("max_trailing_logs", "a server that trails the leader by more entries than this can be unhealthy"),
    (
        "min_quorum",
        "no step leaves fewer voters, except for a departure or a replaced voter; with 0, automatic removals keep [the floor](#limits)",
    ),
    ("server_stabilization_time", "how long a server must be healthy before it is promoted"),
];

fn top_level_table() -> String {
    let config = serde_json::to_value(Config::default()).unwrap();
    let rows =
        TOP_LEVEL.map(|(key, meaning)| format!("| `{key}` | {} | {meaning} |\n", format_value(&config[key])));
    format!("| tunable | default | meaning |\n|---|---|---|\n{}", rows.concat())
}

fn group_table() -> String {
    let config = serde_json::to_value(Config::default()).unwrap();
    let reference = serde_json::to_value(Config::reference()).unwrap();
    let mut rows = String::new();
    for (key, value) in config.as_object().unwrap() {
        let Some(group) = value.as_object() else {
            assert!(TOP_LEVEL.iter().any(|(name, _)| name == key), "{key} is in no table");
            continue;
        };
        for (inner, value) in group {
            let (value, reference) = (format_value(value), format_value(&reference[key][inner]));
            writeln!(rows, "| `{key}.{inner}` | {value} | {reference} |").unwrap();
        }
    }
    format!("| tunable | default | `Config::reference()` |\n|---|---|---|\n{rows}")
}

fn format_value(value: &serde_json::Value) -> String {
    match value {
        serde_json::Value::Null => String::from("-"),
        serde_json::Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Replaces the text between the markers of the section `name`.
fn replace_section(text: &str, name: &str, section: &str) -> String {
    let (start, end) = (format!("<!-- generated: {name} -->\n"), format!("<!-- end: {name} -->\n"));
    let (before, rest) = text.split_once(&start).unwrap_or_else(|| panic!("no section {name}"));
    let (_, after) = rest.split_once(&end).unwrap_or_else(|| panic!("section {name} has no end marker"));
    format!("{before}{start}\n{section}\n{end}{after}")
}

#[test]
fn documentation_lists_every_default() {
    check_page("design/autopilot.md", &[("first", top_level_table()), ("others", group_table())]);
}

fn check_page(page: &str, sections: &[(&str, String)]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(page);
    let text = std::fs::read_to_string(&path).unwrap();
    let expected =
        sections.iter().fold(text.clone(), |text, (name, section)| replace_section(&text, name, section));
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, expected).unwrap();
    } else {
        assert_eq!(text, expected, "run `UPDATE_DOCS=1 cargo test -p autopilot documentation`");
    }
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
