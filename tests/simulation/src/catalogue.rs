//! Reads and updates the fault catalogue, `tests/simulation/catalogue.md`, which lists known failure modes of consensus
//! systems. Each item's description is written manually. With `UPDATE_DOCS=1`, tests generate the list below it, one
//! line per test.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The id prefix and item count of each section: elections, replication, disks, snapshots, membership, leadership and
/// autopilot.
pub const PARTS: [(char, usize); 7] =
    [('E', 19), ('R', 23), ('D', 16), ('P', 16), ('M', 18), ('L', 13), ('A', 16)];

/// All item ids, in catalogue order.
pub fn ids() -> impl Iterator<Item = String> {
    PARTS.iter().flat_map(|(part, count)| (1..=*count).map(move |number| format!("{part}{number:02}")))
}

fn path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("catalogue.md")
}

/// The description of each item, by id.
///
/// # Panics
/// If the catalogue cannot be read.
#[must_use]
pub fn descriptions() -> BTreeMap<String, String> {
    let document = fs::read_to_string(path()).expect("the catalogue is readable");
    let items = document.split("\n### ").skip(1);
    items
        .filter_map(|item| item.split_once("\n\n"))
        .map(|(id, rest)| (id.to_owned(), rest.lines().next().unwrap_or_default().to_owned()))
        .collect()
}

/// Compares each item's line that starts with `prefix` against `expected`. `UPDATE_DOCS=1` rewrites the lines instead.
///
/// # Panics
/// If a line is outdated or missing.
pub fn check(prefix: &str, expected: &BTreeMap<String, String>) {
    let document = fs::read_to_string(path()).expect("the catalogue");
    let mut missing: BTreeSet<&str> = expected.keys().map(String::as_str).collect();
    let mut id = "";
    let mut outdated = Vec::new();
    let mut updated = String::new();
    for line in document.lines() {
        id = line.strip_prefix("### ").unwrap_or(id);
        let Some(actual) = line.strip_prefix(prefix) else {
            updated.push_str(&format!("{line}\n"));
            continue;
        };
        let expected_text = expected.get(id).unwrap_or_else(|| panic!("{id} is not a catalogue item"));
        missing.remove(id);
        if actual.trim() != expected_text {
            outdated.push(id);
        }
        updated.push_str(&format!("{prefix} {expected_text}\n"));
    }
    assert!(missing.is_empty(), "tests/simulation/catalogue.md has no line {prefix:?} for {missing:?}");
    if std::env::var_os("UPDATE_DOCS").is_none() {
        assert!(
            outdated.is_empty(),
            "tests/simulation/catalogue.md is outdated for {outdated:?}: run with UPDATE_DOCS=1"
        );
    } else if updated != document {
        fs::write(path(), updated).expect("the catalogue is writable");
    }
}
