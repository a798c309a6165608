//! The fault catalogue, `tests/simulation/catalogue.md`: what goes wrong in systems like this one. People write the
//! sentence of each item. Tests write the list below it with `UPDATE_DOCS=1`, each test the line that it knows.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// How many items each part has.
pub const PARTS: [(char, usize); 7] =
    [('E', 19), ('R', 23), ('D', 16), ('P', 16), ('M', 18), ('L', 13), ('A', 16)];

/// The id of every item, in the order of the catalogue.
pub fn ids() -> impl Iterator<Item = String> {
    PARTS.iter().flat_map(|(part, count)| (1..=*count).map(move |number| format!("{part}{number:02}")))
}

fn path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("catalogue.md")
}

/// What the catalogue says of each item.
///
/// # Panics
/// If the catalogue cannot be read.
#[must_use]
pub fn sentences() -> BTreeMap<String, String> {
    let document = fs::read_to_string(path()).expect("the catalogue");
    let items = document.split("\n### ").skip(1);
    items
        .filter_map(|item| item.split_once("\n\n"))
        .map(|(id, rest)| (id.to_owned(), rest.lines().next().unwrap_or_default().to_owned()))
        .collect()
}

/// Compares the line of each item that begins with `mark` with its fact. `UPDATE_DOCS=1` writes it anew.
///
/// # Panics
/// If a line differs from its fact, or if an item has no such line.
pub fn check(mark: &str, facts: &BTreeMap<String, String>) {
    let document = fs::read_to_string(path()).expect("the catalogue");
    let mut without: BTreeSet<&str> = facts.keys().map(String::as_str).collect();
    let (mut id, mut behind, mut written) = ("", Vec::new(), String::new());
    for line in document.lines() {
        id = line.strip_prefix("### ").unwrap_or(id);
        let Some(present) = line.strip_prefix(mark) else {
            written.push_str(&format!("{line}\n"));
            continue;
        };
        let fact = facts.get(id).unwrap_or_else(|| panic!("{id} is no item of the catalogue"));
        without.remove(id);
        if present.trim() != fact {
            behind.push(id);
        }
        written.push_str(&format!("{mark} {fact}\n"));
    }
    assert!(without.is_empty(), "tests/simulation/catalogue.md has no line {mark:?} for {without:?}");
    if std::env::var_os("UPDATE_DOCS").is_none() {
        assert!(
            behind.is_empty(),
            "tests/simulation/catalogue.md is behind for {behind:?}: run with UPDATE_DOCS=1"
        );
    } else if written != document {
        fs::write(path(), written).expect("the catalogue can be written");
    }
}
