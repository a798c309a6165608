//! What a cluster costs as it grows: prints a table row for each number of servers.
//!
//! `cargo run --release -p live-tests --example growth -- 5 25 50 100`. The first five vote, the others are read replicas; with
//! `--all-vote` before the numbers everybody votes.

#![allow(clippy::disallowed_methods, reason = "it measures real processes by a real clock")]

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use live_tests::http::get;
use live_tests::{Agent, Cluster};
use serde_json::Value;

/// Servers that vote, unless all do.
const VOTERS: usize = 5;
const CLIENTS: usize = 16;
const VALUE: [u8; 100] = [b'x'; 100];
/// How long the cluster is watched at rest, and how long it is written to.
const WATCHED: Duration = Duration::from_secs(10);
/// How long a large cluster on a small machine may take to come to rest.
const PATIENCE: Duration = Duration::from_secs(600);

fn main() {
    let (flags, numbers): (Vec<String>, Vec<String>) =
        std::env::args().skip(1).partition(|argument| argument.starts_with("--"));
    let all_vote = flags == ["--all-vote"];
    let counts: Option<Vec<usize>> = numbers.iter().map(|number| number.parse().ok()).collect();
    let usable = |counts: &Vec<usize>| !counts.is_empty() && counts.iter().all(|count| *count >= VOTERS);
    let Some(counts) = counts.filter(usable).filter(|_| all_vote || flags.is_empty()) else {
        eprintln!("usage: growth [--all-vote] SERVERS... (each at least {VOTERS})");
        std::process::exit(2);
    };
    println!(
        "| servers | voters | everybody sees everybody after | CPU at rest, all together | traffic at rest, all together | memory of each | writes a second |"
    );
    println!("|---|---|---|---|---|---|---|");
    for count in counts {
        println!("{}", row(count, if all_vote { count } else { VOTERS }));
    }
}

fn row(count: usize, voters: usize) -> String {
    let place = |_: usize, agent: &mut Agent| {
        agent.hurries = false;
        agent.flags.extend(["--promoter", "read-replicas"].map(str::to_owned));
    };
    let mut cluster = Cluster::start_placed(VOTERS, place);
    let first = cluster.agents[0].gossip.clone();
    for number in VOTERS + 1..=count {
        let mut agent = Agent::new(cluster.folder(), &format!("n{number}"));
        place(number, &mut agent);
        let replica = if number > voters { "true" } else { "false" };
        agent.start(&["--join", &first, "--read-replica", replica]);
        cluster.agents.push(agent);
    }
    let seen = until_all_see_all(&cluster);
    until("every member to be healthy", || {
        let health = get(&cluster.agents[0].url("/v1/operator/autopilot/health"))?;
        let servers = health.json()["Servers"].as_array().cloned().unwrap_or_default();
        let voting = servers.iter().filter(|server| server["Voter"] == true).count();
        if health.status == 200 && servers.len() == count && voting == voters {
            return Ok(());
        }
        Err(format!("{}: {} of {count} are members, {voting} of {voters} vote", health.status, servers.len()))
    });

    let (cpu, traffic) = (cpu(&cluster), traffic());
    thread::sleep(WATCHED);
    let seconds = WATCHED.as_secs_f64();
    let cpu = (self::cpu(&cluster) - cpu) / seconds * 100.0;
    let traffic = (self::traffic() - traffic) / seconds / 1000.0;
    let memory = cluster.agents.iter().map(memory).sum::<f64>() / 1e6 / count as f64;
    let writes = writes(&cluster) as f64 / seconds;
    format!(
        "| {count} | {voters} | {:.1} s | {cpu:.0} % of a core | {traffic:.0} kB/s | {memory:.0} MB | {writes:.0} |",
        seen.as_secs_f64()
    )
}

/// How long after the last one was ready.
fn until_all_see_all(cluster: &Cluster) -> Duration {
    let start = Instant::now();
    for agent in &cluster.agents {
        until("everybody to be seen", || {
            let members = get(&agent.url("/v1/agent/members"))?.json();
            let alive = |members: &Vec<Value>| members.iter().filter(|member| member["Status"] == 1).count();
            let alive = members.as_array().map_or(0, alive);
            if alive == cluster.agents.len() { Ok(()) } else { Err(format!("{} sees {alive}", agent.name)) }
        });
    }
    start.elapsed()
}

fn until(what: &str, mut ask: impl FnMut() -> Result<(), String>) {
    let deadline = Instant::now() + PATIENCE;
    while let Err(reason) = ask() {
        assert!(Instant::now() < deadline, "waited in vain for {what}: {reason}");
        thread::sleep(Duration::from_millis(50));
    }
}

/// Seconds that all servers together have computed. The system counts in hundredths.
fn cpu(cluster: &Cluster) -> f64 {
    let of_one = |agent: &Agent| {
        let stat = proc(agent, "stat");
        // The name before may hold blanks.
        let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>() / 100.0
    };
    cluster.agents.iter().map(of_one).sum()
}

/// Bytes of memory that a server holds.
fn memory(agent: &Agent) -> f64 {
    let status = proc(agent, "status");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap_or_default();
    line.trim().trim_end_matches(" kB").parse::<f64>().unwrap_or_default() * 1024.0
}

fn proc(agent: &Agent, file: &str) -> String {
    let process = agent.process().expect("it runs");
    fs::read_to_string(format!("/proc/{process}/{file}")).expect("Linux tells of processes")
}

/// Bytes that went over loopback, whoever sent them.
fn traffic() -> f64 {
    let interfaces = fs::read_to_string("/proc/self/net/dev").expect("Linux tells of interfaces");
    let loopback = interfaces.lines().find_map(|line| line.trim().strip_prefix("lo:")).expect("loopback");
    loopback.split_whitespace().next().and_then(|bytes| bytes.parse().ok()).expect("a number")
}

/// How many writes were acknowledged while all clients wrote to the leader, each on a connection of its own.
fn writes(cluster: &Cluster) -> usize {
    let leader = &cluster.agents[cluster.leader()];
    let end = Instant::now() + WATCHED;
    let client = |number: usize| {
        let http = ureq::Agent::new_with_defaults();
        let mut written = 0;
        while Instant::now() < end {
            let url = leader.url(&format!("/v1/kv/growth/{number}/{}", written % 1000));
            let answer =
                http.put(&url).send(&VALUE[..]).and_then(|mut answer| answer.body_mut().read_to_string());
            written += usize::from(answer.is_ok_and(|answer| answer.trim() == "true"));
        }
        written
    };
    thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|number| scope.spawn(move || client(number))).collect();
        clients.into_iter().map(|client| client.join().expect("no client panics")).sum()
    })
}
