//! Concurrent clients that record a history of key-value operations for the linearizability checker.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use live_tests::{Cluster, TIMEOUT, wait_for};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use serde_json::{Value as Json, json};
use simulation::linearizable::{
    Action, End, Key, Operation, Output, STEPS_MAX, Value, Verdict, check, shorten,
};
use ureq::http::{Request, Response};

const CLIENTS: u32 = 5;
const KEYS: Key = 3;
/// The number of reads queued on a frozen server.
const QUEUED_READS: u32 = 8;
/// The minimum number of completed reads per mode in a run.
const READS_MIN: usize = 20;
/// The minimum number of faults in a run.
pub(crate) const FAULTS_MIN: usize = 3;
/// The request timeout. It is shorter than most pauses, so that many outcomes are unknown.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1500);
/// The header that guarantees that nothing was changed.
const NOT_APPLIED: &str = "x-autopilot-not-applied";
/// The default duration of the faults. It is extended while there are too few operations to check.
const SECONDS: u64 = 15;

/// What all clients share.
pub(crate) struct Clients {
    servers: Vec<String>,
    started: Instant,
    deadline: Instant,
    stop: AtomicBool,
    next_value: AtomicU64,
    /// The process generation of each server: a counter that is incremented before each kill.
    pub(crate) generations: Vec<AtomicU64>,
    history: Mutex<Vec<Recorded>>,
}

/// How a linearizable read was served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    /// By the leader, under its lease.
    Lease,
    /// By the leader, after a quorum confirmed it.
    ReadIndexAtLeader,
    /// By a follower, after a quorum confirmed the leader.
    ReadIndexAtFollower,
    /// Through the log.
    Log,
}

impl Mode {
    const ALL: [Self; 4] = [Self::Lease, Self::ReadIndexAtLeader, Self::ReadIndexAtFollower, Self::Log];
}

/// An operation and, for a completed read, its mode.
type Recorded = (Operation, Option<Mode>);

/// The result of a test run: one execution of `record`.
pub(crate) struct Run {
    /// The number of injected faults.
    pub(crate) faults: usize,
    /// All operations that must be linearizable.
    recorded: Vec<Recorded>,
}

/// An HTTP response.
struct KvResponse {
    status: u16,
    /// Whether the server guarantees that nothing was changed.
    not_applied: bool,
    /// `x-consul-index`. For an existing key, this is the index of its last change.
    index: u64,
    /// Milliseconds since the responding server's last contact with a leader, or 0 on the leader.
    last_contact: u64,
    /// `x-autopilot-read-by`: how a read was served.
    read_by: String,
    body: String,
}

impl KvResponse {
    fn mode(&self) -> Mode {
        match self.read_by.as_str() {
            "lease" => Mode::Lease,
            "log" => Mode::Log,
            "read-index" if self.last_contact == 0 => Mode::ReadIndexAtLeader,
            "read-index" => Mode::ReadIndexAtFollower,
            other => panic!("unknown read mode {other:?}: {} {}", self.status, self.body),
        }
    }
}

/// One client.
struct Client<'a> {
    number: u32,
    shared: &'a Clients,
    random: Xoshiro256PlusPlus,
    http: ureq::Agent,
    /// The last value and index read for each key, for compare-and-set.
    last_read: BTreeMap<Key, (Option<Value>, u64)>,
    /// The highest index of a stale read, by server, generation and key.
    stale_indexes: BTreeMap<(usize, u64, Key), u64>,
}

/// Runs clients while `faults` injects faults, and returns their history. `faults` returns the number it injected.
pub(crate) fn record(
    cluster: &mut Cluster,
    seed: u64,
    faults: impl FnOnce(&mut Cluster, &Clients) -> usize,
) -> Run {
    let seconds = std::env::var("LIVE_SECONDS").ok().and_then(|text| text.parse().ok()).unwrap_or(SECONDS);
    let started = Instant::now();
    let shared = Clients {
        servers: cluster.agents.iter().map(|agent| agent.http.clone()).collect(),
        started,
        deadline: started + Duration::from_secs(seconds),
        stop: AtomicBool::new(false),
        next_value: AtomicU64::new(1),
        generations: cluster.agents.iter().map(|_| AtomicU64::new(0)).collect(),
        history: Mutex::new(Vec::new()),
    };
    let faults = std::thread::scope(|scope| {
        let shared = &shared;
        let clients: Vec<_> = (0..CLIENTS)
            .map(|number| scope.spawn(move || Client::new(number, seed, shared).work()))
            .collect();
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            let count = faults(cluster, shared);
            cluster.wait_until_stable();
            count
        }));
        shared.stop.store(true, Ordering::Relaxed);
        for client in clients {
            client.join().expect("a client panicked");
        }
        outcome.unwrap_or_else(|panic| resume_unwind(panic))
    });
    Client::new(CLIENTS, seed, &shared).read_everywhere();
    Run { faults, recorded: shared.history.into_inner().expect("a client panicked") }
}

impl Run {
    /// Returns the whole history.
    pub(crate) fn history(&self) -> Vec<Operation> {
        self.recorded.iter().map(|(operation, _)| operation.clone()).collect()
    }

    /// Returns the history without the reads of one mode. Reads change nothing, so the rest is still a valid history.
    pub(crate) fn history_without(&self, mode: Mode) -> Vec<Operation> {
        let others = self.recorded.iter().filter(|(_, read)| *read != Some(mode));
        others.map(|(operation, _)| operation.clone()).collect()
    }

    /// Counts the completed reads of each mode.
    pub(crate) fn reads(&self) -> BTreeMap<Mode, usize> {
        reads(&self.recorded)
    }

    /// Asserts that the history is linearizable, and has enough operations of each kind to be meaningful.
    pub(crate) fn assert_linearizable(&self) {
        let history = &self.history();
        let unknown = history.iter().filter(|operation| operation.end == End::Unknown).count();
        let refused = history.iter().filter(|operation| operation.end == End::Refused).count();
        let completed = history.len() - unknown - refused;
        println!("{} faults", self.faults);
        println!("{completed} operations completed, {refused} refused, {unknown} with unknown outcome");
        println!("completed reads: {:?}", self.reads());
        match check(history, STEPS_MAX) {
            Verdict::Linearizable => {}
            Verdict::Violation(violation) => {
                panic!("not linearizable: {violation}; the shortened history, in ns:{}", shortened(history));
            }
            Verdict::Unknown { key } => panic!("the search of key {key} exceeded its step limit"),
        }
        let kinds = [
            history.iter().filter(|o| matches!(o.end, End::Returned(_, Output::Found(Some(_))))).count(),
            history.iter().filter(|o| matches!(o.end, End::Returned(_, Output::Swapped(true)))).count(),
            history.iter().filter(|o| matches!(o.end, End::Returned(_, Output::Done))).count(),
        ];
        println!(
            "{} values read, {} successful compare-and-sets, {} writes and deletions",
            kinds[0], kinds[1], kinds[2]
        );
        assert!(kinds.iter().all(|count| *count > 10), "too few operations completed");
        for (mode, count) in self.reads() {
            assert!(count >= READS_MIN, "only {count} reads by {mode:?} completed");
        }
    }
}

fn reads(recorded: &[Recorded]) -> BTreeMap<Mode, usize> {
    let count = |mode| recorded.iter().filter(|(_, read)| *read == Some(mode)).count();
    Mode::ALL.into_iter().map(|mode| (mode, count(mode))).collect()
}

/// Formats a minimal history that still shows the violation, one operation per line.
pub(crate) fn shortened(history: &[Operation]) -> String {
    shorten(history, STEPS_MAX).iter().map(|operation| format!("\n  {operation}")).collect()
}

fn name(key: Key) -> String {
    format!("linearizable-{key}")
}

impl Clients {
    /// Returns whether to inject more faults: until the deadline, and on a slow machine until there is enough to check.
    pub(crate) fn should_continue(&self, faults: usize) -> bool {
        let enough = || {
            let recorded = self.history.lock().expect("a client panicked");
            faults >= FAULTS_MIN && reads(&recorded).values().all(|count| *count >= READS_MIN)
        };
        let now = Instant::now();
        now < self.deadline || (now < self.deadline + TIMEOUT && !enough())
    }

    /// Runs an extra client that writes through one server and reads through another, on a separate key.
    pub(crate) fn write_and_read(&self, write_at: usize, read_at: usize, duration: Duration) {
        let mut client = Client::new(CLIENTS + 1, 0, self);
        let deadline = Instant::now() + duration;
        while Instant::now() < deadline {
            client.put(write_at, KEYS);
            client.read(read_at, KEYS, "?raw");
        }
    }

    /// Commits a write while `read_at` is frozen, queues reads on that server, and then calls `wake` to resume it.
    pub(crate) fn read_across_freeze(&self, write_at: usize, read_at: usize, wake: impl FnOnce()) {
        Client::new(CLIENTS + 1, 0, self).put(write_at, KEYS);
        std::thread::scope(|scope| {
            for number in 0..QUEUED_READS {
                scope.spawn(move || Client::new(CLIENTS + 2 + number, 0, self).read(read_at, KEYS, "?raw"));
            }
            // Long enough for the requests to reach its sockets. A late request is still served.
            std::thread::sleep(Duration::from_millis(100));
            wake();
        });
    }

    /// Returns the history so far.
    pub(crate) fn history_so_far(&self) -> Vec<Operation> {
        let recorded = self.history.lock().expect("a client panicked");
        recorded.iter().map(|(operation, _)| operation.clone()).collect()
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_nanos()).expect("a duration that fits in u64")
    }
}

impl<'a> Client<'a> {
    fn new(number: u32, seed: u64, shared: &'a Clients) -> Self {
        let config = ureq::Agent::config_builder()
            .timeout_global(Some(REQUEST_TIMEOUT))
            .http_status_as_error(false)
            // A new connection per request, so that no request is resent.
            .max_idle_connections(0)
            .build();
        Self {
            number,
            shared,
            random: Xoshiro256PlusPlus::seed_from_u64(seed.wrapping_mul(31) + u64::from(number) + 1),
            http: ureq::Agent::new_with_config(config),
            last_read: BTreeMap::new(),
            stale_indexes: BTreeMap::new(),
        }
    }

    fn work(&mut self) {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let key = self.random.random_range(0..KEYS);
            let server = self.random.random_range(0..self.shared.servers.len());
            match self.random.random_range(0..100) {
                0..=24 => self.put(server, key),
                25..=54 => {
                    self.get(server, key);
                }
                55..=84 => self.compare_and_set(server, key),
                85..=89 => self.delete(server, key),
                _ => self.stale_read(server, key),
            }
            std::thread::sleep(Duration::from_millis(self.random.random_range(0..10)));
        }
    }

    /// Sends a request for one key.
    fn send(
        &self,
        method: &str,
        server: usize,
        key: Key,
        query: &str,
        body: &str,
    ) -> Result<KvResponse, String> {
        self.request(method, server, &format!("/v1/kv/{}{query}", name(key)), body)
    }

    /// Runs a transaction of one operation on one key.
    fn transact(
        &self,
        server: usize,
        key: Key,
        verb: &str,
        extra_fields: &Json,
    ) -> Result<KvResponse, String> {
        let mut operation = json!({"Verb": verb, "Key": name(key)});
        let fields =
            extra_fields.as_object().into_iter().flatten().map(|(name, value)| (name.clone(), value.clone()));
        operation.as_object_mut().expect("an object").extend(fields);
        self.request("PUT", server, "/v1/txn", &json!([{"KV": operation}]).to_string())
    }

    fn request(&self, method: &str, server: usize, path: &str, body: &str) -> Result<KvResponse, String> {
        let url = format!("http://{}{path}", self.shared.servers[server]);
        let request = Request::builder().method(method).uri(url);
        let sent = if body.is_empty() {
            request
                .body(())
                .map_err(|e| e.to_string())
                .and_then(|r| self.http.run(r).map_err(|e| e.to_string()))
        } else {
            request
                .body(body)
                .map_err(|e| e.to_string())
                .and_then(|r| self.http.run(r).map_err(|e| e.to_string()))
        };
        let mut response: Response<ureq::Body> = sent?;
        let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok());
        let number = |name| header(name).and_then(|text| text.parse().ok()).unwrap_or(0);
        let (index, last_contact) = (number("x-consul-index"), number("x-consul-lastcontact"));
        let not_applied = header(NOT_APPLIED).is_some();
        let read_by = header("x-autopilot-read-by").unwrap_or_default().to_owned();
        let body = response.body_mut().read_to_string().map_err(|error| error.to_string())?;
        Ok(KvResponse { status: response.status().as_u16(), not_applied, index, last_contact, read_by, body })
    }

    fn record(&self, key: Key, action: Action, invoked: u64, end: End, read: Option<Mode>) {
        let operation = Operation { client: self.number, key, action, invoked, end };
        self.shared.history.lock().expect("a client panicked").push((operation, read));
    }

    /// Sends a write and records its outcome.
    fn write(&mut self, key: Key, action: Action, send: impl FnOnce(&Self) -> Result<KvResponse, String>) {
        let invoked = self.shared.now();
        let response = send(self);
        let conditional = matches!(action, Action::CompareAndSet(..));
        let end = match response {
            Ok(response) if response.status == 200 => {
                // A successful transaction returns a list, never `false`.
                let succeeded = response.body.trim() != "false";
                assert!(succeeded || conditional, "an unconditional write returned false: {}", response.body);
                let result = if conditional { Output::Swapped(succeeded) } else { Output::Done };
                End::Returned(self.shared.now(), result)
            }
            Ok(response) if response.status == 409 => {
                assert!(conditional, "an unconditional write was rolled back: {}", response.body);
                End::Returned(self.shared.now(), Output::Swapped(false))
            }
            Ok(response) if response.not_applied => End::Refused,
            // Each request has its own connection, so nothing was sent.
            Err(error) if error.contains("Connection refused") => End::Refused,
            Ok(_) | Err(_) => End::Unknown,
        };
        self.record(key, action, invoked, end, None);
    }

    fn unique_value(&self) -> Value {
        self.shared.next_value.fetch_add(1, Ordering::Relaxed)
    }

    fn put(&mut self, server: usize, key: Key) {
        let value = self.unique_value();
        self.write(key, Action::Put(value), |this| this.send("PUT", server, key, "", &value.to_string()));
    }

    fn delete(&mut self, server: usize, key: Key) {
        self.write(key, Action::Delete, |this| this.send("DELETE", server, key, "", ""));
    }

    /// Writes if the key still has the value that this client last read. Values are unique, so the index that the
    /// server compares identifies the value.
    fn compare_and_set(&mut self, server: usize, key: Key) {
        if self.random.random_range(0..3) > 0 {
            self.get(server, key);
        }
        let Some((expected, index)) = self.last_read.get(&key).copied() else { return };
        let value = self.unique_value();
        let action = Action::CompareAndSet(expected, value);
        if self.random.random_range(0..2) == 0 {
            let query = format!("?cas={index}");
            self.write(key, action, |this| this.send("PUT", server, key, &query, &value.to_string()));
        } else {
            let extra_fields = json!({"Value": BASE64.encode(value.to_string()), "Index": index});
            self.write(key, action, |this| this.transact(server, key, "cas", &extra_fields));
        }
    }

    fn get(&mut self, server: usize, key: Key) -> bool {
        // The leader serves a default read under its lease. With `consistent`, the receiving server serves it. A
        // transaction reads at its position in the log.
        let query = match self.random.random_range(0..5) {
            0 | 1 => "?raw",
            2 | 3 => "?raw&consistent",
            _ => return self.get_through_the_log(server, key),
        };
        self.read(server, key, query)
    }

    fn read(&mut self, server: usize, key: Key, query: &str) -> bool {
        let invoked = self.shared.now();
        let Ok(response) = self.send("GET", server, key, query, "") else { return false };
        let found = match response.status {
            200 => Some((response.body.trim().parse().expect("clients write numbers"), response.index)),
            404 => None,
            _ => return false,
        };
        self.record_read(key, invoked, response.mode(), found);
        true
    }

    fn get_through_the_log(&mut self, server: usize, key: Key) -> bool {
        let invoked = self.shared.now();
        let Ok(response) = self.transact(server, key, "get-or-empty", &Json::Null) else { return false };
        if response.status != 200 {
            return false;
        }
        let body: Json = serde_json::from_str(&response.body).expect("JSON");
        let entry = &body["Results"][0]["KV"];
        let found = entry["Value"].as_str().map(|text| {
            let bytes = BASE64.decode(text).expect("base64");
            let value = String::from_utf8(bytes).ok().and_then(|text| text.parse().ok());
            (value.expect("clients write numbers"), entry["ModifyIndex"].as_u64().expect("an index"))
        });
        self.record_read(key, invoked, response.mode(), found);
        true
    }

    /// Records a read, with the index of the value.
    fn record_read(&mut self, key: Key, invoked: u64, mode: Mode, found: Option<(Value, u64)>) {
        let value = found.map(|(value, _)| value);
        let end = End::Returned(self.shared.now(), Output::Found(value));
        self.record(key, Action::Get, invoked, end, Some(mode));
        self.last_read.insert(key, (value, found.map_or(0, |(_, index)| index)));
    }

    /// A stale read may be old, but must never go backwards unless the server has restarted.
    fn stale_read(&mut self, server: usize, key: Key) {
        let generation = || self.shared.generations[server].load(Ordering::SeqCst);
        let before = generation();
        let Ok(response) = self.send("GET", server, key, "?raw&stale", "") else { return };
        if generation() != before || !matches!(response.status, 200 | 404) {
            return;
        }
        let newest = self.stale_indexes.entry((server, before, key)).or_insert(0);
        assert!(
            response.index >= *newest,
            "server {server} returned key {key} at index {} after index {newest}",
            response.index
        );
        *newest = response.index;
    }

    /// Reads every key from every server once the faults have ended.
    fn read_everywhere(&mut self) {
        for key in 0..KEYS {
            for server in 0..self.shared.servers.len() {
                wait_for("a read after all faults", || {
                    if self.get(server, key) { Ok(()) } else { Err("no response".to_owned()) }
                });
            }
        }
    }
}
