//! Measures how a cluster's cost grows with its size, and prints a table row for each size.
//!
//! `cargo run --release -p live-tests --example growth -- 5 25 50 100`. The first five servers vote and the others are
//! read replicas. With `--all-vote` before the numbers, all servers vote.

#![allow(clippy::disallowed_methods, reason = "measures real processes in real time")]

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use live_tests::http::get;
use live_tests::{Agent, Cluster, wait_for_within};
use serde_json::Value;

/// The number of voters without `--all-vote`.
const VOTERS: usize = 5;
const CLIENTS: usize = 16;
const VALUE: [u8; 100] = [b'x'; 100];
/// The duration of the idle measurement, and of the write measurement.
const MEASUREMENT: Duration = Duration::from_secs(10);
/// How long a large cluster may take to converge on a small machine.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(600);

fn main() {
    let (flags, numbers): (Vec<String>, Vec<String>) =
        std::env::args().skip(1).partition(|argument| argument.starts_with("--"));
    let all_vote = flags == ["--all-vote"];
    let counts: Option<Vec<usize>> = numbers.iter().map(|number| number.parse().ok()).collect();
    let is_valid = |counts: &Vec<usize>| !counts.is_empty() && counts.iter().all(|count| *count >= VOTERS);
    let Some(counts) = counts.filter(is_valid).filter(|_| all_vote || flags.is_empty()) else {
        eprintln!("usage: growth [--all-vote] SERVERS... (each at least {VOTERS})");
        std::process::exit(2);
    };
    println!(
        "| servers | voters | gossip convergence | idle CPU, total | idle traffic, total | memory per server | writes per second |"
    );
    println!("|---|---|---|---|---|---|---|");
    for count in counts {
        println!("{}", row(count, if all_vote { count } else { VOTERS }));
    }
}

fn row(count: usize, voters: usize) -> String {
    let configure = |_: usize, agent: &mut Agent| {
        agent.default_timing = true;
        agent.flags.extend(["--promoter", "read-replicas"].map(str::to_owned));
    };
    let mut cluster = Cluster::start_with(VOTERS, configure);
    let first = cluster.agents[0].gossip.clone();
    for number in VOTERS + 1..=count {
        let mut agent = Agent::new(cluster.dir(), &format!("n{number}"));
        configure(number, &mut agent);
        let replica = if number > voters { "true" } else { "false" };
        agent.start(&["--join", &first, "--read-replica", replica]);
        cluster.agents.push(agent);
    }
    let convergence = wait_for_convergence(&cluster);
    wait_for_within(CONVERGENCE_TIMEOUT, "every member to be healthy", || {
        let health = get(&cluster.agents[0].url("/v1/operator/autopilot/health"))?;
        let servers = health.json()["Servers"].as_array().cloned().unwrap_or_default();
        let voting = servers.iter().filter(|server| server["Voter"] == true).count();
        if health.status == 200 && servers.len() == count && voting == voters {
            return Ok(());
        }
        Err(format!("{}: {} of {count} are members, {voting} of {voters} vote", health.status, servers.len()))
    });

    let (cpu, traffic) = (cpu(&cluster), traffic());
    thread::sleep(MEASUREMENT);
    let seconds = MEASUREMENT.as_secs_f64();
    let cpu = (self::cpu(&cluster) - cpu) / seconds * 100.0;
    let traffic = (self::traffic() - traffic) / seconds / 1000.0;
    let memory = cluster.agents.iter().map(memory).sum::<f64>() / 1e6 / count as f64;
    let writes = writes(&cluster) as f64 / seconds;
    format!(
        "| {count} | {voters} | {:.1} s | {cpu:.0} % of a core | {traffic:.0} kB/s | {memory:.0} MB | {writes:.0} |",
        convergence.as_secs_f64()
    )
}

/// Returns how long it took, from now, until every server saw all servers as alive.
fn wait_for_convergence(cluster: &Cluster) -> Duration {
    let start = Instant::now();
    for agent in &cluster.agents {
        wait_for_within(CONVERGENCE_TIMEOUT, "gossip to converge", || {
            let members = get(&agent.url("/v1/agent/members"))?.json();
            let alive = |members: &Vec<Value>| members.iter().filter(|member| member["Status"] == 1).count();
            let alive = members.as_array().map_or(0, alive);
            if alive == cluster.agents.len() { Ok(()) } else { Err(format!("{} sees {alive}", agent.name)) }
        });
    }
    start.elapsed()
}

/// Returns the CPU seconds of all servers together. Linux counts them in hundredths.
fn cpu(cluster: &Cluster) -> f64 {
    let cpu_seconds = |agent: &Agent| {
        let stat = proc(agent, "stat");
        // The process name before these fields may contain spaces.
        let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>() / 100.0
    };
    cluster.agents.iter().map(cpu_seconds).sum()
}

/// Returns a server's resident memory in bytes.
fn memory(agent: &Agent) -> f64 {
    let status = proc(agent, "status");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap_or_default();
    line.trim().trim_end_matches(" kB").parse::<f64>().unwrap_or_default() * 1024.0
}

fn proc(agent: &Agent, file: &str) -> String {
    let process = agent.pid().expect("a running server");
    fs::read_to_string(format!("/proc/{process}/{file}")).expect("a Linux /proc")
}

/// Returns the bytes sent over loopback by all processes.
fn traffic() -> f64 {
    let interfaces = fs::read_to_string("/proc/self/net/dev").expect("a Linux /proc");
    let loopback = interfaces.lines().find_map(|line| line.trim().strip_prefix("lo:")).expect("loopback");
    loopback.split_whitespace().next().and_then(|bytes| bytes.parse().ok()).expect("a number")
}

/// Writes to the leader from all clients, each on its own connection, and returns the number of acknowledged writes.
fn writes(cluster: &Cluster) -> usize {
    let leader = &cluster.agents[cluster.leader()];
    let end = Instant::now() + MEASUREMENT;
    let client = |number: usize| {
        let http = ureq::Agent::new_with_defaults();
        let mut written = 0;
        while Instant::now() < end {
            let url = leader.url(&format!("/v1/kv/growth/{number}/{}", written % 1000));
            let response =
                http.put(&url).send(&VALUE[..]).and_then(|mut response| response.body_mut().read_to_string());
            written += usize::from(response.is_ok_and(|response| response.trim() == "true"));
        }
        written
    };
    thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|number| scope.spawn(move || client(number))).collect();
        clients.into_iter().map(|client| client.join().expect("a client panicked")).sum()
    })
}
