//! Data directories of a release open whole. `make-data` wrote those beside it, with the release's own answers.

use std::net::TcpListener;
use std::path::Path;

use live_tests::http::{get, put};
use live_tests::{Agent, wait};
use serde_json::Value;

/// The ports in the data, and one before them that is held while they are in use: another run of this test waits for it.
const PORTS: u16 = 11870;

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a folder");
    for entry in std::fs::read_dir(from).expect("the data") {
        let entry = entry.expect("readable");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("a type").is_dir() {
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).expect("a copy");
        }
    }
}

/// Whether everything in `old` is in `new` too. Objects may have gained keys, and moments are only told to a second or two.
fn holds(old: &Value, new: &Value) -> bool {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            let same = |key: &str, old, new| key == "Since" || holds(old, new);
            old.iter().all(|(key, value)| new.get(key).is_some_and(|found| same(key, value, found)))
        }
        (Value::Array(old), Value::Array(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| holds(old, new))
        }
        _ => old == new,
    }
}

fn forget(object: &mut Value, keys: &[&str]) {
    object.as_object_mut().expect("an object").retain(|key, _| !keys.contains(&key.as_str()));
}

/// Starts the servers of a release with this binary and compares what they say with what the release said.
fn opens_whole(release: &str) {
    let release = Path::new(env!("CARGO_MANIFEST_DIR")).join("data").join(release);
    let _ports = wait("the ports", || TcpListener::bind(("127.0.0.1", PORTS)).map_err(|e| e.to_string()));
    let folder = tempfile::TempDir::new().expect("a temporary folder");
    copy(&release, folder.path());
    let mut agents: Vec<Agent> = Vec::new();
    for number in 1..=3 {
        let mut agent = Agent::new(folder.path(), &format!("n{number}"));
        agent.raft = format!("127.0.0.1:{}", PORTS + number);
        let joins: Vec<&str> = agents.iter().flat_map(|other| ["--join", &other.gossip]).collect();
        agent.start(&joins);
        agents.push(agent);
    }
    for (answer, path) in [
        ("keys", "/v1/kv/?recurse&stale"),
        ("configuration", "/v1/operator/autopilot/configuration"),
        ("orders", "/v1/operator/autopilot/orders"),
        ("tombstones", "/v1/operator/autopilot/tombstones"),
        ("members", "/v1/operator/raft/configuration"),
    ] {
        let text = std::fs::read_to_string(release.join(answer).with_extension("json")).expect("an answer");
        let mut old: Value = serde_json::from_str(&text).expect("JSON");
        if answer == "members" {
            // Another server may lead, which has written since.
            forget(&mut old, &["Index"]);
            for server in old["Servers"].as_array_mut().expect("a list") {
                forget(server, &["Leader", "LastIndex"]);
            }
        }
        for agent in &agents {
            wait(answer, || {
                let new = get(&agent.url(path))?;
                if holds(&old, &new.json()) { Ok(()) } else { Err(format!("{}: {}", new.status, new.body)) }
            });
        }
    }
    wait("a write", || put(&agents[0].url("/v1/kv/new"), b"value").and_then(live_tests::http::Answer::ok));
    for agent in &agents {
        wait("the new value", || get(&agent.url("/v1/kv/new?raw&stale"))?.ok());
    }
}

#[test]
fn data_of_1dd91e5_opens_whole() {
    opens_whole("1dd91e5");
}

/// The counter example of that release wrote the directory and the backup: 70 increments, the backup, 30 more and SIGKILL.
#[test]
fn a_typed_state_and_backup_of_17c2dac_open_whole() {
    let release = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/17c2dac-counter");
    let folder = tempfile::TempDir::new().expect("a temporary folder");
    copy(&release, folder.path());
    let mut agent = Agent::new(folder.path(), "n1");
    agent.example = Some("counter");
    agent.start(&[]);
    let counter = |method| wait("the counter", || agent.ask(method, "/counter", b"")?.ok());
    assert_eq!([counter("GET"), counter("POST")], ["100", "101"]);
    let backup = std::fs::read(release.join("backup.snap")).expect("the backup");
    wait("the restore", || agent.ask("PUT", "/v1/snapshot", &backup)?.ok());
    assert_eq!([counter("GET"), counter("POST")], ["70", "71"]);
}

#[test]
fn an_answer_may_only_gain() {
    let old = serde_json::json!({"a": [1, {"b": null}]});
    assert!(holds(&old, &serde_json::json!({"a": [1, {"b": null, "c": 2}], "d": 3})));
    for less in [serde_json::json!({"a": [1]}), serde_json::json!({"a": [1, {}]}), serde_json::json!({})] {
        assert!(!holds(&old, &less), "{less}");
    }
}
