//! The data directories of earlier releases open without loss. The scripts in `data` wrote them, and recorded the API
//! responses of each release.

#[path = "../../../raft/examples/durable/store.rs"]
mod store;

use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use autopilot_node::Node;
use flate2::read::GzDecoder;
use live_tests::http::{get, put};
use live_tests::{Agent, wait_for};
use serde_json::Value;
use tempfile::TempDir;

/// The stored Raft addresses use the three ports after this one. The test binds this port as a lock, so that a
/// concurrent test run waits.
const LOCK_PORT: u16 = 11870;

fn unpack(name: &str) -> TempDir {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("data/{name}.tar.gz"));
    let dir = TempDir::new().expect("a temporary directory");
    tar::Archive::new(GzDecoder::new(File::open(path).expect("the archive")))
        .unpack(&dir)
        .expect("its files");
    dir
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
fn check_agent_data(name: &str) {
    let dir = unpack(name);
    let _ports =
        wait_for("the ports", || TcpListener::bind(("127.0.0.1", LOCK_PORT)).map_err(|e| e.to_string()));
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
        ("orders", "/v1/operator/autopilot/orders"),
        ("tombstones", "/v1/operator/autopilot/tombstones"),
        ("members", "/v1/operator/raft/configuration"),
    ] {
        let text = std::fs::read_to_string(dir.path().join(name).with_extension("json"))
            .expect("a recorded response");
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
fn agent_data_opens_without_loss() {
    check_agent_data("agent-0.1.0-alpha");
    check_agent_data("agent-0.1.1");
}

#[test]
fn typed_data_and_backups_open() {
    check_counter_data("counter-0.1.0");
    check_counter_data("counter-0.1.1");
}

fn check_counter_data(name: &str) {
    let dir = unpack(name);
    let mut agent = Agent::new(dir.path(), "n1");
    agent.example = Some("counter");
    agent.start(&[]);
    let counter = |method| wait_for("the counter", || agent.request(method, "/counter", b"")?.ok());
    assert_eq!([counter("GET"), counter("POST")], ["100", "101"]);
    let backup = std::fs::read(dir.path().join("backup.snap")).expect("the backup");
    wait_for("the restore", || agent.request("PUT", "/v1/snapshot", &backup)?.ok());
    assert_eq!([counter("GET"), counter("POST")], ["70", "71"]);
}

/// In 0.1.1, the notes example was a byte-level state machine on redb.
#[test]
fn durable_data_and_backup_open() {
    let (dir, runtime) = (unpack("notes-0.1.1"), tokio::runtime::Runtime::new().expect("a runtime"));
    let open = |path: &Path| Ok((store::Store::open(&path.join("notes.redb")).expect("the database"), ()));
    let builder = Node::raw_builder("notes", open).data_dir(dir.path().join("n1")).configure(|config| {
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        (config.raft_addr, config.http_addr, config.gossip_addr) = (any_port, any_port, any_port);
    });
    let node = runtime.block_on(builder.start()).expect("the start");
    let append =
        || wait_for("a write", || runtime.block_on(node.propose("key=x")).map_err(|error| error.to_string()));
    assert_eq!(append(), "101");
    let backup = std::fs::read(dir.path().join("backup.snap")).expect("the backup");
    wait_for("the restore", || put(&format!("http://{}/v1/snapshot", node.addresses().http), &backup)?.ok());
    assert_eq!(append(), "71");
    runtime.block_on(node.stop());
}

#[test]
fn responses_may_only_gain_keys() {
    let old = serde_json::json!({"a": [1, {"b": null}]});
    assert!(is_subset(&old, &serde_json::json!({"a": [1, {"b": null, "c": 2}], "d": 3})));
    for smaller in [serde_json::json!({"a": [1]}), serde_json::json!({"a": [1, {}]}), serde_json::json!({})] {
        assert!(!is_subset(&old, &smaller), "{smaller}");
    }
}
