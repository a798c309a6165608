//! Measures the CPU and memory that 10,000 Consul sessions with a TTL of 15 s cost each of three servers, then lets
//! them expire together.
//!
//! `cargo run --release -p live-tests --example sessions`

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

use std::time::{Duration, Instant};

use live_tests::{Agent, Cluster, wait_for};
use serde_json::Value;

const SESSIONS: u32 = 10_000;
const CLIENTS: u32 = 20;
/// Half the TTL, as Consul's Go client renews.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(7500);
const RENEWALS_PER_SESSION: u32 = 3;

/// Returns a server's CPU time and resident memory in KiB.
fn usage(agent: &Agent) -> (Duration, u64) {
    let stat =
        std::fs::read_to_string(format!("/proc/{}/stat", agent.pid().expect("a process"))).expect("Linux");
    let ticks: u64 =
        stat.split(' ').skip(13).take(2).map(|ticks| ticks.parse::<u64>().expect("a number")).sum();
    (Duration::from_millis(ticks * 10), agent.usage().expect("Linux").memory)
}

fn term(agent: &Agent) -> Value {
    agent.request("GET", "/v1/agent/self", b"").expect("a response").json()["Stats"]["raft"]["term"].clone()
}

/// Runs `work` on one thread per client, each with its own connection to one of the servers.
fn clients<T: Send>(
    cluster: &Cluster,
    work: impl Fn(usize, &dyn Fn(&str, &str) -> String) -> T + Sync,
) -> Vec<T> {
    let client = |number: usize| {
        let agent = &cluster.agents[number % 3];
        let http = ureq::Agent::config_builder().proxy(None).build().new_agent();
        work(number, &|path, body| {
            let response = http.put(agent.url(&format!("/v1/{path}"))).send(body);
            response.expect(path).body_mut().read_to_string().expect("a body")
        })
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            (0..CLIENTS as usize).map(|number| scope.spawn(move || client(number))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a client")).collect()
    })
}

fn main() {
    let mut cluster = Cluster::start_with(3, |_, agent| agent.default_timing = true);
    let before: Vec<_> = cluster.agents.iter().map(usage).collect();
    let ids = clients(&cluster, |_, put| {
        let create = |_| {
            let created: Value =
                serde_json::from_str(&put("session/create", r#"{"TTL":"15s"}"#)).expect("JSON");
            created["ID"].as_str().expect("an id").to_owned()
        };
        (0..SESSIONS / CLIENTS).map(create).collect::<Vec<_>>()
    });

    let started = Instant::now();
    let created = cluster.agents.iter().map(usage).collect::<Vec<_>>();
    clients(&cluster, |number, put| {
        for (id, sent) in ids[number].iter().cycle().zip(0..SESSIONS / CLIENTS * RENEWALS_PER_SESSION) {
            std::thread::sleep(
                (RENEWAL_INTERVAL / (SESSIONS / CLIENTS) * sent).saturating_sub(started.elapsed()),
            );
            put(&format!("session/renew/{id}"), "");
        }
    });
    let (elapsed, leader) = (started.elapsed(), cluster.leader());
    for (number, agent) in cluster.agents.iter().enumerate() {
        let (cpu, memory) = usage(agent);
        let role = if number == leader { "leader" } else { "follower" };
        let cores = cpu.saturating_sub(created[number].0).as_secs_f64() / elapsed.as_secs_f64();
        println!("{role}: {cores:.2} cores, {} KiB more memory", memory.saturating_sub(before[number].1));
    }
    clients(&cluster, |number, put| {
        for id in &ids[number] {
            assert_eq!(put(&format!("kv/locks/{id}?acquire={id}"), ""), "true");
        }
    });
    let growth =
        cluster.agents.iter().zip(&before).map(|(agent, before)| usage(agent).1.saturating_sub(before.1));
    println!("with one lock per session: {:?} KiB more memory", growth.collect::<Vec<_>>());

    // The next leader starts all timers at the same moment.
    cluster.agents[leader].kill();
    let agent = &cluster.agents[cluster.leader()];
    let (elected, before) = (Instant::now(), term(agent));
    std::thread::sleep(Duration::from_secs(25));
    wait_for("the expiry", || {
        agent
            .request("GET", "/v1/session/list", b"")?
            .ok()
            .and_then(|list| (list == "[]").then_some(()).ok_or_else(String::new))
    });
    assert_eq!(term(agent), before, "the expiry caused an election");
    println!("all expired {:.1?} after the failover, without an election", elected.elapsed());
}
