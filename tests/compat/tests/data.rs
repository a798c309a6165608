//! The data directories of earlier releases open without loss. The scripts in `data` wrote them, and recorded the API
//! responses of each release.

mod databases;
mod library;
#[path = "../../../raft/examples/durable/server.rs"]
mod server;
#[path = "../data/sqlite.rs"]
mod sqlite;
#[path = "../../../raft/examples/durable/store.rs"]
mod store;

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;

use autopilot::core::Record;
use autopilot_node::Node;
use autopilot_node::config::AgentConfig;
use flate2::read::GzDecoder;
use live_tests::http::{Response, get, put, request};
use live_tests::process::{printed, run};
use live_tests::{Agent, wait_for};
use raft::storage::{DataDirectory, SnapshotStore};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// The archives of `make-data`.
const AGENTS: [&str; 7] = [
    "agent-0.1.0-alpha",
    "agent-0.1.1",
    "agent-0.1.2",
    "agent-0.1.3",
    "agent-0.1.4",
    "agent-0.1.5",
    "agent-0.1.6",
];
/// The archives of `make-application-data`, each with its route and the files to delete from its data directory. The
/// server then rebuilds its database from the snapshot, or from the log alone.
const APPLICATIONS: [(&str, &str, &[&str]); 18] = [
    ("counter-0.1.0", "/counter", &[]),
    ("counter-0.1.1", "/counter", &[]),
    ("counter-0.1.2", "/counter", &[]),
    ("counter-0.1.3", "/counter", &[]),
    ("counter-0.1.4", "/counter", &[]),
    ("counter-0.1.5", "/counter", &[]),
    ("counter-0.1.6", "/counter", &[]),
    ("notes-0.1.2", "/notes/key", &[]),
    ("notes-0.1.2", "/notes/key", &["notes.redb"]),
    ("notes-0.1.2", "/notes/key", &["notes.redb", "snapshots"]),
    ("notes-0.1.3", "/notes/key", &[]),
    ("notes-0.1.3", "/notes/key", &["notes.redb"]),
    ("notes-0.1.4", "/notes/key", &[]),
    ("notes-0.1.4", "/notes/key", &["notes.redb"]),
    ("notes-0.1.5", "/notes/key", &[]),
    ("notes-0.1.5", "/notes/key", &["notes.redb"]),
    ("notes-0.1.6", "/notes/key", &[]),
    ("notes-0.1.6", "/notes/key", &["notes.redb"]),
];
/// The same for the application in `sqlite.rs`.
const SQLITE: [(&str, &[&str]); 12] = [
    ("sqlite-0.1.3", &[]),
    ("sqlite-0.1.3", &["sqlite.db"]),
    ("sqlite-0.1.3", &["sqlite.db", "snapshots"]),
    ("sqlite-0.1.4", &[]),
    ("sqlite-0.1.4", &["sqlite.db"]),
    ("sqlite-0.1.4", &["sqlite.db", "snapshots"]),
    ("sqlite-0.1.5", &[]),
    ("sqlite-0.1.5", &["sqlite.db"]),
    ("sqlite-0.1.5", &["sqlite.db", "snapshots"]),
    ("sqlite-0.1.6", &[]),
    ("sqlite-0.1.6", &["sqlite.db"]),
    ("sqlite-0.1.6", &["sqlite.db", "snapshots"]),
];
/// The archives of `make-recovery-data`.
const RECOVERIES: [&str; 5] =
    ["recovery-0.1.2", "recovery-0.1.3", "recovery-0.1.4", "recovery-0.1.5", "recovery-0.1.6"];
/// The archives of `make-fork-data`.
const FORKS: [&str; 4] = ["fork-0.1.3", "fork-0.1.4", "fork-0.1.5", "fork-0.1.6"];
/// The archives of `make-rollback-data`.
const ROLLBACKS: [&str; 3] = ["rollback-0.1.4", "rollback-0.1.5", "rollback-0.1.6"];
/// The archives of `make-upgrade-data`.
const UPGRADES: [&str; 2] = ["upgrade-0.1.5", "upgrade-0.1.6"];
/// The archives of `make-deploy-data`.
const DEPLOYS: [&str; 1] = ["deploy-0.1.6"];
/// The archives of `make-library-data.rs`.
const LIBRARIES: [&str; 5] =
    ["library-0.1.2", "library-0.1.3", "library-0.1.4", "library-0.1.5", "library-0.1.6"];

/// The stored Raft addresses use the three ports after this one. The test binds this port as a lock, so that a
/// concurrent test run waits.
const LOCK_PORT: u16 = 11870;

/// Waits until the port is free.
fn bind(port: u16) -> TcpListener {
    wait_for("the port", || TcpListener::bind(("127.0.0.1", port)).map_err(|error| error.to_string()))
}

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

/// Also returns whether the evidence is stored beside the other inputs, as it is today.
fn decode_round(line: &str) -> (Record, bool) {
    let round: Value = serde_json::from_str(line).expect("JSON");
    let record = json!({ "inputs": round["inputs"], "evidence": round["evidence"], "step": round["step"] });
    match round["evidence"].is_null() {
        true => (serde_json::from_value(record).expect("a known format"), false),
        false => (decode_whole(&record.to_string()), true),
    }
}

fn children(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().map(|entry| entry.expect("a file").path()).collect()
}

fn find_child(dir: &Path, part: &str) -> Option<PathBuf> {
    children(dir)
        .into_iter()
        .find(|path| path.file_name().is_some_and(|name| name.to_string_lossy().contains(part)))
}

fn remove_files(dir: &Path, names: &[&str]) {
    for path in names.iter().map(|name| dir.join(name)) {
        fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).expect("the file");
    }
}

/// Checks the cases at the same time, because their servers mostly wait for timeouts.
fn in_parallel<T: Send>(cases: impl IntoIterator<Item = T>, check: impl Fn(T) + Sync) {
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(|| check(case));
        }
    });
}

fn use_any_ports(config: &mut AgentConfig) {
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    (config.raft_addr, config.http_addr, config.gossip_addr) = (any_port, any_port, any_port);
}

fn remove_keys(object: &mut Value, keys: &[&str]) {
    object.as_object_mut().expect("an object").retain(|key, _| !keys.contains(&key.as_str()));
}

/// Reads the first line of a file that a server has written.
fn read_record(path: &Path) -> Value {
    decode_whole(&fs::read_to_string(path).expect("the file"))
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
    let _ports = bind(LOCK_PORT);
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
        ("capacity", "/v1/operator/autopilot/capacity"),
    ] {
        let text = match fs::read_to_string(dir.path().join(name).with_extension("json")) {
            // Earlier archives lack these.
            Err(_) if ["sessions", "capacity"].contains(&name) => continue,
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
    wait_for("a write", || put(&agents[0].url("/v1/kv/new"), b"value").and_then(Response::ok));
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
        assert!(lines.filter(|line| decode_round(line).1).count() > 0, "{name}");
    }
}

/// The last release made the same decisions.
#[test]
fn recorded_rounds_replay() {
    let dir = unpack(AGENTS[AGENTS.len() - 1]);
    let rounds = children(dir.path()).into_iter().map(|data| data.join("autopilot-rounds"));
    let mut replay = Command::new(live_tests::agent::binary());
    replay.args(["operator", "autopilot", "replay"]).args(rounds.filter(|it| it.exists()));
    let report = printed(&run(&mut replay));
    assert!(
        report.contains(" rounds, 0 would have acted differently") && !report.starts_with('0'),
        "{report}"
    );
}

#[test]
fn typed_data_and_backups_open() {
    in_parallel(APPLICATIONS, |(name, route, deleted)| check_application_data(name, route, deleted));
}

/// From 0.1.5 on, the file `applied-by` says which build has applied the log. Another build then replaces a lost database
/// from the log only if an operator allows it.
fn allow_replay(name: &str, deleted: &[&str], url: &str) {
    if deleted.is_empty() || is_before_0_1_5(name) {
        return;
    }
    let index = wait_for("the server to ask", || {
        let refusal = request("POST", &format!("{url}/v1/operator/raft/accept-loss?index=0"), b"")?.body;
        let index = refusal.split_once("waits at log index ").and_then(|(_, rest)| rest.split_once(';'));
        index.map(|(index, _)| index.to_owned()).ok_or_else(|| format!("{name}: {refusal}"))
    });
    let response = request("POST", &format!("{url}/v1/operator/raft/accept-loss?index={index}"), b"");
    response.and_then(Response::ok).expect("the permission");
}

fn is_before_0_1_5(name: &str) -> bool {
    ["-0.1.2", "-0.1.3", "-0.1.4"].iter().any(|version| name.ends_with(version))
}

fn check_application_data(name: &'static str, route: &str, deleted: &[&str]) {
    let dir = unpack(name);
    let mut agent = Agent::new(dir.path(), "n1");
    remove_files(&agent.data, deleted);
    agent.example = name.split('-').next();
    agent.start(&[]);
    allow_replay(name, deleted, &agent.url(""));
    let case = format!("{name} without {deleted:?}");
    let append_to = |stored| {
        wait_for("a read", || agent.request("GET", route, b"")?.ok());
        append(&agent.url(route)).assert_count(stored, &case);
    };
    append_to(100);
    let backup = fs::read(dir.path().join("backup.snap")).expect("the backup");
    wait_for("the restore", || agent.request("PUT", "/v1/snapshot", &backup)?.ok());
    append_to(70);
}

/// A write that adds one item each time it is applied.
struct Appended {
    /// The number of items, from the response.
    count: u32,
    /// How often it can have been applied. On a busy machine, an attempt may time out and still be applied.
    times: RangeInclusive<u32>,
}

impl Appended {
    fn assert_count(&self, stored: u32, case: &str) {
        let Self { count, times } = self;
        assert!(
            times.contains(&count.saturating_sub(stored)),
            "{case}: {count} items after {times:?} writes"
        );
    }
}

/// Repeats the write until it succeeds.
fn append(url: &str) -> Appended {
    let mut attempts = 0;
    let count = wait_for("a write", || {
        let response = request("POST", url, b"x");
        attempts += u32::from(!response.as_ref().is_ok_and(|response| response.not_applied));
        response?.ok()
    });
    Appended { count: count.parse().expect("a number"), times: 1..=attempts }
}

#[test]
fn promise_is_read() {
    // Earlier releases stored none.
    for name in &AGENTS[4..] {
        let dir = unpack(name);
        let data = dir.path().join("n1");
        let text = fs::read_to_string(data.join("promise")).expect("the file");
        let snapshots = DataDirectory::open(data).and_then(|it| it.snapshots(2)).expect("the store");
        let promise = snapshots.load_promise().expect("a known format");
        assert!(!promise.is_zero() && text.starts_with(&format!("{}\n", promise.as_micros())), "{promise:?}");
    }
}

#[test]
fn choice_after_a_rollback_keeps_its_meaning() {
    for dir in ROLLBACKS.map(unpack) {
        let read = |file: String| fs::read_to_string(dir.path().join(file)).expect("the file");
        for (id, is_fenced) in [("n1", false), ("n3", true)] {
            let record: raft::fence::Record = decode_whole(&read(format!("{id}/fence")));
            let choice = &json!(record)["choice"];
            // It runs alone, so only its data can tell it about the choice.
            let mut agent = Agent::new(dir.path(), id);
            agent.start(&[]);
            let side = get(&agent.url("/v1/agent/side")).expect("a response").json();
            assert!(choice.is_object() && side["Side"]["choice"] == *choice, "{choice}\nbecame\n{side}");
            assert_eq!(side["IsFenced"], is_fenced, "{id}");
        }
    }
}

#[test]
fn server_that_a_recovery_dropped_stays_marked() {
    for name in &RECOVERIES[2..] {
        let dir = unpack(name);
        let mut recovered = Agent::new(dir.path(), "n1");
        recovered.start(&[]);
        wait_for("the finding", || {
            let health = get(&recovered.url("/v1/operator/autopilot/health"))?.body;
            if health.contains("force-leave n2") && health.contains("unique-writes") {
                Ok(())
            } else {
                Err(health)
            }
        });
    }
}

#[test]
fn recovered_server_calls_the_lost_one() {
    // Earlier releases stored no note about lost servers.
    for name in &RECOVERIES[4..] {
        let dir = unpack(name);
        let lost_http = bind(11882);
        lost_http.set_nonblocking(true).expect("a socket");
        let mut recovered = Agent::new(dir.path(), "n1");
        // Now only the note has the address.
        remove_files(&recovered.data, &["known-servers.json"]);
        recovered.start(&[]);
        wait_for("the call", || lost_http.accept().map_err(|error| error.to_string()));
    }
}

#[test]
fn both_sides_of_a_recovery_open() {
    in_parallel(RECOVERIES, |name| {
        let dir = unpack(name);
        let [_, lost, _] = ["n1", "n2", "n3"].map(|id| {
            let text = fs::read_to_string(dir.path().join(id).join("rebuilds")).expect("the record");
            decode_whole::<raft::internals::repair::Record>(&text)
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
    });
}

/// Returns a stopped server for one of the directories of `make-fork-data`.
fn fork_agent(dir: &TempDir, copy: &str, id: &str) -> Agent {
    let mut agent = Agent::new(&dir.path().join(copy), id);
    agent.flags.push("--cluster-name=production".to_owned());
    agent
}

fn read_key(agent: &Agent) -> String {
    wait_for("the key", || get(&agent.url("/v1/kv/key?raw"))?.ok())
}

#[test]
fn cluster_name_is_checked_and_backups_under_any_name_are_pruned() {
    in_parallel(FORKS.map(unpack), |dir| {
        let unnamed = Agent::new(&dir.path().join("single"), "n1");
        let refusal = printed(&run(&mut unnamed.command()));
        assert!(refusal.contains("production"), "{refusal}");

        let backups = dir.path().join("single/backups");
        let stored = children(&backups);
        assert_eq!(stored.len(), 5, "{stored:?}");
        let mut agent = fork_agent(&dir, "single", "n1");
        let backup_dir = format!("--backup-dir={}", backups.display());
        agent.start(&[&backup_dir, "--backup-interval=1s", "--backup-retain=1", "--backup-command=true"]);
        wait_for("retention", || {
            stored.iter().find(|it| it.exists()).map_or(Ok(()), |it| Err(format!("{it:?}")))
        });
    });
}

#[test]
fn copy_with_a_short_log_is_detached() {
    in_parallel(FORKS.map(unpack), |dir| {
        let mut agent = fork_agent(&dir, "detached", "n1");
        agent.start(&[]);
        agent.wait_for_log("starting without the end of the log");
        // As one of three voters, it could not serve this.
        assert_eq!(read_key(&agent), "copied");
    });
}

#[test]
fn fence_and_unconfirmed_address_keep_their_meaning() {
    for dir in FORKS.map(unpack) {
        let read = |file| fs::read_to_string(dir.path().join("fenced").join(file)).expect("the file");
        decode_whole::<raft::fence::Record>(&read("n1/fence"));
        // The placeholder for a rollback to 0.1.2 must not become a second fence.
        let record: raft::internals::repair::Record = decode_whole(&read("n1/rebuilds"));
        assert!(record.superseded.is_some_and(|(own, other)| other == own.successor(0)));
        let mut agent = fork_agent(&dir, "fenced", "n1");
        agent.start(&[]);
        let old: Value = decode_whole(&read("side.json"));
        let new = get(&agent.url("/v1/agent/side")).expect("a response").json();
        assert!(new["IsFenced"] == true && is_subset(&old["Side"], &new["Side"]), "{old}\nbecame\n{new}");

        // Gossip cannot change a confirmed address.
        let mut moved = fork_agent(&dir, "fenced", "n4");
        moved.start(&["--join", &agent.gossip]);
        wait_for("the new address", || {
            let known = read("n1/known-servers.json");
            if known.contains(&moved.raft) { Ok(()) } else { Err(known) }
        });
    }
}

#[test]
fn undecided_side_serves_and_asks_for_a_choice() {
    // Earlier releases fenced one side.
    for name in &FORKS[2..] {
        let dir = unpack(name);
        let mut agent = fork_agent(&dir, "undecided", "n1");
        let record = read_record(&agent.data.join("fence"));
        let other: raft::ClusterId = decode_whole(&record["undecided"][0].to_string());
        // It runs alone, so only its data can tell it about the other side.
        agent.start(&[]);
        assert_eq!(read_key(&agent), "recovered");
        wait_for("the finding", || {
            let health = get(&agent.url("/v1/operator/autopilot/health"))?.body;
            let is_raised = health.contains("related-cluster") && health.contains(&other.to_string());
            if is_raised { Ok(()) } else { Err(health) }
        });
    }
}

#[test]
fn side_that_was_left_is_kept() {
    // Earlier releases did not store it.
    for name in &FORKS[2..] {
        let dir = unpack(name);
        let read = |file| -> Value {
            let text = fs::read_to_string(dir.path().join(file)).expect("the file");
            json!(decode_whole::<raft::fence::Record>(&text))
        };
        let left = &read("rejoined/n1/fence")["left"];
        assert!(left.is_u64() && *left == read("fenced/n1/fence")["fences"][0]["fenced"], "{left}");
    }
}

/// Only release 0.1.5 stored this.
#[test]
fn use_of_the_original_is_kept() {
    let dir = unpack("fork-0.1.5");
    let mut agent = fork_agent(&dir, "outdated", "n3");
    let stored = read_record(&agent.data.join("fence"));
    agent.start(&[]);
    let side = get(&agent.url("/v1/agent/side")).expect("a response").json();
    let fences = &side["Side"]["fences"];
    assert!(side["IsFenced"] == true && is_subset(&stored["fences"], fences), "{stored}\nbecame\n{side}");
    assert_eq!(fences[0]["is_original_in_use"], true);
}

#[test]
fn both_histories_of_a_rejoined_server_open() {
    in_parallel(FORKS.map(unpack), |dir| {
        let mut agent = fork_agent(&dir, "rejoined", "n1");
        let set_aside = find_child(&agent.data, "set-aside-").expect("the old data");
        for (data, value) in [(agent.data.clone(), "original"), (set_aside.clone(), "recovered")] {
            agent.kill();
            fs::write(data.join("detach"), "").expect("the request");
            agent.data = data;
            agent.start(&[]);
            assert_eq!(read_key(&agent), value);
        }
        wait_for("a write", || put(&agent.url("/v1/kv/key"), b"new")?.ok());
        let backup = fs::read(set_aside.join("backup.snap")).expect("the backup");
        wait_for("the restore", || put(&agent.url("/v1/snapshot"), &backup)?.ok());
        assert_eq!(read_key(&agent), "recovered");
    });
}

/// In 0.1.1, the notes example was a byte-level state machine on redb.
#[test]
fn durable_data_and_backup_open() {
    let (dir, runtime) = (unpack("notes-0.1.1"), Runtime::new().expect("a runtime"));
    let open = |path: &Path| Ok((store::Store::open(&path.join("notes.redb")).expect("the database"), ()));
    let builder = Node::raw_builder("notes", open).data_dir(dir.path().join("n1")).configure(use_any_ports);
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
