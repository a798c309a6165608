//! Runs the swarm on a fixed set of seeds, and checks that runs are deterministic and detect
//! planted defects.

mod explore;
mod regions;

use std::sync::LazyLock;

use simulation::mutant::Mutant;
use simulation::options::Options;
use simulation::swarm::{Totals, caused_by_defect, detect, detect_with, run, swarm, swarm_with};

/// The length of a run, in simulation events.
const EVENTS: u64 = 2500;

/// The results of the fixed seeds, run on two threads.
static FIXED: LazyLock<Totals> = LazyLock::new(|| swarm(1_000_000..1_000_400, EVENTS, 2, |_| {}));

/// The same with autopilot.
static FIXED_WITH_AUTOPILOT: LazyLock<Totals> = LazyLock::new(|| {
    swarm_with(1_000_000..1_000_200, 2, |seed| Options::with_autopilot(seed, 2 * EVENTS), |_| {})
});

/// Asserts that no seed failed. `replay` is the command that replays one, without the seed.
fn assert_no_failures(totals: &Totals, replay: &str) {
    let failures: Vec<String> = totals
        .failed
        .iter()
        .filter_map(|report| report.failure.as_ref().map(|failure| (report.seed, failure)))
        .map(|(seed, failure)| format!("{}: {}\n  {replay} --seed {seed}", failure.checker, failure.message))
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn fixed_seeds_violate_no_invariant() {
    assert_no_failures(&FIXED, &format!("cargo sim replay --events {EVENTS}"));
}

#[test]
fn fixed_seeds_violate_no_autopilot_invariant() {
    let replay = format!("cargo sim replay --autopilot --events {}", 2 * EVENTS);
    assert_no_failures(&FIXED_WITH_AUTOPILOT, &replay);
}

/// Asserts that all effects, disk contents and counters are equal in two runs of a seed, and differ for another seed.
fn assert_deterministic(seeds: std::ops::Range<u64>, options: impl Fn(u64) -> Options) {
    for seed in seeds {
        let run_hashed = |seed| run(Options { full_hash: true, ..options(seed) });
        let (first, second, other) = (run_hashed(seed), run_hashed(seed), run_hashed(seed + 100));
        assert_eq!((first.hash, first.events, first.time), (second.hash, second.events, second.time));
        assert_eq!(first.coverage, second.coverage);
        assert_ne!(first.hash, other.hash);
    }
}

#[test]
fn autopilot_runs_are_deterministic() {
    assert_deterministic(7..13, |seed| Options::with_autopilot(seed, EVENTS / 2));
}

#[test]
fn runs_are_deterministic() {
    assert_deterministic(7..17, |seed| Options {
        real_storage: seed % 4 > 0,
        ..Options::from_seed(seed, EVENTS)
    });
}

/// The named defects that this build has. Those in Raft and autopilot exist only in the copy of the repository that
/// `sim planted` builds.
fn available_defects<const N: usize>(names: [&str; N]) -> Vec<Mutant> {
    let by_name = |name| Mutant::from_name(name).unwrap_or_else(|| panic!("there is no defect {name}"));
    let present: Vec<Mutant> =
        names.map(by_name).into_iter().filter(|mutant| mutant.is_available()).collect();
    assert!(!present.is_empty(), "this build has none of {names:?}");
    present
}

#[test]
fn planted_defects_are_found() {
    // Only those that are found quickly; `cargo sim mutants` searches for all.
    for mutant in available_defects([
        "votes-twice",
        "commits-old-terms",
        "ack-forged",
        "false-rejection",
        "no-stabilization-time",
        "no-grace-period",
        "overrides-lost-on-failover",
    ]) {
        let found = detect(mutant, 0..40, 4000);
        assert!(found.is_some(), "{} is not found in 40 seeds", mutant.name());
    }
}

#[test]
fn unrelated_failure_is_not_attributed_to_defect() {
    // No election succeeds when every message takes longer than its timeout.
    let delay = std::time::Duration::from_secs(60);
    let mutant = Some(Mutant::AckForged);
    let broken = Options { events: 100, delay: (delay, delay), mutant, ..Options::fault_free(3, 0) };
    assert!(run(broken.clone()).failure.is_some());
    assert_eq!(caused_by_defect(broken), None);
}

/// Each defect violates a different kind of rule of the executable Raft specification. All other checkers are disabled.
#[test]
fn specification_alone_finds_planted_defects() {
    for mutant in available_defects([
        "election-quorum-off-by-one",
        "acks-before-durable",
        "conflict-kept",
        "commit-quorum-off-by-one",
        "configuration-at-commit",
        "vote-forgotten",
    ]) {
        let found = detect_with(mutant, 0..40, EVENTS, Some("specification"));
        assert!(found.is_some(), "{} is not found in 40 seeds", mutant.name());
    }
}
