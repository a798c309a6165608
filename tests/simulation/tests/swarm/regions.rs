//! Checks the coverage of random runs. Some seed must enter each region, and `tests/simulation/catalogue.md` must
//! describe it. `UPDATE_DOCS=1` rewrites the descriptions.

use std::collections::BTreeMap;

use simulation::catalogue;
use simulation::coverage::regions::{AUTOPILOT, OUT_OF_REACH, REGIONS};
use simulation::options::Options;
use simulation::swarm::swarm_with;

use super::{EVENTS, FIXED, FIXED_WITH_AUTOPILOT};

#[test]
fn fixed_seeds_reach_rare_raft_events() {
    let totals = &*FIXED;
    for event in [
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
        "commands with unknown outcome",
        "damaged servers rejoined",
        "damaged servers that kept their log",
        "logs shortened",
        "transfers by quarantined leaders",
        "logs rewritten",
        "diverged states rebuilt",
        "blocked states replaced",
        "differences only reported",
        "entries evicted",
        "fetches overtaken",
        "unreadable entries evicted",
        "unreadable entries that stop a server",
        "checkpoints stored",
        "snapshots taken on demand",
        "restarts that replay from the disk",
        "restarts from a checkpoint",
    ] {
        assert!(totals.coverage.get(event).is_some_and(|count| *count > 0), "the seeds never reach: {event}");
    }
}

#[test]
fn fixed_seeds_reach_rare_autopilot_events() {
    let totals = &*FIXED_WITH_AUTOPILOT;
    let regions = AUTOPILOT.iter().map(|(_, _, counter)| *counter);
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
    for event in regions.chain(others) {
        assert!(totals.coverage.get(event).is_some_and(|count| *count > 0), "the seeds never reach: {event}");
    }
}

#[test]
fn every_reachable_region_is_entered() {
    let mut missing: Vec<&str> = REGIONS.iter().map(|(region, _)| *region).collect();
    missing.retain(|region| !FIXED.regions.contains_key(region));
    // Some are entered by one seed in a few hundred.
    for batch in 0..40 {
        if missing.is_empty() {
            return;
        }
        let first = 1_000_400 + batch * 100;
        let options = |seed| Options { real_storage: seed % 2 == 0, ..Options::from_seed(seed, 2 * EVENTS) };
        let more = swarm_with(first..first + 100, 2, options, |_| {});
        missing.retain(|region| !more.regions.contains_key(region));
    }
    assert!(missing.is_empty(), "no seed enters {missing:?}");
}

#[test]
fn every_item_is_a_region_or_out_of_reach() {
    let mut counts: BTreeMap<String, u32> = catalogue::ids().map(|id| (id, 0)).collect();
    let autopilot_ids = AUTOPILOT.iter().map(|(id, ..)| id);
    for id in REGIONS.iter().chain(OUT_OF_REACH).map(|(id, _)| id).chain(autopilot_ids) {
        *counts.get_mut(*id).unwrap_or_else(|| panic!("{id} is not in the catalogue")) += 1;
    }
    let wrong: Vec<_> = counts.iter().filter(|(_, count)| **count != 1).collect();
    assert!(wrong.is_empty(), "items not listed exactly once: {wrong:?}");
}

/// Returns the text of each catalogue item's "random runs" line, by item id.
fn entered() -> BTreeMap<String, String> {
    let entered = REGIONS.iter().map(|(region, description)| (*region, (*description).to_owned()));
    let others = OUT_OF_REACH.iter().map(|(region, reason)| (*region, format!("none: {reason}")));
    let with_autopilot =
        AUTOPILOT.iter().map(|(region, description, _)| (*region, format!("with autopilot: {description}")));
    entered.chain(others).chain(with_autopilot).map(|(region, text)| (region.to_owned(), text)).collect()
}

#[test]
fn catalogue_lists_entered_regions() {
    catalogue::check("- random runs:", &entered());
}
