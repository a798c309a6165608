//! Clients that never rest: some write and read, some read long lists or leave them unread, some keep connections.

use std::collections::{BTreeMap, VecDeque};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread::{Scope, sleep};
use std::time::{Duration, Instant, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use live_tests::http::{begin, get, put, read_list};
use live_tests::{Cluster, wait};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use crate::judge::{Judge, Outcome, Reading, Said, value};

const WRITERS: u64 = 4;
const READERS: u64 = 2;
const LIST_READERS: u64 = 2;
/// Keys of each writer.
const KEYS: u64 = 500;
/// What makes lists long: more than fits into the buffers of a connection.
const LONG_VALUES: usize = 16;
const LONG_VALUE_BYTES: usize = 512 * 1024;
/// Lists that each reader of them has asked for and does not read.
const UNREAD: usize = 3;
/// Connections that are open all the time, over all servers.
const KEPT: usize = 150;
const REQUEST: &[u8] = b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\n\r\n";
/// How often the machine is looked at.
const BEAT: Duration = Duration::from_millis(10);

/// What all clients share.
pub(crate) struct Load {
    servers: Vec<String>,
    /// Counts the kills of each server, before each.
    pub(crate) lives: Vec<AtomicU64>,
    stop: AtomicBool,
    judge: Mutex<Judge>,
    pub(crate) acknowledged: AtomicU64,
    /// Long lists that were read to their end.
    pub(crate) lists: AtomicU64,
    /// For how many milliseconds a thread that wanted to run could not, at most.
    standstill: AtomicU64,
}

/// Ends all clients when it goes, also where a test fails.
pub(crate) struct End<'a>(&'a Load);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.stop.store(true, Ordering::Relaxed);
    }
}

fn pause(random: &mut Xoshiro256PlusPlus, milliseconds: u64) {
    sleep(Duration::from_millis(random.random_range(0..milliseconds)));
}

fn key(writer: u64, number: u64) -> String {
    format!("soak/{writer}/{number}")
}

impl Load {
    /// Stores what makes lists long.
    pub(crate) fn new(cluster: &Cluster) -> Self {
        for number in 0..LONG_VALUES {
            let url = cluster.agents[0].url(&format!("/v1/kv/long/{number}"));
            wait("a long value to be stored", || put(&url, &vec![b'v'; LONG_VALUE_BYTES])?.ok());
        }
        Self {
            servers: cluster.agents.iter().map(|agent| agent.http.clone()).collect(),
            lives: cluster.agents.iter().map(|_| AtomicU64::new(0)).collect(),
            stop: AtomicBool::new(false),
            judge: Mutex::default(),
            acknowledged: AtomicU64::new(0),
            lists: AtomicU64::new(0),
            standstill: AtomicU64::new(0),
        }
    }

    /// Lets all clients begin; they end with what is returned.
    pub(crate) fn begin<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>, seed: u64) -> End<'scope> {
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
            scope.spawn(move || self.read_along(random));
        }
        for _ in 0..LIST_READERS {
            let random = random();
            scope.spawn(move || self.read_lists(random));
        }
        let random = random();
        scope.spawn(move || self.keep_connections(random));
        scope.spawn(|| self.feel_the_machine());
        End(self)
    }

    pub(crate) fn judge(&self) -> MutexGuard<'_, Judge> {
        self.judge.lock().expect("no client panics")
    }

    /// For how long a thread could not run since this was asked last, at most.
    pub(crate) fn standstill(&self) -> Duration {
        Duration::from_millis(self.standstill.swap(0, Ordering::Relaxed))
    }

    fn goes_on(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    fn any(&self, random: &mut Xoshiro256PlusPlus) -> usize {
        random.random_range(0..self.servers.len())
    }

    /// Writes one key after the other. The fate of a write is known before the next one begins, so in the end nothing is under way.
    fn write(&self, writer: u64, mut random: Xoshiro256PlusPlus) {
        while self.goes_on() {
            let key = key(writer, random.random_range(0..KEYS));
            wait("a write to be acknowledged", || self.replace(&key, &mut random));
            pause(&mut random, 10);
        }
    }

    /// Sees that the last value of a key is still there, and replaces it, and only it.
    fn replace(&self, key: &str, random: &mut Xoshiro256PlusPlus) -> Result<(), String> {
        let index = self.read(key, random)?;
        let server = self.any(random);
        let number = self.judge().write_begins(key);
        let url = format!("http://{}/v1/kv/{key}?cas={index}", self.servers[server]);
        let answer = put(&url, value(key, number).as_bytes());
        let outcome = match &answer {
            Ok(answer) if answer.status == 200 && answer.body.trim() == "true" => Outcome::Acknowledged,
            Ok(answer) if answer.status == 200 || answer.not_applied => Outcome::Refused,
            Ok(_) | Err(_) => Outcome::Unknown,
        };
        self.judge().write_ends(key, number, outcome, Said { server, at: SystemTime::now() });
        if outcome == Outcome::Acknowledged {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
            return Ok(());
        }
        Err(format!("{outcome:?}: {answer:?}"))
    }

    /// Reads a key in one of the ways that promise to be fresh; returns the index of its last change.
    fn read(&self, key: &str, random: &mut Xoshiro256PlusPlus) -> Result<u64, String> {
        let query = if random.random_range(0..2) == 0 { "?raw" } else { "?raw&consistent" };
        self.read_by(key, self.any(random), query, Reading::Fresh)
    }

    fn read_by(&self, key: &str, server: usize, query: &str, reading: Reading) -> Result<u64, String> {
        let least = self.judge().read_begins(key, reading, server);
        let answer = get(&format!("http://{}/v1/kv/{key}{query}", self.servers[server]))?;
        let found = match answer.status {
            200 => Some(answer.body.as_str()),
            404 => None,
            _ => return Err(format!("{}: {}", answer.status, answer.body)),
        };
        if let Reading::Own { life } = reading
            && self.life(server) != life
        {
            return Err("the server was killed meanwhile".to_owned());
        }
        let said = Said { server, at: SystemTime::now() };
        self.judge().read_ends(key, reading, least, found, said);
        Ok(found.map_or(0, |_| answer.index))
    }

    /// How often a server was killed.
    pub(crate) fn life(&self, server: usize) -> u64 {
        self.lives[server].load(Ordering::SeqCst)
    }

    /// Reads what was just written, or any key.
    fn read_along(&self, mut random: Xoshiro256PlusPlus) {
        while self.goes_on() {
            let any = key(random.random_range(0..WRITERS), random.random_range(0..KEYS));
            let newest = self.judge().newest().map(str::to_owned);
            let key = newest.filter(|_| random.random_range(0..4) > 0).unwrap_or(any);
            // Servers that are down do not answer.
            let _ = if random.random_range(0..3) > 0 {
                self.read(&key, &mut random)
            } else {
                let server = self.any(&mut random);
                self.read_by(&key, server, "?raw&stale", Reading::Own { life: self.life(server) })
            };
            pause(&mut random, 10);
        }
    }

    /// Asks for everything, again and again, and reads every second answer.
    fn read_lists(&self, mut random: Xoshiro256PlusPlus) {
        let mut unread = VecDeque::new();
        while self.goes_on() {
            let ask = |server: usize| begin(&self.servers[server], "/v1/kv/?recurse");
            unread.extend(ask(self.any(&mut random)));
            if unread.len() > UNREAD {
                unread.pop_front();
            }
            if let Ok(mut stream) = ask(self.any(&mut random))
                && read_list(&mut stream).0
            {
                self.lists.fetch_add(1, Ordering::Relaxed);
            }
            pause(&mut random, 1000);
        }
    }

    /// Keeps connections, uses one now and then, and replaces those that have ended.
    fn keep_connections(&self, mut random: Xoshiro256PlusPlus) {
        let open =
            |number: usize| begin(&self.servers[number % self.servers.len()], "/v1/status/leader").ok();
        let mut kept: Vec<Option<TcpStream>> = (0..KEPT).map(open).collect();
        while self.goes_on() {
            let number = random.random_range(0..KEPT);
            let answers = kept[number].as_mut().is_some_and(|stream| {
                stream.write_all(REQUEST).is_ok() && stream.read(&mut [0; 4096]).is_ok_and(|read| read > 0)
            });
            if !answers {
                kept[number] = open(number);
            }
            pause(&mut random, 50);
        }
    }

    /// Notices when the machine stands still, or has no time for those who want to run.
    fn feel_the_machine(&self) {
        while self.goes_on() {
            let before = Instant::now();
            sleep(BEAT);
            let late = before.elapsed().saturating_sub(BEAT).as_millis();
            self.standstill.fetch_max(u64::try_from(late).unwrap_or(u64::MAX), Ordering::Relaxed);
        }
    }

    /// After all clients have ended: what this server holds itself of what they wrote.
    pub(crate) fn held(&self, server: usize) -> Result<BTreeMap<String, String>, String> {
        let answer = get(&format!("http://{}/v1/kv/soak/?recurse&stale", self.servers[server]))?;
        let list = answer.json();
        let entries = list.as_array().ok_or(answer.body)?;
        let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
        let decoded = |entry: &serde_json::Value| {
            let bytes = BASE64.decode(text(&entry["Value"])).map_err(|error| error.to_string())?;
            String::from_utf8(bytes).map_err(|error| error.to_string())
        };
        entries.iter().map(|entry| Ok((text(&entry["Key"]), decoded(entry)?))).collect()
    }
}
