//! Runs complete servers while an operator copies disks, rolls them back, runs drills, recovers whatever part of the
//! cluster has no quorum, and then keeps one side and lets the others rejoin. [`Invariant`] lists the checks.
//!
//! `FORK_SEEDS=3000 FORK_START=17` selects the seeds. A single seed prints its events.

mod checks;
mod ending;
mod faults;
mod host;
mod operator;
mod world;

use std::collections::BTreeMap;
use std::panic::catch_unwind;

use super::{env_number, on_paused_clock, run_seeds};
use checks::Invariant;
use world::World;

/// The situations that the default seeds must reach.
const SITUATIONS: [&str; 13] = [
    "rebuilt",
    "rolled back",
    "detached",
    "copy recovered",
    "recovered",
    "joined",
    "fenced",
    "undecided",
    "waiting",
    "conflict",
    "kept",
    "rejoined",
    "rejoin interrupted",
];

fn run(seed: u64) -> std::thread::Result<BTreeMap<&'static str, u32>> {
    catch_unwind(|| {
        on_paused_clock(async {
            let mut world = World::new(seed, env_number("FORK_SEEDS") == Some(1)).await;
            for _ in 0..40 {
                world.inject_fault().await;
            }
            world.heal_and_converge().await;
            world.reached
        })
    })
}

#[test]
fn copies_rollbacks_and_recoveries_cost_no_data() {
    let start = env_number("FORK_START").unwrap_or(0);
    let mut seeds = start..start + env_number("FORK_SEEDS").unwrap_or(24);
    let violation = |seed| run(seed).map_err(|panic| panic.downcast_ref::<Invariant>().copied());
    // `sim mutants --forks` has planted a defect that must violate this invariant.
    if let Ok(name) = std::env::var("FORK_VIOLATES") {
        let seed = seeds.find(|seed| matches!(violation(*seed), Err(Some(it)) if format!("{it:?}") == name));
        return println!("seed {} violates {name}", seed.expect("the defect should be found"));
    }
    let (mut reached, mut failed) = (BTreeMap::<_, u32>::new(), BTreeMap::new());
    for (seed, result) in run_seeds(seeds, violation) {
        match result {
            Ok(counts) => {
                counts.into_iter().for_each(|(name, count)| *reached.entry(name).or_default() += count);
            }
            Err(invariant) => _ = failed.insert(seed, invariant),
        }
    }
    println!("{reached:?}");
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
    assert!(env_number("FORK_SEEDS").is_some() || SITUATIONS.iter().all(|name| reached.contains_key(name)));
}
