//! Which stories retell which item of `tests/simulation/catalogue.md`, and with which planted defects they fail.
//! `UPDATE_DOCS=1` writes both there.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use simulation::mutant::Mutant;
use simulation::{catalogue, defects};

use crate::defects::FOUND;

/// Tests elsewhere whose names carry no id: item, file, function.
const ELSEWHERE: &[(&str, &str, &str)] = &[
    (
        "R04",
        "raft/src/core/writes.rs",
        "a_completion_that_comes_after_a_truncation_makes_nothing_durable_above_it",
    ),
    ("R07", "raft/src/core/quorum.rs", "agrees_with_counting_for_every_small_cluster"),
    ("R07", "raft/src/core/quorum.rs", "agrees_with_counting_for_random_clusters_joint_ones_too"),
    ("R10", "raft/src/core/writes.rs", "effects_wait_for_the_write_they_rest_on"),
    (
        "D01",
        "raft/src/core/tests.rs",
        "a_failed_store_silences_a_server_whose_election_timer_is_due_at_that_moment",
    ),
    ("D01", "raft/tests/storage_crash.rs", "a_failed_sync_poisons_the_log_and_nothing_acknowledged_is_lost"),
    ("D02", "raft/tests/storage_crash.rs", "a_failed_sync_poisons_the_log_and_nothing_acknowledged_is_lost"),
    ("D04", "raft/src/core/tests.rs", "a_failed_store_ends_leadership_and_silences_the_server"),
    (
        "D08",
        "raft/tests/storage_crash.rs",
        "a_crash_leaves_the_log_before_or_after_a_call_and_never_less_than_acknowledged",
    ),
    (
        "D16",
        "raft/tests/storage_crash.rs",
        "a_crash_leaves_the_log_before_or_after_a_call_and_never_less_than_acknowledged",
    ),
    (
        "M12",
        "raft/src/transport/tcp/tests.rs",
        "a_request_for_another_server_is_refused_by_whoever_has_its_address",
    ),
    ("M16", "raft/src/recovery/tests.rs", "after_a_crash_at_any_step_the_next_start_completes_the_recovery"),
    ("P13", "raft/src/core/tests.rs", "a_snapshot_that_contradicts_what_is_committed_is_not_taken"),
    ("M15", "raft/src/core/tests.rs", "voters_that_lag_far_behind_are_named"),
];

/// Items of which no story fails with a planted defect, and why.
const WITHOUT: &[(&str, &str)] = &[
    ("R08", "no planted defect takes the answers of one life for those of another"),
    ("R21", "no planted defect widens the window"),
    ("R22", "heartbeats and the state machine meet in the driver, where no defect is planted"),
    ("R23", "sessions lie above the core, where no defect is planted"),
    ("D02", "the stores have no planted defects; a crash at every operation is tried instead"),
    ("D05", "as D02"),
    ("D06", "as D02: lengths that lie are tried instead"),
    ("D07", "as D02"),
    ("D11", "as D02"),
    (
        "P06",
        "the configuration that a restore keeps is judged by `membership` in the swarm; no defect forgets it",
    ),
    ("P10", "the stream is the driver's, where no defect is planted; it is cut at every byte instead"),
    ("P15", "as P10"),
    ("M06", "no planted defect gives a vote to a silent server"),
    ("M12", "who is dialled is the driver's business, where no defect is planted"),
    ("M17", "no planted defect stops a server that is no member"),
    ("A07", "no planted defect changes the order of promotions and demotions"),
    ("A10", "no planted defect forges or repeats the word that a server leaves"),
];

/// Where tests lie whose names may begin with ids. The catalogue names those of the first without their file.
const FOLDERS: [&str; 6] = [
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

/// The ids that a test's name begins with.
fn ids(name: &str) -> Vec<String> {
    name.split('_').take_while(|word| is_id(word)).map(str::to_ascii_uppercase).collect()
}

/// The functions of a file that are tests.
fn tests_of(text: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let mut marked = false;
    for line in text.lines().map(str::trim_start) {
        let function = line.strip_prefix("async ").unwrap_or(line).strip_prefix("fn ");
        match function.and_then(|rest| rest.split_once('(')) {
            Some((name, _)) => {
                found.extend(marked.then_some(name));
                marked = false;
            }
            None => marked |= line.starts_with("#[test]") || line.starts_with("#[tokio::test"),
        }
    }
    found
}

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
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

/// How the catalogue names a test.
fn shown(file: &str, name: &str) -> String {
    if file.starts_with(FOLDERS[0]) { format!("`{name}`") } else { format!("`{name}` in `{file}`") }
}

fn tests_by_item() -> BTreeMap<String, Vec<String>> {
    let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let root = root();
    for path in FOLDERS.iter().flat_map(|folder| files_below(&root.join(folder))) {
        let file = path.strip_prefix(&root).expect("below it").display().to_string();
        for name in tests_of(&read(&path)) {
            for id in ids(name) {
                found.entry(id).or_default().push(shown(&file, name));
            }
        }
    }
    for (id, file, name) in ELSEWHERE {
        let text = read(&root.join(file));
        assert!(tests_of(&text).contains(name), "{file} has no test {name}");
        assert!(!ids(name).contains(&(*id).to_owned()), "{name} says itself that it is about {id}");
        found.entry((*id).to_owned()).or_default().push(shown(file, name));
    }
    found.values_mut().for_each(|names| names.sort());
    found
}

/// The planted defects with which some story about an item fails.
fn defects_by_item() -> BTreeMap<String, BTreeSet<&'static str>> {
    let mut found: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for (story, defects) in FOUND {
        let name = story.rsplit("::").next().unwrap_or(story);
        let elsewhere =
            ELSEWHERE.iter().filter(|(_, _, test)| *test == name).map(|(id, _, _)| (*id).to_owned());
        for id in ids(name).into_iter().chain(elsewhere) {
            found.entry(id).or_default().extend(*defects);
        }
    }
    found
}

/// The planted defects that say that they are about an item: in the comment of their variant, or in their data.
fn declared_by_item() -> BTreeMap<String, BTreeSet<String>> {
    let text = read(&root().join("tests/simulation/src/mutant.rs"));
    let (_, variants) = text.split_once("pub enum Mutant {\n").expect("the defects");
    let mut declared: Vec<(String, String)> = Vec::new();
    let mut about = String::new();
    for line in variants.lines().map(str::trim).take_while(|line| *line != "}") {
        if let Some(said) = line.strip_prefix("/// ") {
            about.push_str(said);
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

fn listed(names: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    names.into_iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

#[test]
fn every_item_of_the_catalogue_is_explained() {
    let sentences = catalogue::descriptions();
    let known: BTreeSet<String> = catalogue::ids().collect();
    assert_eq!(sentences.keys().cloned().collect::<BTreeSet<_>>(), known);
    let mute: Vec<_> =
        sentences.iter().filter(|(_, says)| says.len() < 20 || says.starts_with('-')).collect();
    assert!(mute.is_empty(), "without a sentence: {mute:?}");
}

#[test]
fn every_item_of_the_catalogue_has_a_test_and_the_catalogue_says_which() {
    let found = tests_by_item();
    let names = |id: String| {
        let names = found.get(&id).unwrap_or_else(|| panic!("{id} has no test"));
        (id, names.join(", "))
    };
    let (stories, defects) =
        (catalogue::ids().map(names).collect(), catalogue::ids().map(planted()).collect());
    catalogue::check("- stories:", &stories);
    catalogue::check("- planted defects:", &defects);
}

/// What the catalogue says of an item's planted defects: first those with which one of its stories fails, then
/// others that are about it.
fn planted() -> impl Fn(String) -> (String, String) {
    let (told, declared) = (defects_by_item(), declared_by_item());
    move |id| {
        let without = WITHOUT.iter().find(|(item, _)| *item == id).map(|(_, why)| *why);
        let stories = match (told.get(&id), without) {
            (Some(defects), None) => listed(defects),
            (None, Some(why)) => format!("none in a story: {why}"),
            (Some(_), Some(_)) => panic!("{id} has a defect"),
            (None, None) => panic!("{id} has neither a defect nor a reason why not"),
        };
        let is_told = |name: &String| told.get(&id).is_some_and(|names| names.contains(name.as_str()));
        let others: Vec<_> = declared.get(&id).into_iter().flatten().filter(|name| !is_told(name)).collect();
        let also = if others.is_empty() { String::new() } else { format!("; also {}", listed(others)) };
        (id, stories + &also)
    }
}
