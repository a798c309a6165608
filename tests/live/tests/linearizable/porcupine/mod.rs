//! A second opinion from porcupine, a linearizability checker that shares no code with this project.

mod locks;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use live_tests::go;
use serde_json::{Value as Json, json};
use simulation::linearizable::{Action, End, Operation, Output, Value};

use super::KILLS_AND_FREEZES;

const OUTPUT: &str = env!("CARGO_TARGET_TMPDIR");
const LINEARIZABLE: &str = "linearizable";

static CHECKER: LazyLock<PathBuf> = LazyLock::new(|| go::build("tests/linearizable/porcupine", OUTPUT));

/// Converts an operation to the JSON that `main.go` reads. A refused write is left out, so reading its value is a
/// violation.
fn encode(operation: &Operation) -> Option<Json> {
    let text = |value: Option<Value>| value.map(|value| value.to_string()).unwrap_or_default();
    let (kind, value, expected) = match (operation.action, operation.end) {
        (Action::Get, End::Returned(_, Output::Found(found))) => ("get", found, None),
        (Action::Get, _) | (_, End::Refused) => return None,
        (Action::Put(value), _) => ("put", Some(value), None),
        (Action::Delete, _) => ("put", None, None),
        (Action::CompareAndSet(expected, value), _) => ("cas", Some(value), expected),
    };
    Some(json!({
        "Client": operation.client,
        "Key": operation.key,
        "Kind": kind,
        "Value": text(value),
        "Expected": text(expected),
        "Swapped": matches!(operation.end, End::Returned(_, Output::Swapped(true))),
        "Call": operation.invoked,
        "Return": operation.returned_at(),
    }))
}

/// Writes the history to `file` and returns porcupine's verdict.
fn verdict(history: &[Operation], file: &Path) -> String {
    check("keys", &history.iter().filter_map(encode).collect(), file)
}

fn check(model: &str, history: &Json, file: &Path) -> String {
    std::fs::write(file, history.to_string()).expect("the history is written");
    let output = Command::new(&*CHECKER).arg(model).arg(file).output().expect("the checker starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Checks the history that clients recorded while servers were killed and frozen with SIGSTOP.
#[test]
#[ignore = "needs Go"]
fn accepts_key_history_under_kills_and_freezes() {
    let file = Path::new(OUTPUT).join("kills-and-freezes.json");
    let verdict = verdict(&KILLS_AND_FREEZES.history(), &file);
    assert_eq!(verdict, LINEARIZABLE, "the history is in {}", file.display());
}

#[test]
#[ignore = "needs Go"]
fn rejects_histories_that_are_not_linearizable() {
    use Action::{CompareAndSet, Delete, Get, Put};
    let dir = tempfile::tempdir().expect("a temporary directory");
    // After a put of 1, a client makes this write and then reads.
    let verdict_for = |write, end, found| {
        let steps = [
            (Put(1), 0, End::Returned(1, Output::Done)),
            (write, 2, end),
            (Get, 4, End::Returned(5, Output::Found(found))),
        ];
        let history =
            steps.map(|(action, invoked, end)| Operation { client: 0, key: 7, action, invoked, end });
        verdict(&history, &dir.path().join("history.json"))
    };
    let done = End::Returned(3, Output::Done);
    let swapped = |succeeded| End::Returned(3, Output::Swapped(succeeded));
    let violation = "key 7 is not linearizable";
    for (what, write, end, found, expected) in [
        ("a fresh read", Put(2), done, Some(2), LINEARIZABLE),
        ("a stale read", Put(2), done, Some(1), violation),
        ("a deleted value", Delete, done, Some(1), violation),
        ("a refused write that took effect", Put(2), End::Refused, Some(2), violation),
        ("an unknown write that took effect", Put(2), End::Unknown, Some(2), LINEARIZABLE),
        ("an unknown write that did not", Put(2), End::Unknown, Some(1), LINEARIZABLE),
        ("a value that was never written", Put(2), End::Unknown, Some(3), violation),
        ("a swap", CompareAndSet(Some(1), 2), swapped(true), Some(2), LINEARIZABLE),
        ("a swap of another value", CompareAndSet(None, 2), swapped(true), Some(2), violation),
        ("a swap that had to succeed", CompareAndSet(Some(1), 2), swapped(false), Some(1), violation),
    ] {
        assert_eq!(verdict_for(write, end, found), expected, "{what}");
    }
}
