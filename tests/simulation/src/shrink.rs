//! Shrinks a failed run for as long as the same checker still fails: first to fewer events, then without whole kinds of
//! load and faults, then without individual faults.
//!
//! Any removal changes everything after it, so each attempt is an independent run. The result is the smallest failing
//! run found, which is not necessarily minimal.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::options::Options;
use crate::swarm::run;
use crate::world::Report;

/// A feature of a run that can be disabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// A second cluster that shares the network.
    OtherCluster,
    /// All faults.
    Faults,
    /// Clients.
    Clients,
    /// Membership changes and leadership transfers.
    Changes,
    /// Lost messages.
    Loss,
    /// Duplicated messages.
    Duplicates,
    /// Messages that take up to a second.
    Late,
    /// Long delays in the network.
    Delay,
    /// Slow disks.
    Disks,
    /// Write completions that are reported out of order.
    WriteCompletions,
    /// A slow state machine.
    Apply,
    /// Snapshots.
    Snapshots,
    /// Clock drift.
    Drift,
    /// Leases.
    Leases,
    /// Spare servers, which start outside the cluster and may join it.
    Spares,
}

impl Part {
    /// All parts, in order of decreasing impact.
    pub const ALL: [Self; 15] = [
        Self::OtherCluster,
        Self::Faults,
        Self::Clients,
        Self::Changes,
        Self::Spares,
        Self::Snapshots,
        Self::Loss,
        Self::Duplicates,
        Self::Late,
        Self::Delay,
        Self::Disks,
        Self::WriteCompletions,
        Self::Apply,
        Self::Drift,
        Self::Leases,
    ];

    /// Its name on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::OtherCluster => "neighbour",
            Self::Faults => "faults",
            Self::Clients => "clients",
            Self::Changes => "changes",
            Self::Loss => "loss",
            Self::Duplicates => "duplicates",
            Self::Late => "late",
            Self::Delay => "delay",
            Self::Disks => "disks",
            Self::WriteCompletions => "reports",
            Self::Apply => "apply",
            Self::Snapshots => "snapshots",
            Self::Drift => "drift",
            Self::Leases => "leases",
            Self::Spares => "spares",
        }
    }

    /// Looks up a part by name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|part| part.name() == name)
    }

    fn disable(self, options: &mut Options) {
        let shorten = |range: (Duration, Duration)| (range.0, range.1.min(Duration::from_millis(1)));
        match self {
            Self::OtherCluster => options.other_cluster = None,
            Self::Faults => options.fault_interval = Duration::ZERO,
            Self::Clients => options.client_interval = Duration::ZERO,
            Self::Changes => options.membership_changes = false,
            Self::Loss => options.loss = 0,
            Self::Duplicates => options.duplicates = 0,
            Self::Late => options.late = 0,
            Self::Delay => options.delay = shorten(options.delay),
            Self::Disks => options.write_time = shorten(options.write_time),
            Self::WriteCompletions => options.unordered_completions = 0,
            Self::Apply => options.apply_time = Duration::ZERO,
            Self::Snapshots => options.snapshot_every = u64::MAX,
            Self::Drift => options.drift = 0,
            Self::Leases => options.config.lease_reads = false,
            Self::Spares => options.spares = 0,
        }
    }
}

/// What is removed from the run that a seed describes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reduction {
    /// The disabled parts.
    pub without: BTreeSet<Part>,
    /// The zero-based numbers of the faults to skip. If set, each fault uses its own random stream, so that skipping
    /// one does not affect the others.
    pub skip: Option<BTreeSet<u64>>,
}

impl Reduction {
    /// Parses the output of [`Reduction::arguments`].
    ///
    /// # Errors
    /// If a part is unknown or a number is malformed.
    pub fn from_arguments(without: Option<&str>, skip: Option<&str>) -> Result<Self, String> {
        let parts = without.unwrap_or("").split(',').filter(|name| !name.is_empty());
        let parse_part = |name| Part::from_name(name).ok_or_else(|| format!("unknown part {name:?}"));
        let without = parts.map(parse_part).collect::<Result<_, String>>()?;
        let skip = skip.map(|text| text.split(',').filter(|word| *word != "none").map(parse_range).collect());
        let skip = skip.map(|all: Result<Vec<_>, String>| all.map(|all| all.into_iter().flatten().collect()));
        Ok(Self { without, skip: skip.transpose()? })
    }

    /// The equivalent command line arguments for the simulator's `replay` subcommand.
    #[must_use]
    pub fn arguments(&self) -> String {
        let names: Vec<&str> = self.without.iter().map(|part| part.name()).collect();
        let without =
            if names.is_empty() { String::new() } else { format!(" --without {}", names.join(",")) };
        let skip =
            self.skip.as_ref().map_or_else(String::new, |skip| format!(" --skip {}", format_ranges(skip)));
        without + &skip
    }

    /// Applies the reduction to a run's options.
    #[must_use]
    pub fn apply(&self, mut options: Options) -> Options {
        self.without.iter().for_each(|part| part.disable(&mut options));
        options.skip.clone_from(&self.skip);
        options
    }
}

fn parse_range(text: &str) -> Result<std::ops::RangeInclusive<u64>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let number = |text: &str| text.parse().map_err(|_| format!("{text:?} is not a fault number"));
    Ok(number(first)?..=number(last)?)
}

fn format_ranges(numbers: &BTreeSet<u64>) -> String {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == *number => *last = *number,
            _ => ranges.push((*number, *number)),
        }
    }
    if ranges.is_empty() {
        return "none".to_owned();
    }
    let texts = ranges.iter().map(|(a, b)| if a == b { a.to_string() } else { format!("{a}-{b}") });
    texts.collect::<Vec<String>>().join(",")
}

/// A smaller run that still fails.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The number of events before fault injection stops.
    pub events: u64,
    /// What was removed.
    pub reduction: Reduction,
    /// The result of the run.
    pub report: Report,
    /// How many runs the search took.
    pub runs: u32,
}

/// The maximum number of runs per search.
const RUNS_MAX: u32 = 300;

/// Searches for a smaller run in which the same checker fails. Returns `None` if the given run passes.
#[must_use]
pub fn shrink(options: &Options) -> Option<Shrunk> {
    let report = run(Options { trace: false, ..options.clone() });
    let checker = report.failure.as_ref()?.checker;
    let shrunk = Shrunk { events: options.events, reduction: Reduction::default(), report, runs: 1 };
    let mut search = Search { options, checker, best: shrunk };
    // Events after the failure are irrelevant. A panic reports no event count, hence the clamp.
    let until = search.best.report.events.clamp(1, options.events);
    search.try_candidate(until, &Reduction::default());
    search.reduce_events();
    search.reduce_parts();
    search.reduce_faults();
    search.reduce_events();
    Some(search.best)
}

struct Search<'a> {
    options: &'a Options,
    checker: &'static str,
    best: Shrunk,
}

impl Search<'_> {
    /// Runs a candidate. It becomes the best one if the same checker fails after no more events in total, including
    /// those after fault injection.
    fn try_candidate(&mut self, events: u64, reduction: &Reduction) -> bool {
        if self.best.runs >= RUNS_MAX {
            return false;
        }
        self.best.runs += 1;
        let report = run(reduction.apply(Options { trace: false, events, ..self.options.clone() }));
        let fails = report.failure.as_ref().is_some_and(|failure| failure.checker == self.checker)
            && report.events <= self.best.report.events;
        if fails {
            self.best.events = events;
            self.best.reduction = reduction.clone();
            self.best.report = report;
        }
        fails
    }

    fn reduce_events(&mut self) {
        let mut low = 0;
        let reduction = self.best.reduction.clone();
        while low < self.best.events {
            let middle = low.midpoint(self.best.events);
            if !self.try_candidate(middle, &reduction) {
                low = middle + 1;
            }
        }
    }

    fn reduce_parts(&mut self) {
        for part in Part::ALL {
            let mut reduction = self.best.reduction.clone();
            reduction.without.insert(part);
            let describe = |reduction: &Reduction| format!("{:?}", reduction.apply(self.options.clone()));
            if describe(&reduction) == describe(&self.best.reduction) {
                continue;
            }
            self.try_candidate(self.best.events, &reduction);
        }
    }

    /// Skips ranges of faults of decreasing size, starting with the latest faults.
    fn reduce_faults(&mut self) {
        let separate_streams = Reduction { skip: Some(BTreeSet::new()), ..self.best.reduction.clone() };
        if self.best.report.faults == 0 || !self.try_candidate(self.best.events, &separate_streams) {
            return;
        }
        let mut chunk = self.best.report.faults.next_power_of_two();
        while chunk > 0 {
            let mut end = self.best.report.faults;
            while end > 0 {
                let begin = end.saturating_sub(chunk);
                let mut reduction = self.best.reduction.clone();
                let skip = reduction.skip.get_or_insert_default();
                let skipped_before = skip.len();
                skip.extend(begin..end);
                if skip.len() > skipped_before {
                    self.try_candidate(self.best.events, &reduction);
                }
                end = begin;
            }
            chunk /= 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutant::Mutant;

    #[test]
    fn shrunk_run_fails_the_same_checker() {
        let mutant = Mutant::AckForged;
        let planted = |seed| Options { mutant: Some(mutant), ..Options::for_mutant(mutant, seed, 2500) };
        let (options, first) = (0..20)
            .map(|seed| (planted(seed), run(planted(seed))))
            .find(|(_, report)| report.failure.is_some() && report.faults > 3)
            .expect("one of 20 seeds detects the defect");
        let shrunk = shrink(&options).expect("the run fails");
        let checker = |report: &Report| report.failure.as_ref().map(|failure| failure.checker);
        assert_eq!(checker(&shrunk.report), checker(&first));
        assert!(shrunk.report.events < first.events, "{} of {}", shrunk.report.events, first.events);
        let remaining =
            shrunk.report.faults - shrunk.reduction.skip.as_ref().map_or(0, |skip| skip.len() as u64);
        assert!(remaining < first.faults, "{remaining} of {}", first.faults);
        // The printed arguments reproduce the shrunk run.
        let arguments = shrunk.reduction.arguments();
        let after =
            |name: &str| arguments.split_once(name).map(|(_, rest)| rest.split(' ').next().unwrap_or(""));
        let parsed =
            Reduction::from_arguments(after("--without "), after("--skip ")).expect("the arguments parse");
        assert_eq!(parsed, shrunk.reduction);
        let replayed = run(parsed.apply(Options { events: shrunk.events, ..options }));
        assert_eq!((replayed.events, checker(&replayed)), (shrunk.report.events, checker(&shrunk.report)));
    }

    #[test]
    fn passing_run_is_not_shrunk() {
        assert!(shrink(&Options::from_seed(3, 500)).is_none());
    }

    #[test]
    fn skip_ranges_round_trip() {
        for (text, numbers) in [("none", vec![]), ("3", vec![3]), ("0-2,5,7-8", vec![0, 1, 2, 5, 7, 8])] {
            let reduction = Reduction::from_arguments(None, Some(text)).expect("the ranges parse");
            assert_eq!(reduction.skip, Some(numbers.into_iter().collect()));
            assert_eq!(reduction.arguments(), format!(" --skip {text}"));
        }
        assert!(Reduction::from_arguments(Some("gremlins"), None).is_err());
        assert!(Reduction::from_arguments(None, Some("1-x")).is_err());
    }
}
