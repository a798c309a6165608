//! The constant load: clients that write and read keys, request large key listings and leave some of them unread, or
//! hold idle connections open.

use std::collections::{BTreeMap, VecDeque};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread::{Scope, sleep};
use std::time::{Duration, Instant, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use live_tests::http::{get, put, read_list, send_get};
use live_tests::{Cluster, StopOnDrop, wait_for};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use crate::checker::{Checker, Consistency, Outcome, Source, value};

const WRITERS: u64 = 4;
const READERS: u64 = 2;
const LIST_READERS: u64 = 2;
/// Keys per writer.
const KEYS: u64 = 500;
/// Large values that make a list exceed the buffers of a connection.
const LONG_VALUES: usize = 16;
const LONG_VALUE_BYTES: usize = 512 * 1024;
/// The number of responses that each list reader leaves unread.
const UNREAD: usize = 3;
/// The number of long-lived connections, across all servers.
const IDLE_CONNECTIONS: usize = 150;
const REQUEST: &[u8] = b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\n\r\n";
/// The sleep with which scheduling stalls are measured.
const STALL_PROBE: Duration = Duration::from_millis(10);

/// What all clients share.
pub(crate) struct Load {
    servers: Vec<String>,
    /// The process generation of each server: a counter that is incremented before each kill.
    pub(crate) generations: Vec<AtomicU64>,
    stop: AtomicBool,
    checker: Mutex<Checker>,
    pub(crate) acknowledged: AtomicU64,
    /// The number of long lists that were read completely.
    pub(crate) lists: AtomicU64,
    /// The longest scheduling stall, in milliseconds.
    max_stall_ms: AtomicU64,
}

fn pause(random: &mut Xoshiro256PlusPlus, milliseconds: u64) {
    sleep(Duration::from_millis(random.random_range(0..milliseconds)));
}

fn key(writer: u64, number: u64) -> String {
    format!("soak/{writer}/{number}")
}

impl Load {
    /// Stores the large values.
    pub(crate) fn new(cluster: &Cluster) -> Self {
        for number in 0..LONG_VALUES {
            let url = cluster.agents[0].url(&format!("/v1/kv/long/{number}"));
            wait_for("a long value to be stored", || put(&url, &vec![b'v'; LONG_VALUE_BYTES])?.ok());
        }
        Self {
            servers: cluster.agents.iter().map(|agent| agent.http.clone()).collect(),
            generations: cluster.agents.iter().map(|_| AtomicU64::new(0)).collect(),
            stop: AtomicBool::new(false),
            checker: Mutex::default(),
            acknowledged: AtomicU64::new(0),
            lists: AtomicU64::new(0),
            max_stall_ms: AtomicU64::new(0),
        }
    }

    /// Starts all clients. They stop when the returned guard is dropped.
    pub(crate) fn start<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        seed: u64,
    ) -> StopOnDrop<'scope> {
        let mut next = seed;
        let mut random = || {
            next = next.wrapping_add(1);
            Xoshiro256PlusPlus::seed_from_u64(next)
        };
        for writer in 0..WRITERS {
            let random = random();
            scope.spawn(move || self.write(writer, random));
        }
        for _ in 0..READERS {
            let random = random();
            scope.spawn(move || self.read_recent(random));
        }
        for _ in 0..LIST_READERS {
            let random = random();
            scope.spawn(move || self.read_lists(random));
        }
        let random = random();
        scope.spawn(move || self.keep_connections(random));
        scope.spawn(|| self.measure_stalls());
        StopOnDrop(&self.stop)
    }

    pub(crate) fn checker(&self) -> MutexGuard<'_, Checker> {
        self.checker.lock().expect("a client panicked")
    }

    /// Returns the longest scheduling stall since the last call.
    pub(crate) fn take_max_stall(&self) -> Duration {
        Duration::from_millis(self.max_stall_ms.swap(0, Ordering::Relaxed))
    }

    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    fn random_server(&self, random: &mut Xoshiro256PlusPlus) -> usize {
        random.random_range(0..self.servers.len())
    }

    /// Writes random keys. Each write is acknowledged before the next begins, so none is in flight at the end.
    fn write(&self, writer: u64, mut random: Xoshiro256PlusPlus) {
        while self.is_running() {
            let key = key(writer, random.random_range(0..KEYS));
            wait_for("a write to be acknowledged", || self.replace(&key, &mut random));
            pause(&mut random, 10);
        }
    }

    /// Reads a key, and replaces exactly that value with compare-and-set.
    fn replace(&self, key: &str, random: &mut Xoshiro256PlusPlus) -> Result<(), String> {
        let index = self.read(key, random)?;
        let server = self.random_server(random);
        let number = self.checker().begin_write(key);
        let url = format!("http://{}/v1/kv/{key}?cas={index}", self.servers[server]);
        let response = put(&url, value(key, number).as_bytes());
        let outcome = match &response {
            Ok(response) if response.status == 200 && response.body.trim() == "true" => Outcome::Acknowledged,
            Ok(response) if response.status == 200 || response.not_applied => Outcome::Refused,
            Ok(_) | Err(_) => Outcome::Unknown,
        };
        self.checker().end_write(key, number, outcome, Source { server, at: SystemTime::now() });
        if outcome == Outcome::Acknowledged {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
            return Ok(());
        }
        Err(format!("{outcome:?}: {response:?}"))
    }

    /// Reads a key in one of the linearizable modes, and returns the index of its last change.
    fn read(&self, key: &str, random: &mut Xoshiro256PlusPlus) -> Result<u64, String> {
        let query = if random.random_range(0..2) == 0 { "?raw" } else { "?raw&consistent" };
        self.read_by(key, self.random_server(random), query, Consistency::Linearizable)
    }

    fn read_by(
        &self,
        key: &str,
        server: usize,
        query: &str,
        consistency: Consistency,
    ) -> Result<u64, String> {
        let minimum = self.checker().begin_read(key, consistency, server);
        let response = get(&format!("http://{}/v1/kv/{key}{query}", self.servers[server]))?;
        let found = match response.status {
            200 => Some(response.body.as_str()),
            404 => None,
            _ => return Err(format!("{}: {}", response.status, response.body)),
        };
        if let Consistency::Local { generation } = consistency
            && self.generation(server) != generation
        {
            return Err("the server was killed meanwhile".to_owned());
        }
        let source = Source { server, at: SystemTime::now() };
        self.checker().end_read(key, consistency, minimum, found, source);
        Ok(found.map_or(0, |_| response.index))
    }

    /// Returns how often a server was killed.
    pub(crate) fn generation(&self, server: usize) -> u64 {
        self.generations[server].load(Ordering::SeqCst)
    }

    /// Reads the most recently written key, or a random one.
    fn read_recent(&self, mut random: Xoshiro256PlusPlus) {
        while self.is_running() {
            let random_key = key(random.random_range(0..WRITERS), random.random_range(0..KEYS));
            let newest = self.checker().newest().map(str::to_owned);
            let key = newest.filter(|_| random.random_range(0..4) > 0).unwrap_or(random_key);
            // Errors are expected while a server is down.
            let _ = if random.random_range(0..3) > 0 {
                self.read(&key, &mut random)
            } else {
                let server = self.random_server(&mut random);
                self.read_by(
                    &key,
                    server,
                    "?raw&stale",
                    Consistency::Local { generation: self.generation(server) },
                )
            };
            pause(&mut random, 10);
        }
    }

    /// Repeatedly requests all keys, and reads every second response.
    fn read_lists(&self, mut random: Xoshiro256PlusPlus) {
        let mut unread = VecDeque::new();
        while self.is_running() {
            let request_list = |server: usize| send_get(&self.servers[server], "/v1/kv/?recurse");
            unread.extend(request_list(self.random_server(&mut random)));
            if unread.len() > UNREAD {
                unread.pop_front();
            }
            if let Ok(mut stream) = request_list(self.random_server(&mut random))
                && read_list(&mut stream).0
            {
                self.lists.fetch_add(1, Ordering::Relaxed);
            }
            pause(&mut random, 1000);
        }
    }

    /// Holds connections open, uses them occasionally, and replaces closed ones.
    fn keep_connections(&self, mut random: Xoshiro256PlusPlus) {
        let open =
            |number: usize| send_get(&self.servers[number % self.servers.len()], "/v1/status/leader").ok();
        let mut connections: Vec<Option<TcpStream>> = (0..IDLE_CONNECTIONS).map(open).collect();
        while self.is_running() {
            let number = random.random_range(0..IDLE_CONNECTIONS);
            let is_open = connections[number].as_mut().is_some_and(|stream| {
                stream.write_all(REQUEST).is_ok() && stream.read(&mut [0; 4096]).is_ok_and(|read| read > 0)
            });
            if !is_open {
                connections[number] = open(number);
            }
            pause(&mut random, 50);
        }
    }

    /// Measures how long the machine fails to schedule a runnable thread.
    fn measure_stalls(&self) {
        while self.is_running() {
            let before = Instant::now();
            sleep(STALL_PROBE);
            let late = before.elapsed().saturating_sub(STALL_PROBE).as_millis();
            self.max_stall_ms.fetch_max(u64::try_from(late).unwrap_or(u64::MAX), Ordering::Relaxed);
        }
    }

    /// Returns the written keys in one server's local state. Call it after all clients have stopped.
    pub(crate) fn local_state(&self, server: usize) -> Result<BTreeMap<String, String>, String> {
        let response = get(&format!("http://{}/v1/kv/soak/?recurse&stale", self.servers[server]))?;
        let list = response.json();
        let entries = list.as_array().ok_or(response.body)?;
        let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
        let decoded = |entry: &serde_json::Value| {
            let bytes = BASE64.decode(text(&entry["Value"])).map_err(|error| error.to_string())?;
            String::from_utf8(bytes).map_err(|error| error.to_string())
        };
        entries.iter().map(|entry| Ok((text(&entry["Key"]), decoded(entry)?))).collect()
    }
}
