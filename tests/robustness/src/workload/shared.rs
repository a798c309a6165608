//! What the clients share with each other and with the checks.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use live_tests::faults::network::Network;
use live_tests::http::{Access, Client, Response};
use parking_lot::Mutex;
use serde_json::Value;
use simulation::linearizable::Operation;

use crate::journal::{Journal, Seconds};
use crate::plan::Shape;

pub(crate) struct Workload {
    pub(crate) journal: Arc<Journal>,
    pub(crate) shape: Shape,
    pub(crate) records: Mutex<Records>,
    /// Stops the writes, so that replicas can be compared.
    pub(crate) paused: AtomicBool,
    /// Waits long enough for the slowest supported disks and links.
    patient: Client,
    /// Has the time to list a large state on a busy machine.
    pub(crate) listing: Client,
    /// Gives up soon, so that a paused server has recent requests waiting when it resumes.
    pub(super) impatient: Client,
    /// Like `patient`, with a new connection for each request.
    reconnecting: Client,
    busy_until: Mutex<Seconds>,
    /// The hosts of the servers that are no longer on the host with their own index.
    pub(crate) moved: Mutex<BTreeMap<usize, usize>>,
}

#[derive(Default)]
pub(crate) struct Records {
    /// The last view of each server.
    pub(crate) views: BTreeMap<usize, View>,
    /// The start of the latest write that each server acknowledged.
    pub(crate) acknowledged: BTreeMap<usize, Seconds>,
    /// The last error of a write through each server.
    pub(crate) errors: BTreeMap<usize, String>,
    /// The last refusal for lack of space.
    pub(crate) out_of_space: Option<String>,
    /// How often each server has been started.
    pub(crate) starts: BTreeMap<usize, u64>,
    /// The writes of keys that are never changed again, except those with an unknown outcome.
    pub(crate) set: Vec<Write>,
    pub(crate) registers: Vec<Operation>,
    /// Stale reads that were older than an earlier one from the same process.
    pub(crate) regressions: Vec<(Seconds, String)>,
    /// The lock operations, as porcupine's model reads them.
    pub(crate) locks: Vec<Value>,
    pub(crate) locks_started: Option<Seconds>,
}

/// What a server says about itself. It chooses targets and names the voters; it never makes a check pass by itself.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct View {
    pub(crate) at: Seconds,
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) cluster: String,
    pub(crate) term: u64,
    pub(crate) leads: bool,
    pub(crate) configuration_index: u64,
    pub(crate) voters: Vec<String>,
    pub(crate) nonvoters: Vec<String>,
    /// Whether an application's state shows an injected divergence.
    pub(crate) diverged: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Write {
    pub(crate) key: String,
    pub(crate) sent: Seconds,
    pub(crate) returned: Seconds,
    /// Otherwise the server guaranteed that it was not applied.
    pub(crate) acknowledged: bool,
    /// The server's cluster id before the write.
    pub(crate) cluster: String,
}

impl Records {
    pub(crate) fn acknowledged_by(&self, server: usize) -> Seconds {
        self.acknowledged.get(&server).copied().unwrap_or_default()
    }
}

impl Workload {
    pub(crate) fn new(journal: Arc<Journal>, shape: Shape, access: &Access) -> Result<Self, String> {
        let latency = Duration::from_millis(u64::from(shape.sync_ms + shape.round_trip_ms));
        let closing = Access { headers: vec![("connection", "close".to_owned())], ..access.clone() };
        Ok(Self {
            journal,
            shape,
            records: Mutex::default(),
            paused: AtomicBool::new(false),
            patient: Client::new(access, Duration::from_secs(15))?,
            listing: Client::new(access, Duration::from_secs(90))?,
            impatient: Client::new(access, Duration::from_millis(1500) + 4 * latency)?,
            reconnecting: Client::new(&closing, Duration::from_secs(15))?,
            busy_until: Mutex::default(),
            moved: Mutex::default(),
        })
    }

    /// Returns a server's place in the [`Network`].
    pub(crate) fn host(&self, server: usize) -> usize {
        self.moved.lock().get(&server).copied().unwrap_or(server)
    }

    pub(crate) fn address(&self, server: usize) -> Ipv4Addr {
        Network::address(self.host(server))
    }

    pub(crate) fn url(&self, server: usize, path: &str) -> String {
        format!("{}/v1/{path}", self.origin(server))
    }

    fn origin(&self, server: usize) -> String {
        format!("{}://{}:8500", if self.shape.tls { "https" } else { "http" }, self.address(server))
    }

    pub(crate) fn readiness(&self, server: usize) -> Result<(), String> {
        self.impatient.request("GET", &format!("{}/readyz", self.origin(server)), b"")?.ok().map(drop)
    }

    pub(crate) fn request(
        &self,
        server: usize,
        method: &str,
        path: &str,
        body: &str,
    ) -> Result<Response, String> {
        let client = if rand::random_ratio(1, 3) { &self.reconnecting } else { &self.patient };
        let response = client.request(method, &self.url(server, path), body.as_bytes())?;
        if response.status == 507 {
            self.records.lock().out_of_space = Some(response.body.trim().to_owned());
        }
        Ok(response)
    }

    /// Reads JSON, with a short timeout.
    pub(crate) fn get(&self, server: usize, path: &str) -> Result<Value, String> {
        let body = self.impatient.request("GET", &self.url(server, path), b"")?.ok()?;
        serde_json::from_str(&body).map_err(|error| error.to_string())
    }

    /// Returns the start of the latest acknowledged write.
    pub(crate) fn last_commit(&self) -> Seconds {
        self.records.lock().acknowledged.values().copied().fold(0.0, f64::max)
    }

    /// Speeds the clients up for a while. Anomalies are likeliest when a fault begins or ends, and a light load at other
    /// times lets more clusters share the machine.
    pub(crate) fn intensify(&self) {
        *self.busy_until.lock() = self.journal.now() + 1.5;
    }

    /// Pauses a client between two requests.
    pub(super) fn think(&self) {
        std::thread::sleep(Duration::from_millis(rand::random_range(0..120)));
        for _ in 0..rand::random_range(0..14) {
            if self.journal.now() > *self.busy_until.lock() {
                std::thread::sleep(Duration::from_millis(250));
            }
        }
        while self.paused.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

/// Returns whether a request certainly had no effect.
pub(super) fn is_refusal(result: &Result<Response, String>) -> bool {
    result.as_ref().map_or_else(|error| error.contains("Connection refused"), |response| response.not_applied)
}
