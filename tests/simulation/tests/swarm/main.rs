//! A fixed set of seeds on every `cargo test`, and what makes a seed worth something: determinism, and found defects.

mod regions;

use std::sync::LazyLock;

use simulation::mutant::Mutant;
use simulation::options::Options;
use simulation::swarm::{Totals, caused_by_defect, detect, detect_with, run, seed_count, swarm, swarm_with};

const EVENTS: u64 = 2500;

/// What the fixed seeds came to.
static FIXED: LazyLock<Totals> =
    LazyLock::new(|| swarm(1_000_000..1_000_000 + seed_count(400), EVENTS, 2, |_| {}));

/// The same with autopilot.
static FIXED_WITH_AUTOPILOT: LazyLock<Totals> = LazyLock::new(|| {
    swarm_with(
        1_000_000..1_000_000 + seed_count(200),
        2,
        |seed| Options::with_autopilot(seed, 2 * EVENTS),
        |_| {},
    )
});

#[test]
fn no_invariant_breaks_under_the_fixed_seeds() {
    let totals = &*FIXED;
    let failures: Vec<String> = totals
        .failed
        .iter()
        .filter_map(|report| report.failure.as_ref().map(|failure| (report.seed, failure)))
        .map(|(seed, failure)| {
            format!(
                "{}: {}\n  cargo run --release -p simulation -- replay --seed {seed} --events {EVENTS}",
                failure.checker, failure.message
            )
        })
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn no_rule_of_autopilot_breaks_under_the_fixed_seeds() {
    let totals = &*FIXED_WITH_AUTOPILOT;
    let failures: Vec<String> = totals
        .failed
        .iter()
        .filter_map(|report| report.failure.as_ref().map(|failure| (report.seed, failure)))
        .map(|(seed, failure)| {
            let replay = "cargo run --release -p simulation -- replay --autopilot";
            format!(
                "{}: {}\n  {replay} --seed {seed} --events {}",
                failure.checker,
                failure.message,
                2 * EVENTS
            )
        })
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Every effect of every core, every byte on every disk and every count are the same in two runs, and not in a third one.
fn is_decided_by_its_seed(seeds: std::ops::Range<u64>, shape: impl Fn(u64) -> Options) {
    for seed in seeds {
        let exactly = |seed| run(Options { full_hash: true, ..shape(seed) });
        let (first, second, other) = (exactly(seed), exactly(seed), exactly(seed + 100));
        assert_eq!((first.hash, first.events, first.time), (second.hash, second.events, second.time));
        assert_eq!(first.coverage, second.coverage);
        assert_ne!(first.hash, other.hash);
    }
}

#[test]
fn a_seed_decides_everything_about_autopilot() {
    is_decided_by_its_seed(7..7 + seed_count(6), |seed| Options::with_autopilot(seed, EVENTS / 2));
}

#[test]
fn a_seed_decides_everything() {
    is_decided_by_its_seed(7..7 + seed_count(10), |seed| Options {
        files: seed % 4 > 0,
        ..Options::from_seed(seed, EVENTS)
    });
}

/// Those of these defects that this build has: only the copy of the tree that `sim planted` makes has those of the cores.
fn here<const N: usize>(names: [&str; N]) -> Vec<Mutant> {
    let named = |name| Mutant::from_name(name).unwrap_or_else(|| panic!("there is no defect {name}"));
    let present: Vec<Mutant> = names.map(named).into_iter().filter(|mutant| mutant.is_available()).collect();
    assert!(!present.is_empty(), "this build has none of {names:?}");
    present
}

#[test]
fn planted_defects_are_found() {
    // The quick ones; `cargo run --release -p simulation -- mutants` looks for all.
    for mutant in here([
        "votes-twice",
        "commits-old-terms",
        "ack-forged",
        "refusal-lies",
        "no-probation",
        "no-grace",
        "orders-lost",
    ]) {
        let found = detect(mutant, 0..40, 4000);
        assert!(found.is_some(), "{} is not found in 40 seeds", mutant.name());
    }
}

#[test]
fn a_seed_that_fails_anyway_finds_no_defect() {
    // No election succeeds when every message takes longer than its timeout.
    let delay = std::time::Duration::from_secs(60);
    let mutant = Some(Mutant::AckForged);
    let broken = Options { events: 100, delay: (delay, delay), mutant, ..Options::fault_free(3, 0) };
    assert!(run(broken.clone()).failure.is_some());
    assert_eq!(caused_by_defect(broken), None);
}

/// Each of these breaks a rule of another kind; all other checkers are off.
#[test]
fn the_specification_alone_finds_planted_defects() {
    for mutant in here([
        "elected-one-short",
        "acks-before-durable",
        "conflict-kept",
        "commits-one-short",
        "configuration-at-commit",
        "vote-forgotten",
    ]) {
        let found = detect_with(mutant, 0..40, EVENTS, Some("specification"));
        assert!(found.is_some(), "{} is not found in 40 seeds", mutant.name());
    }
}
