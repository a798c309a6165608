//! Enables TLS and tokens on a running cluster, one server at a time, while clients write.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use live_tests::http::{Access, request_with};
use live_tests::{Cluster, StopOnDrop, wait_for};
use parking_lot::RwLock;

use super::Credentials;

/// The writers' servers and credentials.
struct Client {
    servers: Vec<String>,
    access: Access,
}

impl Client {
    /// Tries each server in turn until one acknowledges the write.
    fn write(&self, number: usize) -> Result<(), String> {
        let scheme = if self.access.ca.is_some() { "https" } else { "http" };
        let mut last_error = String::new();
        for attempt in 0..self.servers.len() {
            let server = &self.servers[(number + attempt) % self.servers.len()];
            let url = format!("{scheme}://{server}/v1/kv/load/{number}");
            match request_with(&self.access, "PUT", &url, number.to_string().as_bytes())
                .and_then(|response| response.ok())
            {
                Ok(_) => return Ok(()),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }
}

#[test]
fn securing_cluster_under_load_loses_no_write() {
    let credentials = Credentials::new(&["n1", "n2", "n3"]);
    let mut cluster = Cluster::start(3);
    let servers = cluster.agents.iter().map(|agent| agent.http.clone()).collect();
    let client = RwLock::new(Client { servers, access: Access::default() });
    let (next, done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let acknowledged = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..2)
            .map(|_| {
                scope.spawn(|| {
                    let mut written = Vec::new();
                    while !done.load(Ordering::Relaxed) {
                        let number = next.fetch_add(1, Ordering::Relaxed);
                        // A restart may lose a write in flight. The writer then moves on to the next key.
                        match client.read().write(number) {
                            Ok(()) => written.push(number),
                            Err(_) => std::thread::sleep(Duration::from_millis(50)),
                        }
                    }
                    written
                })
            })
            .collect();
        let stop = StopOnDrop(&done);
        let wait_for_writes = || {
            let before = next.load(Ordering::Relaxed);
            wait_for("more writes", || match next.load(Ordering::Relaxed) {
                now if now > before + 20 => Ok(()),
                now => Err(format!("still at {now}, from {before}")),
            });
        };
        wait_for_writes();
        // First, use TLS wherever both sides support it.
        for server in 0..3 {
            cluster.agents[server].terminate();
            let flags = credentials.tls_flags(&cluster.agents[server].name);
            cluster.agents[server].flags.extend(flags);
            cluster.agents[server].flags.push("--tls-optional".to_owned());
            cluster.restart(server);
            cluster.wait_until_stable();
            wait_for_writes();
        }
        // Then move the clients to TLS and tokens.
        client.write().access = credentials.access("ops");
        wait_for_writes();
        // Finally, require both.
        for server in 0..3 {
            cluster.agents[server].terminate();
            cluster.agents[server].flags.clear();
            credentials.secure(&mut cluster.agents[server]);
            cluster.restart(server);
            cluster.agents.iter_mut().for_each(|agent| agent.access = credentials.access("ops"));
            cluster.wait_until_stable();
            wait_for_writes();
        }
        drop(stop);
        writers.into_iter().flat_map(|writer| writer.join().expect("a writer panicked")).collect::<Vec<_>>()
    });
    cluster.wait_until_no_findings("the migration");
    assert!(acknowledged.len() > 100, "{} writes", acknowledged.len());
    for number in &acknowledged {
        let response =
            cluster.agents[0].request("GET", &format!("/v1/kv/load/{number}?raw"), b"").expect("a response");
        assert_eq!(response.ok().as_ref(), Ok(&number.to_string()), "{number} was acknowledged");
    }
    for agent in &cluster.agents {
        let no_token = Access { token: None, ..credentials.access("ops") };
        let anonymous =
            request_with(&no_token, "GET", &agent.url("/v1/kv/load/?recurse"), b"").expect("a response");
        assert_eq!(anonymous.status, 403, "{}", agent.name);
        let plain = request_with(&Access::default(), "GET", &format!("http://{}/v1/kv/a", agent.http), b"");
        assert_eq!(plain.expect("a response").status, 400, "{}", agent.name);
    }
}
