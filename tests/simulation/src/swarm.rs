//! Runs many seeds in parallel (a *swarm*), and searches for seeds that detect a planted defect.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::mutant::Mutant;
use crate::options::Options;
use crate::world::{Failure, Report, World};

/// Runs one seed. A panic is reported as a failure.
#[must_use]
pub fn run(options: Options) -> Report {
    let seed = options.seed;
    let attempt = catch_unwind(AssertUnwindSafe(|| match options.routines {
        Some(length) => crate::routines::run(World::new(options), length),
        None => World::new(options).run(),
    }));
    attempt.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        let message = text.unwrap_or_else(|| "a panic without a message".to_owned());
        let failure = Failure { checker: "panic", message, at: raft::Time::ZERO };
        Report { seed, failure: Some(failure), ..Report::default() }
    })
}

/// The aggregated results of many runs.
#[derive(Debug, Default)]
pub struct Totals {
    /// The number of seeds that passed.
    pub passed: u64,
    /// The reports of the failed seeds, sorted by seed.
    pub failed: Vec<Report>,
    /// Events of all runs.
    pub events: u64,
    /// Virtual time of all runs.
    pub time: Duration,
    /// The sum of each coverage counter, or the maximum if its name ends in "at most".
    pub coverage: BTreeMap<&'static str, u64>,
    /// How many runs entered each coverage region.
    pub regions: BTreeMap<&'static str, u64>,
}

impl Totals {
    fn add(&mut self, report: Report) {
        self.events += report.events;
        self.time += report.time;
        for (name, count) in &report.coverage {
            let total = self.coverage.entry(name).or_default();
            *total = if name.ends_with("at most") { (*total).max(*count) } else { *total + count };
        }
        for region in report.regions.keys() {
            *self.regions.entry(region).or_default() += 1;
        }
        if report.failure.is_some() {
            self.failed.push(report);
            self.failed.sort_by_key(|report| report.seed);
        } else {
            self.passed += 1;
        }
    }
}

/// Runs the seeds on `threads` threads, and calls `progress` after each.
///
/// # Panics
/// If `progress` panics.
#[must_use]
pub fn swarm(
    seeds: std::ops::Range<u64>,
    events: u64,
    threads: usize,
    progress: impl Fn(&Report) + Sync,
) -> Totals {
    swarm_with(seeds, threads, |seed| Options::from_seed(seed, events), progress)
}

/// Like [`swarm`], with custom options for each seed.
///
/// # Panics
/// If `progress` panics.
#[must_use]
pub fn swarm_with(
    seeds: std::ops::Range<u64>,
    threads: usize,
    options: impl Fn(u64) -> Options + Sync,
    progress: impl Fn(&Report) + Sync,
) -> Totals {
    let next = AtomicU64::new(seeds.start);
    let totals = Mutex::new(Totals::default());
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let report = run(options(seed));
                    progress(&report);
                    totals.lock().expect("the lock is not poisoned").add(report);
                }
            });
        }
    });
    totals.into_inner().expect("the lock is not poisoned")
}

/// Returns the first seed that detects a planted defect, with the failure.
#[must_use]
pub fn detect(mutant: Mutant, seeds: std::ops::Range<u64>, events: u64) -> Option<(u64, Failure)> {
    detect_with(mutant, seeds, events, None)
}

/// Like [`detect`], optionally with a single checker.
#[must_use]
pub fn detect_with(
    mutant: Mutant,
    seeds: std::ops::Range<u64>,
    events: u64,
    only_checker: Option<&'static str>,
) -> Option<(u64, Failure)> {
    seeds.into_iter().find_map(|seed| {
        let options =
            Options { mutant: Some(mutant), only_checker, ..Options::for_mutant(mutant, seed, events) };
        caused_by_defect(options).map(|failure| (seed, failure))
    })
}

/// The failure of a run with a planted defect, provided that the same run passes without the defect.
#[must_use]
pub fn caused_by_defect(options: Options) -> Option<Failure> {
    let failure = run(options.clone()).failure?;
    let is_relevant = options.only_checker.is_none_or(|only_checker| only_checker == failure.checker);
    (is_relevant && run(Options { mutant: None, only_checker: None, ..options }).failure.is_none())
        .then_some(failure)
}

/// Runs [`detect_with`] for several defects on `threads` threads. The results are in the order of `mutants`.
///
/// # Panics
/// Never: a panic in a run is reported as a failure.
#[must_use]
pub fn detect_all(
    mutants: &[Mutant],
    seeds: std::ops::Range<u64>,
    events: u64,
    threads: usize,
    only_checker: Option<&'static str>,
) -> Vec<Option<(u64, Failure)>> {
    let next = AtomicU64::new(0);
    let results = Mutex::new(vec![None; mutants.len()]);
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                loop {
                    let position =
                        usize::try_from(next.fetch_add(1, Ordering::Relaxed)).unwrap_or(usize::MAX);
                    let Some(mutant) = mutants.get(position) else { return };
                    let result = detect_with(*mutant, seeds.clone(), events, only_checker);
                    results.lock().expect("the lock is not poisoned")[position] = result;
                }
            });
        }
    });
    results.into_inner().expect("the lock is not poisoned")
}
