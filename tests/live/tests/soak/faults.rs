//! Kills and freezes, and between them times in which there is nothing but the load.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use live_tests::http::get;
use live_tests::nemesis::{outlast_the_lease, pause_for, victim};
use live_tests::{Cluster, wait};
use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;
use serde_json::Value;

use crate::growth::Usages;
use crate::load::Load;

/// Between two looks at the processes.
const LOOK: Duration = Duration::from_millis(100);
/// A machine that gives a thread no time for so long can cost a leader its office.
const STANDSTILL: Duration = Duration::from_millis(150);

/// Who leads, on whom all servers agree.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Leadership {
    term: u64,
    leader: String,
}

/// What was done to the cluster, and what came of it.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    pub(crate) kills: usize,
    pub(crate) freezes: usize,
    leaderships: BTreeSet<Leadership>,
    /// Changes of the leader that may be due to a machine that stood still.
    pub(crate) excused: usize,
    pub(crate) usages: Usages,
}

impl Seen {
    pub(crate) fn leaders(&self) -> usize {
        self.leaderships.len()
    }
}

/// Figures of Raft as one server tells them.
fn figures(cluster: &Cluster, server: usize) -> Result<Value, String> {
    let answer = get(&cluster.agents[server].url("/v1/agent/self"))?;
    let mut body: Value = serde_json::from_str(&answer.ok()?).map_err(|error| error.to_string())?;
    Ok(body["Stats"].take())
}

fn number(figures: &Value, name: &str) -> Result<u64, String> {
    let text = figures["raft"][name].as_str();
    text.and_then(|text| text.parse().ok()).ok_or_else(|| format!("no {name} in {figures}"))
}

fn agreed(cluster: &Cluster) -> Result<Leadership, String> {
    let mut said = BTreeSet::new();
    for (server, agent) in cluster.agents.iter().enumerate() {
        let figures = figures(cluster, server)?;
        let address = figures["consul"]["leader_addr"].as_str().unwrap_or_default();
        let leads = figures["raft"]["state"] == "Leader";
        if leads != (address == agent.raft) {
            return Err(format!("{}: {figures}", agent.name));
        }
        said.insert((number(&figures, "term")?, address.to_owned()));
    }
    let named = |address: &str| cluster.agents.iter().find(|agent| agent.raft == address);
    match (said.len(), said.first()) {
        (1, Some((term, address))) => {
            let leader = named(address).ok_or("nobody leads")?.name.clone();
            Ok(Leadership { term: *term, leader })
        }
        _ => Err(format!("{said:?}")),
    }
}

/// Waits until all servers agree on who leads, and still do a moment later: no vote is on its way any more.
fn calm(cluster: &Cluster) -> Leadership {
    wait("servers that agree on who leads", || {
        let first = agreed(cluster)?;
        sleep(LOOK * 2);
        let second = agreed(cluster)?;
        if first == second { Ok(first) } else { Err(format!("{first:?}, then {second:?}")) }
    })
}

/// Waits until this server has applied all that any server has in its log now.
pub(crate) fn catch_up(cluster: &Cluster, server: usize) {
    let last = wait("the end of the log", || {
        let ends = (0..cluster.agents.len()).map(|other| number(&figures(cluster, other)?, "last_log_index"));
        ends.collect::<Result<BTreeSet<u64>, String>>()?.pop_last().ok_or_else(|| "no server".to_owned())
    });
    wait("a server to apply its log", || {
        let applied = number(&figures(cluster, server)?, "applied_index")?;
        if applied >= last { Ok(()) } else { Err(format!("{applied} of {last}")) }
    });
}

/// Kills and freezes servers for so long, and at least one of each; all of them run at the end.
pub(crate) fn strike(
    cluster: &mut Cluster,
    load: &Load,
    random: &mut Xoshiro256PlusPlus,
    lasts: Duration,
) -> Seen {
    let ends = Instant::now() + lasts;
    let mut seen = Seen::default();
    // It lives as long as the test, so that what it takes shows a trend.
    let spared = random.random_range(0..cluster.agents.len());
    let mut kind = random.random_range(0..2);
    leave_alone(cluster, load, random, &mut seen);
    while Instant::now() < ends || seen.kills == 0 || seen.freezes == 0 {
        let which = victim(cluster, random);
        let others = [1, 2].map(|step| (which + step) % cluster.agents.len());
        let killed = if which == spared { others[random.random_range(0..2)] } else { which };
        match kind % 5 {
            0 | 2 => {
                kill(cluster, load, killed, &mut seen);
                pause_for(random, 1200);
                cluster.restart(killed);
            }
            1 | 3 => {
                freeze(cluster, which, &mut seen);
                outlast_the_lease(random);
                cluster.agents[which].signal("CONT");
            }
            _ => {
                // Nobody can decide anything until one of both is back.
                let frozen = if killed == which { others[0] } else { which };
                freeze(cluster, frozen, &mut seen);
                kill(cluster, load, killed, &mut seen);
                pause_for(random, 1200);
                cluster.agents[frozen].signal("CONT");
                cluster.restart(killed);
            }
        }
        kind += 1;
        leave_alone(cluster, load, random, &mut seen);
    }
    seen
}

fn kill(cluster: &mut Cluster, load: &Load, which: usize, seen: &mut Seen) {
    println!(
        "{} kill -9 {}",
        humantime::format_rfc3339_millis(SystemTime::now()),
        cluster.agents[which].name
    );
    load.lives[which].fetch_add(1, Ordering::SeqCst);
    cluster.agents[which].kill();
    seen.kills += 1;
}

fn freeze(cluster: &Cluster, which: usize, seen: &mut Seen) {
    println!("{} stop {}", humantime::format_rfc3339_millis(SystemTime::now()), cluster.agents[which].name);
    cluster.agents[which].signal("STOP");
    seen.freezes += 1;
}

/// Does nothing to the cluster for a while once it has recovered: load alone is no reason for another leader.
fn leave_alone(cluster: &Cluster, load: &Load, random: &mut Xoshiro256PlusPlus, seen: &mut Seen) {
    let before = calm(cluster);
    let since = SystemTime::now();
    load.standstill();
    for _ in 0..random.random_range(5..30) {
        sleep(LOOK);
        seen.usages.look(cluster, |server| load.life(server));
    }
    let after = calm(cluster);
    if before != after {
        let standstill = load.standstill();
        let change = format!(
            "{} led in term {}, and {} in term {}, though nothing but load happened from {} to {}",
            before.leader,
            before.term,
            after.leader,
            after.term,
            humantime::format_rfc3339_millis(since),
            humantime::format_rfc3339_millis(SystemTime::now()),
        );
        if standstill < STANDSTILL {
            load.judge().complain(change);
        } else {
            println!("{change}; but the machine stood still for {standstill:?}");
            seen.excused += 1;
        }
    }
    seen.leaderships.extend([before, after]);
}
