//! Random choices for the nemesis (Jepsen's term for the fault injector): which server to disrupt, and for how long.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;

use crate::{Agent, Cluster};

/// Returns and prints `LIVE_SEED`, or a random seed. It determines a run's choices, but not its timing.
#[must_use]
pub fn seed() -> u64 {
    let configured = std::env::var("LIVE_SEED").ok().and_then(|text| text.parse().ok());
    let seed = configured.unwrap_or_else(|| u64::from(rand::random::<u32>()));
    println!("LIVE_SEED={seed}");
    seed
}

/// Keeps frozen and partitioned servers in the configuration, because later faults assume the original members.
pub fn disable_dead_server_cleanup(agent: &mut Agent) {
    agent.flags.extend(["--autopilot-cleanup-dead-servers".to_owned(), "false".to_owned()]);
}

/// Picks the probable leader half of the time, and otherwise a random server.
pub fn pick_victim(cluster: &Cluster, random: &mut Xoshiro256PlusPlus) -> usize {
    let any = random.random_range(0..cluster.agents.len());
    if random.random_range(0..2) == 0 {
        return any;
    }
    let leader = cluster.members(any).unwrap_or_default().into_iter().find(|member| member.leader);
    leader.and_then(|leader| cluster.agents.iter().position(|agent| agent.name == leader.id)).unwrap_or(any)
}

/// Sleeps for between 100 and `max_ms` milliseconds.
pub fn random_pause(random: &mut Xoshiro256PlusPlus, max_ms: u64) {
    std::thread::sleep(Duration::from_millis(random.random_range(100..max_ms)));
}

/// Sleeps for longer than any lease, so that a frozen leader has been deposed by the time it resumes.
pub fn sleep_past_lease(random: &mut Xoshiro256PlusPlus) {
    std::thread::sleep(Duration::from_millis(random.random_range(450..2500)));
}
