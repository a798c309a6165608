//! Checks that random runs enter the regions of the fault catalogue, and that `tests/simulation/catalogue.md` describes those regions.
//! `UPDATE_DOCS=1` rewrites the descriptions.

use std::collections::BTreeMap;

use simulation::catalogue;
use simulation::coverage::regions::{AUTOPILOT, OUT_OF_REACH, REGIONS};
use simulation::options::Options;
use simulation::swarm::{is_thorough, swarm_with};

use super::{EVENTS, FIXED, FIXED_WITH_AUTOPILOT};

fn require_all_seeds() {
    assert!(is_thorough(), "set THOROUGH=1: a sample of the seeds does not reach the rare events");
}

#[test]
#[ignore = "slow, and needs THOROUGH=1"]
fn the_fixed_seeds_reach_the_rare_events_of_raft() {
    require_all_seeds();
    let totals = &*FIXED;
    for rare in [
        "crashes",
        "torn writes",
        "truncations",
        "compactions",
        "snapshots installed",
        "partitions",
        "one-way cuts",
        "membership changes committed",
        "transfers done",
        "reads confirmed",
        "reads confirmed for followers",
        "refused: leadership lost",
        "commands with unknown fate",
        "damaged servers rejoined",
        "logs rewritten",
        "diverged states rebuilt",
        "differences only reported",
        "entries evicted",
        "checkpoints stored",
        "snapshots taken on demand",
        "restarts that replay from the disk",
        "restarts from a checkpoint",
    ] {
        assert!(totals.coverage.get(rare).is_some_and(|count| *count > 0), "the seeds never reach: {rare}");
    }
}

#[test]
#[ignore = "slow, and needs THOROUGH=1"]
fn the_fixed_seeds_reach_the_rare_events_of_autopilot() {
    require_all_seeds();
    let totals = &*FIXED_WITH_AUTOPILOT;
    let regions = AUTOPILOT.iter().map(|(_, _, counted)| *counted);
    let others = [
        "autopilot: promotions",
        "autopilot: demotions",
        "autopilot: removals of failed servers",
        "ledgers: imported",
        "operators: cordons",
        "operators: drains",
        "operators: maintenance windows",
        "operators: pauses",
        "operators: stops denied",
        "operators: stops approved in a steady cluster",
        "autopilot refuses: cordoned",
        "autopilot refuses: drained",
        "autopilot refuses: no-successor",
        "autopilot refuses: floor",
        "autopilot refuses: not-corroborated",
        "witnesses: lies",
    ];
    for rare in regions.chain(others) {
        assert!(totals.coverage.get(rare).is_some_and(|count| *count > 0), "the seeds never reach: {rare}");
    }
}

#[test]
#[ignore = "slow, and needs THOROUGH=1"]
fn every_region_within_reach_is_entered() {
    require_all_seeds();
    let mut missing: Vec<&str> = REGIONS.iter().map(|(region, _)| *region).collect();
    missing.retain(|region| !FIXED.regions.contains_key(region));
    // Some are entered by one seed in a few hundred.
    for portion in 0..40 {
        if missing.is_empty() {
            return;
        }
        let first = 1_000_400 + portion * 100;
        let shape = |seed| Options { files: seed % 2 == 0, ..Options::from_seed(seed, 2 * EVENTS) };
        let more = swarm_with(first..first + 100, 2, shape, |_| {});
        missing.retain(|region| !more.regions.contains_key(region));
    }
    assert!(missing.is_empty(), "no seed enters {missing:?}");
}

#[test]
fn every_item_of_the_catalogue_is_a_region_or_out_of_reach() {
    let mut times: BTreeMap<String, u32> = catalogue::ids().map(|id| (id, 0)).collect();
    let of_autopilot = AUTOPILOT.iter().map(|(id, ..)| id);
    for id in REGIONS.iter().chain(OUT_OF_REACH).map(|(id, _)| id).chain(of_autopilot) {
        *times.get_mut(*id).unwrap_or_else(|| panic!("{id} is not in the catalogue")) += 1;
    }
    let wrong: Vec<_> = times.iter().filter(|(_, times)| **times != 1).collect();
    assert!(wrong.is_empty(), "not exactly once: {wrong:?}");
}

/// What random runs enter of each item.
fn entered() -> BTreeMap<String, String> {
    let entered = REGIONS.iter().map(|(region, what)| (*region, (*what).to_owned()));
    let others = OUT_OF_REACH.iter().map(|(region, why)| (*region, format!("none: {why}")));
    let flown = AUTOPILOT.iter().map(|(region, what, _)| (*region, format!("with autopilot: {what}")));
    entered.chain(others).chain(flown).map(|(region, says)| (region.to_owned(), says)).collect()
}

#[test]
fn the_catalogue_says_which_regions_are_entered() {
    catalogue::check("- random runs:", &entered());
}
