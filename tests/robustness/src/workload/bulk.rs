//! Heavy and unusual clients, which run for one step.

use std::net::TcpStream;
use std::time::Duration;

use base64::prelude::*;
use rand::RngExt;
use serde_json::json;

use super::shared::Workload;
use crate::journal::Seconds;

const VALUES_PER_MB: u64 = 2;
/// More than the 64 MiB after which a log is compacted, and the 32 MiB that trail it.
pub(crate) const COMPACTION_MB: u64 = 110;

/// Writes this much to the large values in turn, for at most `limit`. Returns whether all of it was written.
pub(crate) fn overwrite(workload: &Workload, megabytes: u64, limit: Seconds) -> bool {
    // Random, so that backups do not compress well.
    let mut bytes = vec![0_u8; 750_000 / VALUES_PER_MB as usize];
    rand::rng().fill(&mut bytes[..]);
    let value = BASE64_STANDARD.encode(bytes);
    let deadline = workload.journal.now() + limit;
    let mut written = 0;
    while written < megabytes * VALUES_PER_MB && workload.journal.now() < deadline {
        let path = format!("kv/large/{}", written % (workload.shape.state_mb * VALUES_PER_MB).max(1));
        let server = workload
            .records
            .lock()
            .views
            .iter()
            .max_by_key(|(_, view)| (view.leads, view.term))
            .map(|it| *it.0);
        match workload.request(server.unwrap_or(0), "PUT", &path, &value) {
            Ok(response) if response.status == 200 => written += 1,
            _ => std::thread::sleep(Duration::from_millis(500)),
        }
    }
    written == megabytes * VALUES_PER_MB
}

/// Increments a new counter without a pause, so that a fault finds a request in flight, which its server must retry.
pub(crate) fn count(workload: &Workload, server: usize, until: Seconds) {
    let path = format!("kv/counter/{}/n{}", workload.journal.micros(), server + 1);
    let mut sent = 1;
    while workload.request(server, "POST", &path, "").is_ok_and(|it| it.status == 200)
        && workload.journal.now() < until
    {
        sent += 1;
    }
    let Some(value) = workload.get(server, &path).ok().and_then(|value| value.as_u64()) else { return };
    workload.journal.count("checked/applied-once");
    // It may be lower, after a failed request or a restore.
    if value > sent {
        let message = format!("{sent} increments through n{} raised a new counter to {value}", server + 1);
        workload.journal.violation("history/applied-twice", message);
    }
}

pub(crate) fn hold_connections(workload: &Workload, server: usize, until: Seconds) {
    let address = (workload.address(server), 8500).into();
    let connect = |_| TcpStream::connect_timeout(&address, Duration::from_millis(200)).ok();
    let _idle: Vec<_> = (0..50).map_while(connect).collect();
    let url = workload.url(server, "kv/?recurse");
    let _unread = [(); 3].map(|()| workload.impatient.send("GET", &url, b""));
    while workload.journal.now() < until {
        std::thread::sleep(Duration::from_millis(500));
    }
}

/// The responses do not matter: these requests store nothing, and must have no lasting effect.
pub(crate) fn use_missing_key(workload: &Workload, server: usize, length: usize) {
    let key = "m".repeat(length);
    let send = |method, path: &str, body: &str| {
        drop(workload.impatient.request(method, &workload.url(server, path), body.as_bytes()));
    };
    for method in ["GET", "DELETE"] {
        send(method, &format!("kv/{key}"), "");
    }
    for verb in
        ["get", "get-or-empty", "get-tree", "check-index", "check-not-exists", "delete", "delete-tree"]
    {
        send("PUT", "txn", &json!([{"KV": {"Verb": verb, "Key": key}}]).to_string());
    }
}
