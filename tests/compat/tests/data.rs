//! The data directories of earlier releases open without loss. The scripts in `data` wrote them, and recorded the API
//! responses of each release.

#[path = "../../../raft/examples/durable/server.rs"]
mod server;
#[path = "../../../raft/examples/durable/store.rs"]
mod store;

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use autopilot::core::{Evidence, Record, Replay};
use autopilot::ledger::LedgerStateMachine;
use autopilot::{
    ApplicationIntegration, Config, Ledger, PromoterExt, RaftApplication, Reason, StablePromoter,
};
use autopilot_node::Node;
use flate2::read::GzDecoder;
use live_tests::http::{get, put};
use live_tests::{Agent, wait_for};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tempfile::TempDir;

/// The archives of `make-data`.
const AGENTS: [&str; 3] = ["agent-0.1.0-alpha", "agent-0.1.1", "agent-0.1.2"];
/// The archives of `make-application-data`, each with its route and the files to delete from its data directory. The
/// server then rebuilds its database from the snapshot, or from the log alone.
const APPLICATIONS: [(&str, &str, &[&str]); 6] = [
    ("counter-0.1.0", "/counter", &[]),
    ("counter-0.1.1", "/counter", &[]),
    ("counter-0.1.2", "/counter", &[]),
    ("notes-0.1.2", "/notes/key", &[]),
    ("notes-0.1.2", "/notes/key", &["notes.redb"]),
    ("notes-0.1.2", "/notes/key", &["notes.redb", "snapshots"]),
];
/// The archives of `make-recovery-data`.
const RECOVERIES: [&str; 1] = ["recovery-0.1.2"];
/// The archives of `make-library-data.rs`.
const LIBRARIES: [&str; 1] = ["library-0.1.2"];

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

/// Decodes the first line of JSON, and checks that the result keeps all of it.
fn decode_whole<T: Serialize + DeserializeOwned>(text: &str) -> T {
    let old: Value = serde_json::from_str(text.lines().next().expect("a line")).expect("JSON");
    let decoded = T::deserialize(&old).expect("a known format");
    assert!(is_subset(&old, &json!(decoded)), "{old}\nbecame\n{}", json!(decoded));
    decoded
}

fn decode_round(line: &str) -> (Record, Option<Evidence>) {
    let round: Value = serde_json::from_str(line).expect("JSON");
    let record = json!({ "inputs": round["inputs"], "step": round["step"] });
    (decode_whole(&record.to_string()), decode_whole(&round["evidence"].to_string()))
}

fn children(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().map(|entry| entry.expect("a file").path()).collect()
}

fn remove_keys(object: &mut Value, keys: &[&str]) {
    object.as_object_mut().expect("an object").retain(|key, _| !keys.contains(&key.as_str()));
}

/// Starts this binary on a release's data, and compares its responses with those of the release.
fn check_agent_data(name: &str) {
    let dir = unpack(name);
    // Without its newest snapshot, n2 applies the log entries that raised the format and created the session.
    let snapshots = children(&dir.path().join("n2/snapshots"));
    let index = |path: &&PathBuf| path.file_name()?.to_str()?.split('-').nth(1)?.parse::<u64>().ok();
    if dir.path().join("sessions.json").exists() {
        fs::remove_dir_all(snapshots.iter().max_by_key(index).expect("a snapshot")).expect("its removal");
    }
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
        ("sessions", "/v1/session/list"),
    ] {
        let text = match fs::read_to_string(dir.path().join(name).with_extension("json")) {
            // Earlier archives have no sessions.
            Err(_) if name == "sessions" => continue,
            text => text.expect("a recorded response"),
        };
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
    AGENTS.into_iter().for_each(check_agent_data);
}

#[test]
fn recorded_rounds_are_read_whole() {
    // Releases before 0.1.2 have no evidence in their rounds.
    for name in &AGENTS[2..] {
        let dir = unpack(name);
        let files =
            children(dir.path()).into_iter().flat_map(|data| children(&data.join("autopilot-rounds")));
        let readers = files.map(|file| BufReader::new(GzDecoder::new(File::open(file).expect("the rounds"))));
        // The newest file is unfinished.
        let lines = readers.flat_map(|reader| reader.lines().map_while(Result::ok));
        assert!(lines.filter_map(|line| decode_round(&line).1).count() > 0, "{name}");
    }
}

#[test]
fn typed_data_and_backups_open() {
    std::thread::scope(|scope| {
        for (name, route, deleted) in APPLICATIONS {
            scope.spawn(move || check_application_data(name, route, deleted));
        }
    });
}

fn check_application_data(name: &'static str, route: &str, deleted: &[&str]) {
    let dir = unpack(name);
    let mut agent = Agent::new(dir.path(), "n1");
    for path in deleted.iter().map(|file| agent.data.join(file)) {
        fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).expect("the file");
    }
    agent.example = name.split('-').next();
    agent.start(&[]);
    let append = || {
        wait_for("a read", || agent.request("GET", route, b"")?.ok());
        wait_for("a write", || agent.request("POST", route, b"x")?.ok())
    };
    assert_eq!(append(), "101", "{name} without {deleted:?}");
    let backup = fs::read(dir.path().join("backup.snap")).expect("the backup");
    wait_for("the restore", || agent.request("PUT", "/v1/snapshot", &backup)?.ok());
    assert_eq!(append(), "71", "{name} without {deleted:?}");
}

#[test]
fn both_sides_of_a_recovery_open() {
    for name in RECOVERIES {
        let dir = unpack(name);
        let [_, lost, _] = ["n1", "n2", "n3"].map(|id| {
            let text = fs::read_to_string(dir.path().join(id).join("rebuilds")).expect("the record");
            decode_whole::<raft::repair::Record>(&text)
        });
        let (ancestor, successor) = lost.superseded.expect("n2 has met its successor");
        assert_eq!(successor.generations_after(ancestor), Some(1));
        // It runs alone, so only its data can tell it about the successor.
        let mut lost = Agent::new(dir.path(), "n2");
        lost.start(&[]);
        let refusal = get(&lost.url("/v1/kv/before?stale")).expect("a response");
        assert!(refusal.status == 500 && refusal.body.contains(&successor.to_string()), "{}", refusal.body);
        lost.kill();

        let backups = dir.path().join("backups");
        let leftovers = children(&backups);
        let mut recovered = Agent::new(dir.path(), "n1");
        let backup_dir = format!("--backup-dir={}", backups.display());
        recovered.start(&[&backup_dir, "--backup-interval=1s", "--backup-retain=1", "--backup-command=true"]);
        for key in ["/v1/kv/before?raw", "/v1/kv/after?raw"] {
            assert_eq!(wait_for(key, || get(&recovered.url(key))?.ok()), "recovery");
        }
        wait_for("retention to remove the backup, its marker and the temporary file", || {
            leftovers.iter().find(|file| file.exists()).map_or(Ok(()), |file| Err(format!("{file:?}")))
        });
    }
}

/// Without its database, the server reads the snapshot and the log in place of the checkpoint.
#[test]
fn replicated_ledger_opens() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    for name in LIBRARIES {
        for database in ["state.redb", "new.redb"] {
            let dir = unpack(name);
            let store = store::Store::open(&dir.path().join(database)).expect("the database");
            let (machine, ledger) = LedgerStateMachine::new(store);
            let stored = runtime.block_on(async {
                let raft = server::start(dir.path(), machine).await.expect("the start");
                assert_eq!(raft.propose("key=x").await.expect("a write").response, "3");
                let stored = RaftApplication::new(&raft, Duration::MAX).ledger(ledger).load_ledger().await;
                raft.shutdown().await;
                stored.expect("no error").expect("a ledger").ledger
            });
            assert_eq!(stored, fs::read(dir.path().join("ledger")).expect("the recorded ledger"));
            let body = |bytes: &[u8]| -> Value {
                serde_json::from_slice(bytes.splitn(2, |byte| *byte == b'\n').nth(1).expect("a body"))
                    .expect("JSON")
            };
            assert!(is_subset(
                &body(&stored),
                &body(&Ledger::decode(&stored).expect("a known format").encode())
            ));
        }
    }
}

/// Only the transfers in the evidence hold back this promoter.
#[test]
fn evidence_and_reasons_keep_their_meaning() {
    let promoter =
        StablePromoter.extend_with(|_, changes| changes.transfer_to(&"n2".into(), "it is preferred"));
    for name in LIBRARIES {
        let dir = unpack(name);
        let read = |file| fs::read_to_string(dir.path().join(file)).expect("the file");
        decode_whole::<Vec<Reason>>(&read("reasons.json"));
        for (record, evidence) in read("rounds.jsonl").lines().map(decode_round) {
            let differs = |it| Replay::default().decide_with(&record, it, Config::clone, &promoter).differs();
            let empty = Evidence::default();
            assert!(!differs(evidence.as_ref()) && differs(Some(&empty)), "{name}: {evidence:?}");
        }
    }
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
    let backup = fs::read(dir.path().join("backup.snap")).expect("the backup");
    wait_for("the restore", || put(&format!("http://{}/v1/snapshot", node.addresses().http), &backup)?.ok());
    assert_eq!(append(), "71");
    runtime.block_on(node.stop());
}

#[test]
fn responses_may_only_gain_keys() {
    let old = json!({"a": [1, {"b": null}]});
    assert!(is_subset(&old, &json!({"a": [1, {"b": null, "c": 2}], "d": 3})));
    for smaller in [json!({"a": [1]}), json!({"a": [1, {}]}), json!({})] {
        assert!(!is_subset(&old, &smaller), "{smaller}");
    }
}
