//! The models for porcupine reject wrong histories.

use std::path::PathBuf;
use std::sync::LazyLock;

use robustness::porcupine::{encode, objection};
use serde_json::json;
use simulation::linearizable::{Action, End, Operation, Output};

pub(crate) static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| {
    live_tests::go::build(concat!(env!("CARGO_MANIFEST_DIR"), "/porcupine"), env!("CARGO_TARGET_TMPDIR"))
});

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
        objection(&PROGRAM, "keys", &encode(&history), dir.path()).unwrap()
    };
    let done = End::Returned(3, Output::Done);
    let swapped = |succeeded| End::Returned(3, Output::Swapped(succeeded));
    let violation = Some("key 7 is not linearizable");
    for (what, write, end, found, expected) in [
        ("a fresh read", Put(2), done, Some(2), None),
        ("a stale read", Put(2), done, Some(1), violation),
        ("a deleted value", Delete, done, Some(1), violation),
        ("a refused write that took effect", Put(2), End::Refused, Some(2), violation),
        ("an unknown write that took effect", Put(2), End::Unknown, Some(2), None),
        ("an unknown write that did not", Put(2), End::Unknown, Some(1), None),
        ("a value that was never written", Put(2), End::Unknown, Some(3), violation),
        ("a swap", CompareAndSet(Some(1), 2), swapped(true), Some(2), None),
        ("a swap of another value", CompareAndSet(None, 2), swapped(true), Some(2), violation),
        ("a swap that had to succeed", CompareAndSet(Some(1), 2), swapped(false), Some(1), violation),
    ] {
        assert_eq!(verdict_for(write, end, found).as_deref(), expected, "{what}");
    }
}

#[test]
#[ignore = "needs Go"]
fn rejects_second_holder_and_spontaneous_release() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    // Client 0 acquires the lock and then does `between`. Client 1 then does `kind` and gets `result`, which for a read
    // is the holder (empty here) and the number of acquisitions.
    for (between, kind, result, legal) in [
        ("acquire", "acquire", "true", false),
        ("acquire", "acquire", "false", true),
        ("acquire", "read", " 1", false),
        ("release", "acquire", "true", true),
        ("destroy", "acquire", "false", false),
        ("destroy", "read", " 1", true),
    ] {
        let steps = [(0, "acquire", "true"), (0, between, "true"), (1, kind, result)].into_iter().zip(0..);
        let history = steps.map(|((client, kind, result), step)| json!({ "Client": client, "Session": 1, "Kind": kind, "Result": result, "Call": 2 * step, "Return": 2 * step + 1 }));
        let verdict = objection(&PROGRAM, "locks", &history.collect(), dir.path()).unwrap();
        assert_eq!(verdict.is_none(), legal, "{between}, then {kind}: {result}");
    }
}
