//! Clients that compete for one lock, and record a history for the model in `porcupine/locks.go`.

use base64::prelude::*;
use live_tests::http::Response;
use serde_json::json;

use super::shared::{Workload, is_refusal};

pub(super) const CLIENTS: usize = 3;
/// The return time of an operation that may still take effect.
const PENDING: u64 = 1 << 60;

struct Session<'a> {
    workload: &'a Workload,
    client: usize,
    number: u64,
}

pub(super) fn compete(workload: &Workload, client: usize) {
    // Like the sessions of long-running services, these stay in the state.
    let settings: [&str; CLIENTS] =
        ["{}", r#"{"NodeChecks": [], "Behavior": "delete"}"#, r#"{"Node": "web", "TTL": "24h"}"#];
    Session { workload, client, number: 0 }.repeat("session/create", settings[client]);
    for number in 1..u64::MAX {
        Session { workload, client, number }.run();
    }
}

impl Session<'_> {
    fn send(&self, method: &str, path: &str, body: &str) -> Result<Response, String> {
        let url = self.workload.url(rand::random_range(0..self.workload.shape.servers()), path);
        self.workload.impatient.request(method, &url, body.as_bytes())
    }

    fn repeat(&self, path: &str, body: &str) -> Response {
        loop {
            self.workload.think();
            if let Ok(response @ Response { status: 200, .. }) = self.send("PUT", path, body) {
                return response;
            }
        }
    }

    fn create(&self) -> String {
        let created = self.repeat("session/create", r#"{"LockDelay": "0s", "TTL": "24h"}"#);
        created.json()["ID"].as_str().expect("a session has an id").to_owned()
    }

    /// Records an operation with an unknown outcome, and returns its position.
    fn invoke(&self, kind: &str) -> usize {
        let call = self.workload.journal.micros();
        let locks = &mut self.workload.records.lock().locks;
        locks.push(json!({
            "Client": self.client, "Session": self.number, "Kind": kind, "Result": "unknown", "Call": call, "Return": PENDING,
        }));
        locks.len() - 1
    }

    fn complete(&self, position: usize, result: &str) {
        let operation = &mut self.workload.records.lock().locks[position];
        operation["Result"] = result.into();
        operation["Return"] = self.workload.journal.micros().into();
    }

    /// Uses a session for a while, or until an outcome is unknown, and destroys it.
    fn run(&self) {
        let id = self.create();
        let mut unknown = None;
        while unknown.is_none() && rand::random_ratio(19, 20) {
            self.workload.think();
            let kind = ["acquire", "release", "read"][rand::random_range(0..3)];
            let position = self.invoke(kind);
            if kind == "read" {
                self.complete(position, self.read().as_deref().unwrap_or("refused"));
                continue;
            }
            match self.send(
                "PUT",
                &format!("kv/lock?{kind}={id}"),
                &format!("{}/{}", self.client, self.number),
            ) {
                Ok(Response { status: 200, body, .. }) => {
                    self.complete(position, body.trim());
                    self.workload.journal.count(format!("locks/{kind}-{}", body.trim()));
                }
                result if is_refusal(&result) => self.complete(position, "refused"),
                _ => unknown = Some(position),
            }
        }
        let position = self.invoke("destroy");
        self.repeat(&format!("session/destroy/{id}"), "");
        self.complete(position, "true");
        if let Some(position) = unknown {
            self.complete(position, "unknown");
        }
    }

    /// Returns the holder, which has written its name as the value, and the number of acquisitions.
    fn read(&self) -> Option<String> {
        let response = self.send("GET", if rand::random() { "kv/lock" } else { "kv/lock?consistent" }, "");
        let entry = &response.ok().filter(|response| [200, 404].contains(&response.status))?.json()[0];
        let holder = entry["Session"].as_str().and(entry["Value"].as_str()).unwrap_or_default();
        let holder = BASE64_STANDARD.decode(holder).unwrap_or_default();
        Some(format!("{} {}", String::from_utf8_lossy(&holder), entry["LockIndex"].as_u64().unwrap_or(0)))
    }
}
