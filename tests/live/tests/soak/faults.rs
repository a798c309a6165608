//! Injects kills and freezes (SIGSTOP), separated by quiet periods with only the client load.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use live_tests::http::get;
use live_tests::nemesis::{pick_victim, random_pause, sleep_past_lease};
use live_tests::{Cluster, wait_for};
use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;
use serde_json::Value;

use crate::growth::UsageSamples;
use crate::load::Load;

/// The interval between resource samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// A scheduling stall (a time in which the test machine does not run a thread) of this length can cause an election.
const STALL_THRESHOLD: Duration = Duration::from_millis(150);

/// A leader and term that all servers agree on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Leadership {
    term: u64,
    leader: String,
}

/// The injected faults and their observed effects.
#[derive(Debug, Default)]
pub(crate) struct FaultReport {
    pub(crate) kills: usize,
    pub(crate) freezes: usize,
    leaderships: BTreeSet<Leadership>,
    /// Leader changes that a scheduling stall may explain.
    pub(crate) changes_during_stalls: usize,
    pub(crate) usages: UsageSamples,
}

impl FaultReport {
    pub(crate) fn leaders(&self) -> usize {
        self.leaderships.len()
    }
}

/// Returns the `Stats` of one server.
fn stats(cluster: &Cluster, server: usize) -> Result<Value, String> {
    let response = get(&cluster.agents[server].url("/v1/agent/self"))?;
    let mut body: Value = serde_json::from_str(&response.ok()?).map_err(|error| error.to_string())?;
    Ok(body["Stats"].take())
}

fn number(stats: &Value, name: &str) -> Result<u64, String> {
    let text = stats["raft"][name].as_str();
    text.and_then(|text| text.parse().ok()).ok_or_else(|| format!("no {name} in {stats}"))
}

fn agreed_leader(cluster: &Cluster) -> Result<Leadership, String> {
    let mut views = BTreeSet::new();
    for (server, agent) in cluster.agents.iter().enumerate() {
        let stats = stats(cluster, server)?;
        let address = stats["consul"]["leader_addr"].as_str().unwrap_or_default();
        let is_leader = stats["raft"]["state"] == "Leader";
        if is_leader != (address == agent.raft) {
            return Err(format!("{}: {stats}", agent.name));
        }
        views.insert((number(&stats, "term")?, address.to_owned()));
    }
    let agent_at = |address: &str| cluster.agents.iter().find(|agent| agent.raft == address);
    match (views.len(), views.first()) {
        (1, Some((term, address))) => {
            let leader = agent_at(address).ok_or("no leader")?.name.clone();
            Ok(Leadership { term: *term, leader })
        }
        _ => Err(format!("{views:?}")),
    }
}

/// Waits until all servers agree on the leader twice in a row, so that no election is in progress.
fn wait_for_stable_leader(cluster: &Cluster) -> Leadership {
    wait_for("the servers to agree on the leader", || {
        let first = agreed_leader(cluster)?;
        sleep(SAMPLE_INTERVAL * 2);
        let second = agreed_leader(cluster)?;
        if first == second { Ok(first) } else { Err(format!("{first:?}, then {second:?}")) }
    })
}

/// Waits until this server has applied every entry that is now in any server's log.
pub(crate) fn catch_up(cluster: &Cluster, server: usize) {
    let last = wait_for("the end of the log", || {
        let indexes =
            (0..cluster.agents.len()).map(|other| number(&stats(cluster, other)?, "last_log_index"));
        indexes.collect::<Result<BTreeSet<u64>, String>>()?.pop_last().ok_or_else(|| "no server".to_owned())
    });
    wait_for("a server to apply its log", || {
        let applied = number(&stats(cluster, server)?, "applied_index")?;
        if applied >= last { Ok(()) } else { Err(format!("{applied} of {last}")) }
    });
}

/// Kills and freezes servers for `duration`, at least once each. All servers are running at the end.
pub(crate) fn inject(
    cluster: &mut Cluster,
    load: &Load,
    random: &mut Xoshiro256PlusPlus,
    duration: Duration,
) -> FaultReport {
    let deadline = Instant::now() + duration;
    let mut report = FaultReport::default();
    // This server is never killed, so its resource usage shows a trend.
    let never_killed = random.random_range(0..cluster.agents.len());
    let mut fault_number = random.random_range(0..2);
    quiet_period(cluster, load, random, &mut report);
    while Instant::now() < deadline || report.kills == 0 || report.freezes == 0 {
        let server = pick_victim(cluster, random);
        let others = [1, 2].map(|step| (server + step) % cluster.agents.len());
        let killed = if server == never_killed { others[random.random_range(0..2)] } else { server };
        match fault_number % 5 {
            0 | 2 => {
                kill(cluster, load, killed, &mut report);
                random_pause(random, 1200);
                cluster.restart(killed);
            }
            1 | 3 => {
                freeze(cluster, server, &mut report);
                sleep_past_lease(random);
                cluster.agents[server].signal("CONT");
            }
            _ => {
                // There is no quorum until one of the two returns.
                let frozen = if killed == server { others[0] } else { server };
                freeze(cluster, frozen, &mut report);
                kill(cluster, load, killed, &mut report);
                random_pause(random, 1200);
                cluster.agents[frozen].signal("CONT");
                cluster.restart(killed);
            }
        }
        fault_number += 1;
        quiet_period(cluster, load, random, &mut report);
    }
    report
}

fn kill(cluster: &mut Cluster, load: &Load, server: usize, report: &mut FaultReport) {
    println!(
        "{} kill -9 {}",
        humantime::format_rfc3339_millis(SystemTime::now()),
        cluster.agents[server].name
    );
    // The generation counts how often a server was killed.
    load.generations[server].fetch_add(1, Ordering::SeqCst);
    cluster.agents[server].kill();
    report.kills += 1;
}

fn freeze(cluster: &Cluster, server: usize, report: &mut FaultReport) {
    println!("{} stop {}", humantime::format_rfc3339_millis(SystemTime::now()), cluster.agents[server].name);
    cluster.agents[server].signal("STOP");
    report.freezes += 1;
}

/// Waits for the cluster to recover, then checks that load alone causes no leader change for a while.
fn quiet_period(cluster: &Cluster, load: &Load, random: &mut Xoshiro256PlusPlus, report: &mut FaultReport) {
    let before = wait_for_stable_leader(cluster);
    let since = SystemTime::now();
    load.take_max_stall();
    for _ in 0..random.random_range(5..30) {
        sleep(SAMPLE_INTERVAL);
        // Samples are grouped by generation, the number of times that the server was killed.
        report.usages.sample(cluster, |server| load.generation(server));
    }
    let after = wait_for_stable_leader(cluster);
    if before != after {
        let stall = load.take_max_stall();
        let change = format!(
            "{} led in term {}, and {} in term {}, with no fault between {} and {}",
            before.leader,
            before.term,
            after.leader,
            after.term,
            humantime::format_rfc3339_millis(since),
            humantime::format_rfc3339_millis(SystemTime::now()),
        );
        if stall < STALL_THRESHOLD {
            load.checker().report_violation(change);
        } else {
            println!("{change}; but the machine stalled for {stall:?}");
            report.changes_during_stalls += 1;
        }
    }
    report.leaderships.extend([before, after]);
}
