//! Maps each item of `tests/simulation/catalogue.md` to its scenarios and to the planted defects that they detect.
//! `UPDATE_DOCS=1` writes both lists to that file.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use simulation::mutant::Mutant;
use simulation::{catalogue, defects};

use crate::defects::SCENARIO_DEFECTS;

/// Tests outside this directory whose names have no id prefix: item, file, function.
const ELSEWHERE: &[(&str, &str, &str)] = &[
    ("R04", "raft/src/core/writes.rs", "completion_after_truncation_skips_truncated_entries"),
    ("R07", "raft/src/core/quorum.rs", "agrees_with_counting_for_every_small_cluster"),
    ("R07", "raft/src/core/quorum.rs", "agrees_with_counting_for_random_joint_clusters"),
    ("R10", "raft/src/core/writes.rs", "effects_wait_for_their_write"),
    ("D01", "raft/src/core/tests/storage_failure.rs", "storage_failure_suppresses_due_election"),
    (
        "D01",
        "raft/tests/system/storage_crash/log.rs",
        "failed_sync_poisons_log_without_losing_acknowledged_entries",
    ),
    (
        "D02",
        "raft/tests/system/storage_crash/log.rs",
        "failed_sync_poisons_log_without_losing_acknowledged_entries",
    ),
    (
        "D04",
        "raft/src/core/tests/storage_failure.rs",
        "storage_failure_ends_leadership_and_rejects_proposals",
    ),
    ("D08", "raft/tests/system/storage_crash/log.rs", "crash_keeps_writes_atomic_and_acknowledged_entries"),
    ("D16", "raft/tests/system/storage_crash/log.rs", "crash_keeps_writes_atomic_and_acknowledged_entries"),
    ("M12", "raft/src/transport/tcp/tests.rs", "request_for_another_server_id_is_rejected"),
    ("M16", "raft/src/recovery/tests.rs", "recovery_resumes_after_crash_at_any_step"),
    ("M15", "raft/src/core/tests/membership.rs", "lagging_voter_reports_server_that_change_depends_on"),
];

/// Items whose scenarios detect no planted defect, with the reason.
const WITHOUT_DEFECT: &[(&str, &str)] = &[
    ("R08", "no planted defect confuses responses from before and after a disk loss"),
    ("R21", "no planted defect widens the window"),
    ("R22", "heartbeats and the state machine interact in the driver, which has no planted defects"),
    ("R23", "sessions are implemented above the core, where no defect is planted"),
    ("D02", "the stores have no planted defects; tests crash them at every operation instead"),
    ("D05", "as D02"),
    ("D06", "as D02; tests corrupt record lengths instead"),
    ("D07", "as D02"),
    ("D11", "as D02"),
    ("P06", "the swarm's `membership` checker covers the configuration after a restore; no defect drops it"),
    ("P10", "streaming is in the driver, which has no planted defects; tests cut it at every byte instead"),
    ("P15", "as P10"),
    ("M06", "no planted defect promotes an unresponsive server"),
    ("M12", "dialling is in the driver, which has no planted defects"),
    ("M17", "no planted defect stops a server that is not a member"),
    ("A07", "no planted defect changes the order of promotions and demotions"),
    ("A10", "no planted defect forges or repeats a leave notification"),
];

/// Items that a unit test of the Raft core checks, so that no scenario needs to detect a planted defect.
const UNIT_TESTED: [&str; 13] =
    ["E08", "E10", "E15", "R02", "R03", "R06", "R09", "P12", "P13", "P14", "M02", "M04", "L02"];

/// Directories whose tests may have id prefixes. The catalogue omits the file for tests in the first one.
const TEST_DIRS: [&str; 6] = [
    "tests/simulation/tests/scenarios",
    "tests/live/tests/faults",
    "raft/tests",
    "raft/src",
    "raft/types/src",
    "autopilot/tests",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the repository").to_path_buf()
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn is_id(word: &str) -> bool {
    let mut letters = word.chars();
    word.len() == 3
        && letters
            .next()
            .is_some_and(|part| catalogue::PARTS.iter().any(|(p, _)| p.eq_ignore_ascii_case(&part)))
        && letters.all(|digit| digit.is_ascii_digit())
}

/// The item ids that prefix a test's name.
fn ids(name: &str) -> Vec<String> {
    name.split('_').take_while(|word| is_id(word)).map(str::to_ascii_uppercase).collect()
}

/// The names of the test functions in a source file.
fn test_names(text: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let mut is_test = false;
    for line in text.lines().map(str::trim_start) {
        let function = line.strip_prefix("async ").unwrap_or(line).strip_prefix("fn ");
        match function.and_then(|rest| rest.split_once('(')) {
            Some((name, _)) => {
                found.extend(is_test.then_some(name));
                is_test = false;
            }
            None => is_test |= line.starts_with("#[test]") || line.starts_with("#[tokio::test"),
        }
    }
    found
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let mut files = Vec::new();
    for path in entries.map(|entry| entry.expect("a file").path()) {
        if path.is_dir() {
            files.extend(files_below(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}

/// Formats a test's name for the catalogue.
fn format_test(file: &str, name: &str) -> String {
    if file.starts_with(TEST_DIRS[0]) { format!("`{name}`") } else { format!("`{name}` in `{file}`") }
}

fn tests_by_item() -> BTreeMap<String, Vec<String>> {
    let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let root = root();
    for path in TEST_DIRS.iter().flat_map(|dir| files_below(&root.join(dir))) {
        let file = path.strip_prefix(&root).expect("a path inside the repository").display().to_string();
        for name in test_names(&read(&path)) {
            for id in ids(name) {
                found.entry(id).or_default().push(format_test(&file, name));
            }
        }
    }
    for (id, file, name) in ELSEWHERE {
        let text = read(&root.join(file));
        assert!(test_names(&text).contains(name), "{file} has no test {name}");
        assert!(!ids(name).contains(&(*id).to_owned()), "{name} already has the prefix {id}");
        found.entry((*id).to_owned()).or_default().push(format_test(file, name));
    }
    found.values_mut().for_each(|names| names.sort());
    found
}

/// The planted defects that each item's scenarios detect.
fn defects_by_item() -> BTreeMap<String, BTreeSet<&'static str>> {
    let mut found: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for (scenario, defects) in SCENARIO_DEFECTS {
        let name = scenario.rsplit("::").next().unwrap_or(scenario);
        let elsewhere =
            ELSEWHERE.iter().filter(|(_, _, test)| *test == name).map(|(id, _, _)| (*id).to_owned());
        for id in ids(name).into_iter().chain(elsewhere) {
            found.entry(id).or_default().extend(*defects);
        }
    }
    found
}

/// The planted defects whose description cites each item, in a variant's doc comment or in `defects/*.toml`.
fn declared_by_item() -> BTreeMap<String, BTreeSet<String>> {
    let text = read(&root().join("tests/simulation/src/mutant.rs"));
    let (_, variants) = text.split_once("pub enum Mutant {\n").expect("the `Mutant` enum");
    let mut declared: Vec<(String, String)> = Vec::new();
    let mut about = String::new();
    for line in variants.lines().map(str::trim).take_while(|line| *line != "}") {
        if let Some(comment) = line.strip_prefix("/// ") {
            about.push_str(comment);
        } else if let Some(name) = line.strip_suffix(',').filter(|name| !name.contains('(')) {
            let name = Mutant::ENVIRONMENT
                .into_iter()
                .find(|mutant| format!("{mutant:?}") == name)
                .map(Mutant::name);
            declared.push((name.expect("a defect").to_owned(), std::mem::take(&mut about)));
        }
    }
    declared.extend(defects::all().map(|(name, defect)| (name.to_owned(), defect.about.clone())));
    let mut found: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, about) in declared {
        for id in about.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| is_id(word)) {
            found.entry(id.to_owned()).or_default().insert(name.clone());
        }
    }
    found
}

fn format_list(names: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    names.into_iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

#[test]
fn every_catalogue_item_has_a_description() {
    let descriptions = catalogue::descriptions();
    let known: BTreeSet<String> = catalogue::ids().collect();
    assert_eq!(descriptions.keys().cloned().collect::<BTreeSet<_>>(), known);
    let missing: Vec<_> = descriptions
        .iter()
        .filter(|(_, description)| description.len() < 20 || description.starts_with('-'))
        .collect();
    assert!(missing.is_empty(), "items without a description: {missing:?}");
}

#[test]
fn catalogue_lists_tests_of_every_item() {
    let found = tests_by_item();
    let names = |id: String| {
        let names = found.get(&id).unwrap_or_else(|| panic!("{id} has no test"));
        (id, names.join(", "))
    };
    let scenarios = catalogue::ids().map(names).collect();
    let defects = catalogue::ids().map(defects_line()).collect();
    catalogue::check("- scenarios:", &scenarios);
    catalogue::check("- planted defects:", &defects);
}

/// Formats an item's planted defects: first those that its scenarios detect, then the others that cite it.
fn defects_line() -> impl Fn(String) -> (String, String) {
    let (detected, declared) = (defects_by_item(), declared_by_item());
    move |id| {
        let exemption = WITHOUT_DEFECT.iter().find(|(item, _)| *item == id).map(|(_, reason)| *reason);
        let exemption =
            exemption.or(UNIT_TESTED.contains(&id.as_str()).then_some("a unit test of the core checks it"));
        let scenarios = match (detected.get(&id), exemption) {
            (Some(defects), None) => format_list(defects),
            (None, Some(reason)) => format!("none in a scenario: {reason}"),
            (Some(_), Some(_)) => {
                panic!("{id} has a defect, so remove it from `WITHOUT_DEFECT` or `UNIT_TESTED`")
            }
            (None, None) => panic!("{id} has neither a defect nor an entry in `WITHOUT_DEFECT`"),
        };
        let is_detected =
            |name: &String| detected.get(&id).is_some_and(|names| names.contains(name.as_str()));
        let others: Vec<_> =
            declared.get(&id).into_iter().flatten().filter(|name| !is_detected(name)).collect();
        let also = if others.is_empty() { String::new() } else { format!("; also {}", format_list(others)) };
        (id, scenarios + &also)
    }
}
