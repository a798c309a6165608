//! Clients compete for one Consul lock while servers are killed and frozen. The linearizability checker porcupine
//! verifies their history against the model in `locks.go`.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use base64::prelude::*;
use live_tests::http::{Response, request};
use live_tests::nemesis::{disable_dead_server_cleanup, pick_victim, random_pause, seed, sleep_past_lease};
use live_tests::{Cluster, StopOnDrop, wait_for};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::{LINEARIZABLE, OUTPUT, check};

const CLIENTS: u64 = 4;
const FAULTS: usize = 8;

struct Client<'a> {
    number: u64,
    servers: &'a [String],
    started: Instant,
    random: Xoshiro256PlusPlus,
    history: Vec<Value>,
}

impl Client<'_> {
    fn now(&self) -> u128 {
        self.started.elapsed().as_nanos()
    }

    fn send(&mut self, method: &str, path: &str, body: &str) -> Result<Response, String> {
        let server = &self.servers[self.random.random_range(0..self.servers.len())];
        request(method, &format!("{server}{path}"), body.as_bytes())
    }

    fn record(&mut self, session: u64, kind: &str, result: &str, invoked: u128) {
        let operation = json!({ "Client": self.number, "Session": session, "Kind": kind, "Result": result, "Call": invoked, "Return": self.now() });
        self.history.push(operation);
    }

    /// Uses one session for a while, or until an outcome is unknown, and destroys it.
    fn use_session(&mut self, number: u64) {
        let created = wait_for("a session", || {
            self.send("PUT", "session/create", r#"{"LockDelay":"0s","TTL":"1h"}"#)?.ok()
        });
        let id =
            serde_json::from_str::<Value>(&created).expect("JSON")["ID"].as_str().expect("an id").to_owned();
        let mut unknown = None;
        for _ in 0..20 {
            let (kind, invoked) =
                (["acquire", "release", "read"][self.random.random_range(0..3)], self.now());
            if kind == "read" {
                self.read(invoked);
                continue;
            }
            match self.send("PUT", &format!("kv/lock?{kind}={id}"), &format!("{}/{number}", self.number)) {
                Ok(response) if response.status == 200 => {
                    self.record(number, kind, response.body.trim(), invoked);
                }
                Ok(response) if response.not_applied => {}
                response => {
                    assert!(
                        response.as_ref().map_or(true, |response| response.outcome_unknown),
                        "{response:?}"
                    );
                    unknown = Some((kind, invoked));
                    break;
                }
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        let invoked = self.now();
        wait_for("the session's end", || self.send("PUT", &format!("session/destroy/{id}"), "")?.ok());
        self.record(number, "destroy", "true", invoked);
        if let Some((kind, invoked)) = unknown {
            self.record(number, kind, "unknown", invoked);
        }
    }

    fn read(&mut self, invoked: u128) {
        let path = if self.random.random() { "kv/lock" } else { "kv/lock?consistent" };
        let Some(response) =
            self.send("GET", path, "").ok().filter(|response| [200, 404].contains(&response.status))
        else {
            return;
        };
        let entry = &response.json()[0];
        // The holder has written its name as the value.
        let holder = entry["Session"].as_str().and(entry["Value"].as_str()).unwrap_or_default();
        let holder = String::from_utf8(BASE64_STANDARD.decode(holder).expect("base64")).expect("valid UTF-8");
        self.record(0, "read", &format!("{holder} {}", entry["LockIndex"].as_u64().unwrap_or(0)), invoked);
    }
}

#[test]
#[ignore = "needs Go"]
fn accepts_lock_history_under_kills_and_freezes() {
    let (seed, stopped, started) = (seed(), AtomicBool::new(false), Instant::now());
    let mut cluster = Cluster::start_with(3, |_, agent| disable_dead_server_cleanup(agent));
    wait_for("the first session", || cluster.agents[0].request("PUT", "/v1/session/create", b"")?.ok());
    let servers: Vec<String> = cluster.agents.iter().map(|agent| agent.url("/v1/")).collect();
    let work = |number: u64| {
        let random = Xoshiro256PlusPlus::seed_from_u64(seed ^ number);
        let mut client = Client { number, servers: &servers, started, random, history: Vec::new() };
        (1..)
            .take_while(|_| !stopped.load(Ordering::Relaxed))
            .for_each(|session| client.use_session(session));
        client.history
    };
    let history: Vec<Value> = std::thread::scope(|scope| {
        let (clients, stop) = (
            (0..CLIENTS).map(|number| scope.spawn(move || work(number))).collect::<Vec<_>>(),
            StopOnDrop(&stopped),
        );
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        for fault in 0..FAULTS {
            let server = pick_victim(&cluster, &mut random);
            if fault % 2 == 0 {
                cluster.agents[server].kill();
                random_pause(&mut random, 1200);
                cluster.restart(server);
            } else {
                cluster.agents[server].signal("STOP");
                sleep_past_lease(&mut random);
                cluster.agents[server].signal("CONT");
            }
            std::thread::sleep(Duration::from_millis(500));
        }
        drop(stop);
        clients.into_iter().flat_map(|client| client.join().expect("a client")).collect()
    });
    for result in ["true", "false"] {
        assert!(
            history.iter().any(|operation| operation["Kind"] == "acquire" && operation["Result"] == result)
        );
    }
    println!("{} operations", history.len());
    let file = Path::new(OUTPUT).join("locks.json");
    assert_eq!(check("locks", &history.into(), &file), LINEARIZABLE, "the history is in {}", file.display());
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
        let verdict = check("locks", &history.collect(), &dir.path().join("history.json"));
        assert_eq!(verdict == LINEARIZABLE, legal, "{between}, then {kind}: {result}");
    }
}
