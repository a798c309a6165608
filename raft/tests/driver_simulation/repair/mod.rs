//! Runs the repair core on complete servers, while states diverge, files are damaged, and an operator recovers whatever
//! part of the cluster has no quorum. `REPAIR_SEEDS=3000 REPAIR_START=17` selects the seeds.
//!
//! Each run checks that:
//! * no acknowledged write is lost, unless its cluster was replaced in a recovery;
//! * no sound server is quarantined;
//! * of the clusters that have met, only one commits;
//! * in the end a cluster commits, and its replicas agree.

mod faults;
mod host;
mod world;

use std::collections::BTreeMap;
use std::time::Duration;

use super::checker::lock;
use super::server::DAMAGE;
use super::{env_number, on_paused_clock, run_seeds};
use host::Crash;
use world::World;

/// The situations that the default seeds must reach.
const SITUATIONS: [&str; 6] = ["rebuilt", "log kept", "log replaced", "recovered", "joined", "superseded"];

async fn run(seed: u64) -> BTreeMap<&'static str, u32> {
    let mut world = World::new(seed).await;
    for _ in 0..50 {
        world.inject_fault().await;
    }
    world.heal_and_converge().await;
    world.reached
}

#[test]
fn repair_and_recovery_make_nothing_worse() {
    let start = env_number("REPAIR_START").unwrap_or(0);
    let seeds = start..start + env_number("REPAIR_SEEDS").unwrap_or(24);
    let mut reached = BTreeMap::<_, u32>::new();
    let mut failed = Vec::new();
    for (seed, counts) in run_seeds(seeds, |seed| std::panic::catch_unwind(|| on_paused_clock(run(seed)))) {
        failed.extend(counts.is_err().then_some(seed));
        counts.into_iter().flatten().for_each(|(name, count)| *reached.entry(name).or_default() += count);
    }
    println!("{reached:?}");
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
    assert!(env_number("REPAIR_SEEDS").is_some() || SITUATIONS.iter().all(|name| reached.contains_key(name)));
}

/// The other running voter needs a snapshot, so nothing commits until the quarantined one has copied the non-voter.
#[tokio::test(start_paused = true)]
async fn quarantined_leader_is_rebuilt_without_a_quorum() {
    let mut world = World::new(701_014).await;
    assert_eq!(world.hosts.len(), 4);
    let leader = world.leaders()[0];
    let [diverged, lagging] = [1, 2].map(|offset| (leader + offset) % 3);
    let [old_leader, new_leader] = [leader, diverged].map(|host| world.raft(host).unwrap());
    lock(&world.hosts[diverged].server.as_ref().unwrap().values.list).push(DAMAGE);
    while world.hosts[diverged].server.as_ref().unwrap().repair.quarantine().is_none() {
        world.verify(leader, None).await;
    }
    new_leader.set_quarantined(true).await;
    world.crash(lagging, Crash::Kill).await;
    let commit = async || {
        old_leader.barrier().await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    commit().await;
    new_leader.snapshot().await.unwrap();
    new_leader.compact_log().await;
    commit().await;
    world.crash(leader, Crash::Kill).await;
    world.start(lagging).await;
    for _ in 0..100 {
        world.step().await;
    }
    assert!(!world.acknowledged.is_empty(), "no write commits");
    for server in world.hosts.iter().filter_map(|host| host.server.as_ref()) {
        assert!(!lock(&server.values.list).contains(&DAMAGE));
    }
}
