//! The data directories of earlier releases open without loss. The script `make-data` wrote them, and recorded that
//! release's API responses. Releases are named after their commits.

use std::net::TcpListener;
use std::path::Path;

use live_tests::http::{get, put};
use live_tests::{Agent, wait_for};
use serde_json::Value;

/// The stored Raft addresses use the three ports after this one. The test binds this port as a lock, so that a
/// concurrent test run waits.
const LOCK_PORT: u16 = 11870;

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("the data") {
        let entry = entry.expect("a directory entry");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("a type").is_dir() {
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).expect("a copy");
        }
    }
}

/// Returns whether `new` contains everything in `old`. Objects may gain keys. `Since` is imprecise, and so is ignored.
fn is_subset(old: &Value, new: &Value) -> bool {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            let same = |key: &str, old, new| key == "Since" || is_subset(old, new);
            old.iter().all(|(key, value)| new.get(key).is_some_and(|found| same(key, value, found)))
        }
        (Value::Array(old), Value::Array(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| is_subset(old, new))
        }
        _ => old == new,
    }
}

fn remove_keys(object: &mut Value, keys: &[&str]) {
    object.as_object_mut().expect("an object").retain(|key, _| !keys.contains(&key.as_str()));
}

/// Starts this binary on a release's data, and compares its responses with those of the release.
fn check_release_data(release: &str) {
    let release = Path::new(env!("CARGO_MANIFEST_DIR")).join("data").join(release);
    let _ports =
        wait_for("the ports", || TcpListener::bind(("127.0.0.1", LOCK_PORT)).map_err(|e| e.to_string()));
    let dir = tempfile::TempDir::new().expect("a temporary directory");
    copy(&release, dir.path());
    let mut agents: Vec<Agent> = Vec::new();
    for number in 1..=3 {
        let mut agent = Agent::new(dir.path(), &format!("n{number}"));
        agent.raft = format!("127.0.0.1:{}", LOCK_PORT + number);
        let joins: Vec<&str> = agents.iter().flat_map(|other| ["--join", &other.gossip]).collect();
        agent.start(&joins);
        agents.push(agent);
    }
    for (name, path) in [
        ("keys", "/v1/kv/?recurse&stale"),
        ("configuration", "/v1/operator/autopilot/configuration"),
        // The operator overrides.
        ("orders", "/v1/operator/autopilot/orders"),
        // The records of removed servers.
        ("tombstones", "/v1/operator/autopilot/tombstones"),
        ("members", "/v1/operator/raft/configuration"),
    ] {
        let text =
            std::fs::read_to_string(release.join(name).with_extension("json")).expect("a recorded response");
        let mut old: Value = serde_json::from_str(&text).expect("JSON");
        if name == "members" {
            // The leader may differ, and has appended entries since.
            remove_keys(&mut old, &["Index"]);
            for server in old["Servers"].as_array_mut().expect("a list") {
                remove_keys(server, &["Leader", "LastIndex"]);
            }
        }
        for agent in &agents {
            wait_for(name, || {
                let new = get(&agent.url(path))?;
                if is_subset(&old, &new.json()) {
                    Ok(())
                } else {
                    Err(format!("{}: {}", new.status, new.body))
                }
            });
        }
    }
    wait_for("a write", || {
        put(&agents[0].url("/v1/kv/new"), b"value").and_then(live_tests::http::Response::ok)
    });
    for agent in &agents {
        wait_for("the new value", || get(&agent.url("/v1/kv/new?raw&stale"))?.ok());
    }
}

#[test]
fn data_of_1dd91e5_opens_without_loss() {
    check_release_data("1dd91e5");
}

/// The `counter` example application of that release wrote the directory and the backup: 70 increments, the backup, 30
/// more and SIGKILL. This covers the way in which `autopilot-node` serializes an application's state.
#[test]
fn counter_data_and_backup_of_17c2dac_open() {
    let release = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/17c2dac-counter");
    let dir = tempfile::TempDir::new().expect("a temporary directory");
    copy(&release, dir.path());
    let mut agent = Agent::new(dir.path(), "n1");
    agent.example = Some("counter");
    agent.start(&[]);
    let counter = |method| wait_for("the counter", || agent.request(method, "/counter", b"")?.ok());
    assert_eq!([counter("GET"), counter("POST")], ["100", "101"]);
    let backup = std::fs::read(release.join("backup.snap")).expect("the backup");
    wait_for("the restore", || agent.request("PUT", "/v1/snapshot", &backup)?.ok());
    assert_eq!([counter("GET"), counter("POST")], ["70", "71"]);
}

#[test]
fn responses_may_only_gain_keys() {
    let old = serde_json::json!({"a": [1, {"b": null}]});
    assert!(is_subset(&old, &serde_json::json!({"a": [1, {"b": null, "c": 2}], "d": 3})));
    for smaller in [serde_json::json!({"a": [1]}), serde_json::json!({"a": [1, {}]}), serde_json::json!({})] {
        assert!(!is_subset(&old, &smaller), "{smaller}");
    }
}
