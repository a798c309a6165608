//! An open cluster is locked, one server at a time, while clients write.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use live_tests::http::{Access, request_with};
use live_tests::{Cluster, wait};
use parking_lot::RwLock;

use super::{Keys, be_patient};

/// Ends the writers, also where the test fails: it would wait for them for ever.
struct Done<'a>(&'a AtomicBool);

impl Drop for Done<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Where the writers go, and how.
struct Way {
    servers: Vec<String>,
    access: Access,
}

impl Way {
    /// Writes through one server after the other until one of them acknowledges it.
    fn write(&self, number: usize) -> Result<(), String> {
        let scheme = if self.access.ca.is_some() { "https" } else { "http" };
        let mut last = String::new();
        for turn in 0..self.servers.len() {
            let server = &self.servers[(number + turn) % self.servers.len()];
            let url = format!("{scheme}://{server}/v1/kv/load/{number}");
            match request_with(&self.access, "PUT", &url, number.to_string().as_bytes()).and_then(|a| a.ok())
            {
                Ok(_) => return Ok(()),
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}

#[test]
#[ignore = "slow"]
fn an_open_cluster_is_locked_under_load_and_loses_no_acknowledged_write() {
    let keys = Keys::new(&["n1", "n2", "n3"]);
    let mut cluster = Cluster::start_placed(3, |_, agent| be_patient(agent));
    let servers = cluster.agents.iter().map(|agent| agent.http.clone()).collect();
    let way = RwLock::new(Way { servers, access: Access::default() });
    let (next, done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let acknowledged = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..2)
            .map(|_| {
                scope.spawn(|| {
                    let mut written = Vec::new();
                    while !done.load(Ordering::Relaxed) {
                        let number = next.fetch_add(1, Ordering::Relaxed);
                        // A server that restarts may take a write along; another key is written then.
                        match way.read().write(number) {
                            Ok(()) => written.push(number),
                            Err(_) => std::thread::sleep(Duration::from_millis(50)),
                        }
                    }
                    written
                })
            })
            .collect();
        let stop = Done(&done);
        let goes_on = || {
            let before = next.load(Ordering::Relaxed);
            wait("more writes", || match next.load(Ordering::Relaxed) {
                now if now > before + 20 => Ok(()),
                now => Err(format!("{before} and {now}")),
            });
        };
        goes_on();
        // TLS wherever both sides have it.
        for which in 0..3 {
            cluster.agents[which].terminate();
            let flags = keys.tls(&cluster.agents[which].name);
            cluster.agents[which].flags.extend(flags);
            cluster.agents[which].flags.push("--tls-optional".to_owned());
            cluster.restart(which);
            cluster.settle();
            goes_on();
        }
        // The clients follow.
        way.write().access = keys.access("ops");
        goes_on();
        // And now nothing else.
        for which in 0..3 {
            cluster.agents[which].terminate();
            cluster.agents[which].flags.clear();
            keys.lock(&mut cluster.agents[which]);
            cluster.restart(which);
            cluster.agents.iter_mut().for_each(|agent| agent.access = keys.access("ops"));
            cluster.settle();
            goes_on();
        }
        drop(stop);
        writers.into_iter().flat_map(|writer| writer.join().expect("it wrote")).collect::<Vec<_>>()
    });
    assert!(acknowledged.len() > 100, "{} writes", acknowledged.len());
    for number in &acknowledged {
        let answer =
            cluster.agents[0].ask("GET", &format!("/v1/kv/load/{number}?raw"), b"").expect("an answer");
        assert_eq!(answer.ok().as_ref(), Ok(&number.to_string()), "{number} was acknowledged");
    }
    for agent in &cluster.agents {
        let trusting = Access { token: None, ..keys.access("ops") };
        let stranger =
            request_with(&trusting, "GET", &agent.url("/v1/kv/load/?recurse"), b"").expect("an answer");
        assert_eq!(stranger.status, 403, "{}", agent.name);
        let plain = request_with(&Access::default(), "GET", &format!("http://{}/v1/kv/a", agent.http), b"");
        assert_eq!(plain.expect("an answer").status, 400, "{}", agent.name);
    }
}
