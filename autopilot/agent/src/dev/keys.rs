//! Writes keys during a scenario, and verifies that acknowledged writes survive.

use std::collections::BTreeMap;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::cli::client::{Client, Method, Request, RequestError};
use crate::http::entry::KvEntry;

/// The prefix of all keys that a scenario writes.
const PREFIX: &str = "story/";

/// Delay between writes: the writer checks availability, and is not a load test.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);

/// How long one write or read may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Keys and values that the cluster acknowledged.
pub(crate) type Acknowledged = BTreeMap<String, String>;

/// Writes a key through one server. Idempotent, because the value is derived from the key.
///
/// # Errors
///
/// [`RequestError`]; the key may still have been written.
pub(crate) fn write(http: &str, name: &str) -> Result<(String, String), RequestError> {
    let key = format!("{PREFIX}{name}");
    let value = format!("value of {name}");
    let request = Request::new(Method::Put, format!("/kv/{key}")).body(value.clone());
    let client = Client::new(http, REQUEST_TIMEOUT)?;
    if client.json(&request)? {
        Ok((key, value))
    } else {
        // Only a conditional write may return false.
        Err(client.malformed(&request, "an unconditional write returned false"))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// Reflects every write that was acknowledged before the read.
    Linearizable,
    /// The queried server's local state.
    Stale,
}

impl std::fmt::Display for Consistency {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Linearizable => "linearizable",
            Self::Stale => "stale",
        })
    }
}

/// Reads all keys through one server and returns those that are missing or have another value.
///
/// # Errors
///
/// [`RequestError`]; reading again is safe.
pub(crate) fn find_lost_keys(
    http: &str,
    consistency: Consistency,
    expected: &Acknowledged,
) -> Result<Vec<String>, RequestError> {
    let request = Request::new(Method::Get, format!("/kv/{PREFIX}"))
        .flag("recurse", true)
        .flag("consistent", consistency == Consistency::Linearizable)
        .flag("stale", consistency == Consistency::Stale);
    let client = Client::new(http, REQUEST_TIMEOUT)?;
    let response = client.send(&request)?;
    let found: Vec<KvEntry> = match response.status {
        200 => client.decode(&request, &response.body)?,
        404 => Vec::new(),
        _ => return Err(client.refused(&request, &response)),
    };
    Ok(missing(expected, &found))
}

fn missing(expected: &Acknowledged, found: &[KvEntry]) -> Vec<String> {
    let found: BTreeMap<&str, Option<Vec<u8>>> = found
        .iter()
        .map(|entry| (entry.key.as_str(), STANDARD.decode(entry.value.as_deref().unwrap_or("")).ok()))
        .collect();
    expected
        .iter()
        .filter(|(key, value)| found.get(key.as_str()) != Some(&Some(value.as_bytes().to_vec())))
        .map(|(key, _)| key.clone())
        .collect()
}

#[derive(Debug, Default)]
struct Progress {
    /// The servers to write through.
    servers: Vec<String>,
    acknowledged: Acknowledged,
    /// When the scenario killed the leader.
    killed: Option<Instant>,
    failover_time: Option<Duration>,
}

/// Keeps writing through several servers in turn, on a thread of its own.
#[derive(Debug)]
pub(crate) struct Writer {
    progress: Arc<Mutex<Progress>>,
    stop: SyncSender<()>,
    thread: JoinHandle<()>,
}

impl Writer {
    /// Begins to write keys below `name`.
    pub(crate) fn start(name: &'static str, servers: Vec<String>) -> Self {
        let progress = Arc::new(Mutex::new(Progress { servers, ..Progress::default() }));
        let (stop, stopped) = sync_channel::<()>(0);
        let shared = Arc::clone(&progress);
        let thread = std::thread::spawn(move || {
            let mut written = 0_u32;
            for turn in 0_usize.. {
                let http = {
                    let servers = &lock(&shared).servers;
                    servers.get(turn % servers.len().max(1)).cloned().unwrap_or_default()
                };
                let started = Instant::now();
                if let Ok((key, value)) = write(&http, &format!("{name}/{written:06}")) {
                    written += 1;
                    acknowledge(&mut lock(&shared), started, key, value);
                }
                if stopped.recv_timeout(WRITE_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        });
        Self { progress, stop, thread }
    }

    /// Writes through these servers from now on.
    pub(crate) fn set_servers(&self, servers: Vec<String>) {
        lock(&self.progress).servers = servers;
    }

    /// What was acknowledged so far.
    pub(crate) fn acknowledged(&self) -> Acknowledged {
        lock(&self.progress).acknowledged.clone()
    }

    /// Records when the leader was killed. The first acknowledged write that starts after that measures the failover.
    pub(crate) fn killed_at(&self, at: Instant) {
        lock(&self.progress).killed = Some(at);
    }

    /// How long after the kill the first write was acknowledged.
    pub(crate) fn failover_time(&self) -> Option<Duration> {
        lock(&self.progress).failover_time
    }

    /// Stops the writer and returns the acknowledged keys.
    pub(crate) fn stop(self) -> Acknowledged {
        let _ = self.stop.send(());
        let _ = self.thread.join();
        std::mem::take(&mut lock(&self.progress).acknowledged)
    }
}

/// Only a write that *began* after the kill proves that the cluster commits again: a response may have been in flight
/// when the leader died.
fn acknowledge(progress: &mut Progress, started: Instant, key: String, value: String) {
    progress.acknowledged.insert(key, value);
    if let Some(killed) = progress.killed
        && started >= killed
    {
        progress.failover_time.get_or_insert_with(|| killed.elapsed());
    }
}

fn lock(progress: &Mutex<Progress>) -> MutexGuard<'_, Progress> {
    progress.lock().expect("the mutex is not poisoned")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::fake_server::FakeServer;

    fn entry(key: &str, value: &str) -> KvEntry {
        KvEntry { key: key.to_owned(), value: Some(STANDARD.encode(value)), ..KvEntry::default() }
    }

    fn acknowledged(keys: &[(&str, &str)]) -> Acknowledged {
        keys.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn missing_or_changed_keys_are_detected() {
        let expected = acknowledged(&[("a", "1"), ("b", "2"), ("c", "3")]);
        let complete = [entry("a", "1"), entry("b", "2"), entry("c", "3"), entry("extra", "x")];
        assert_eq!(missing(&expected, &complete), Vec::<String>::new());
        assert_eq!(missing(&expected, &[entry("a", "1"), entry("b", "other")]), ["b", "c"]);
        let broken = KvEntry { key: "a".into(), value: Some("?".into()), ..KvEntry::default() };
        assert_eq!(missing(&acknowledged(&[("a", "1")]), &[broken]), ["a"]);
    }

    #[test]
    fn reads_use_the_requested_consistency() {
        let fake = FakeServer::start(|request| {
            if request.target.contains("stale") {
                (404, String::new())
            } else {
                (200, r#"[{"Key":"a","Value":"MQ=="}]"#.into())
            }
        });
        let expected = acknowledged(&[("a", "1")]);
        let lost = |consistency| find_lost_keys(&fake.address(), consistency, &expected).expect("a response");
        assert_eq!(lost(Consistency::Linearizable), Vec::<String>::new());
        assert_eq!(lost(Consistency::Stale), ["a"]);
        assert_eq!(
            fake.requests(),
            ["GET /v1/kv/story/?recurse&consistent", "GET /v1/kv/story/?recurse&stale"]
        );
    }

    #[test]
    fn failover_ignores_writes_started_before_the_kill() {
        let mut progress = Progress::default();
        let before = Instant::now();
        let killed = before + Duration::from_millis(1);
        progress.killed = Some(killed);
        acknowledge(&mut progress, before, "a".into(), "1".into());
        assert_eq!(progress.failover_time, None);
        acknowledge(&mut progress, killed, "b".into(), "2".into());
        assert!(progress.failover_time.is_some());
        assert_eq!(progress.acknowledged, acknowledged(&[("a", "1"), ("b", "2")]));
    }

    #[test]
    fn writer_records_only_acknowledged_keys() {
        let (notify, first_request) = sync_channel(1);
        let fake = FakeServer::start(move |request| {
            let _ = notify.try_send(());
            if request.target.ends_with("000003") {
                (500, "No cluster leader".into())
            } else {
                (200, "true".into())
            }
        });
        let writer = Writer::start("during", vec![fake.address()]);
        first_request.recv().expect("a first write");
        while fake.requests().len() < 6 {
            std::thread::yield_now();
        }
        let written = writer.stop();
        let keys: Vec<&str> = written.keys().map(String::as_str).collect();
        assert_eq!(keys, ["story/during/000000", "story/during/000001", "story/during/000002"]);
        assert_eq!(written["story/during/000002"], "value of during/000002");
    }
}
