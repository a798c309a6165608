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
    /// The other cluster.
    Neighbour,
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
    Reports,
    /// A slow state machine.
    Apply,
    /// Snapshots.
    Snapshots,
    /// Clock drift.
    Drift,
    /// Leases.
    Leases,
    /// Servers that may join.
    Spares,
}

impl Part {
    /// All parts, in order of decreasing impact.
    pub const ALL: [Self; 15] = [
        Self::Neighbour,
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
        Self::Reports,
        Self::Apply,
        Self::Drift,
        Self::Leases,
    ];

    /// Its name on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Neighbour => "neighbour",
            Self::Faults => "faults",
            Self::Clients => "clients",
            Self::Changes => "changes",
            Self::Loss => "loss",
            Self::Duplicates => "duplicates",
            Self::Late => "late",
            Self::Delay => "delay",
            Self::Disks => "disks",
            Self::Reports => "reports",
            Self::Apply => "apply",
            Self::Snapshots => "snapshots",
            Self::Drift => "drift",
            Self::Leases => "leases",
            Self::Spares => "spares",
        }
    }

    /// Looks up a part by name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|part| part.name() == name)
    }

    fn leave_out(self, options: &mut Options) {
        let little = |range: (Duration, Duration)| (range.0, range.1.min(Duration::from_millis(1)));
        match self {
            Self::Neighbour => options.neighbour = None,
            Self::Faults => options.fault_every = Duration::ZERO,
            Self::Clients => options.client_every = Duration::ZERO,
            Self::Changes => options.changes = false,
            Self::Loss => options.loss = 0,
            Self::Duplicates => options.duplicates = 0,
            Self::Late => options.late = 0,
            Self::Delay => options.delay = little(options.delay),
            Self::Disks => options.disk = little(options.disk),
            Self::Reports => options.loose_reports = 0,
            Self::Apply => options.apply = Duration::ZERO,
            Self::Snapshots => options.snapshot_every = u64::MAX,
            Self::Drift => options.drift = 0,
            Self::Leases => options.config.lease_reads = false,
            Self::Spares => options.spares = 0,
        }
    }
}

/// What is removed from the run that a seed describes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Less {
    /// The disabled parts.
    pub without: BTreeSet<Part>,
    /// The zero-based numbers of the faults to skip. If set, each fault uses its own random stream, so that skipping
    /// one does not affect the others.
    pub skip: Option<BTreeSet<u64>>,
}

impl Less {
    /// Parses the output of [`Reduction::arguments`].
    ///
    /// # Errors
    /// If a part is unknown or a number is malformed.
    pub fn from_arguments(without: Option<&str>, skip: Option<&str>) -> Result<Self, String> {
        let parts = without.unwrap_or("").split(',').filter(|name| !name.is_empty());
        let known = |name| Part::named(name).ok_or_else(|| format!("unknown part {name:?}"));
        let without = parts.map(known).collect::<Result<_, String>>()?;
        let skip = skip.map(|text| text.split(',').filter(|word| *word != "none").map(range).collect());
        let skip = skip.map(|all: Result<Vec<_>, String>| all.map(|all| all.into_iter().flatten().collect()));
        Ok(Self { without, skip: skip.transpose()? })
    }

    /// The equivalent arguments for `replay`.
    #[must_use]
    pub fn arguments(&self) -> String {
        let names: Vec<&str> = self.without.iter().map(|part| part.name()).collect();
        let without =
            if names.is_empty() { String::new() } else { format!(" --without {}", names.join(",")) };
        let skip = self.skip.as_ref().map_or_else(String::new, |skip| format!(" --skip {}", ranges(skip)));
        without + &skip
    }

    /// Applies the reduction to a run's options.
    #[must_use]
    pub fn of(&self, mut options: Options) -> Options {
        self.without.iter().for_each(|part| part.leave_out(&mut options));
        options.skip.clone_from(&self.skip);
        options
    }
}

fn range(text: &str) -> Result<std::ops::RangeInclusive<u64>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let number = |text: &str| text.parse().map_err(|_| format!("{text:?} is not a fault number"));
    Ok(number(first)?..=number(last)?)
}

fn ranges(numbers: &BTreeSet<u64>) -> String {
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
    pub less: Less,
    /// The result of the run.
    pub report: Report,
    /// How many runs the search took.
    pub runs: u32,
}

/// The maximum number of runs per search.
const RUNS: u32 = 300;

/// Searches for a smaller run in which the same checker fails. Returns `None` if the given run passes.
#[must_use]
pub fn shrink(options: &Options) -> Option<Shrunk> {
    let report = run(Options { trace: false, ..options.clone() });
    let check = report.failure.as_ref()?.check;
    let small = Shrunk { events: options.events, less: Less::default(), report, runs: 1 };
    let mut search = Search { options, check, small };
    // Events after the failure are irrelevant. A panic reports no event count, hence the clamp.
    let until = search.small.report.events.clamp(1, options.events);
    search.fails(until, &Less::default());
    search.fewer_events();
    search.fewer_parts();
    search.fewer_faults();
    search.fewer_events();
    Some(search.small)
}

struct Search<'a> {
    options: &'a Options,
    check: &'static str,
    small: Shrunk,
}

impl Search<'_> {
    /// Runs a candidate. It becomes the best one if the same checker fails after no more events in total, including
    /// those after fault injection.
    fn fails(&mut self, events: u64, less: &Less) -> bool {
        if self.small.runs >= RUNS {
            return false;
        }
        self.small.runs += 1;
        let report = run(less.of(Options { trace: false, events, ..self.options.clone() }));
        let fails = report.failure.as_ref().is_some_and(|failure| failure.check == self.check)
            && report.events <= self.small.report.events;
        if fails {
            self.small.events = events;
            self.small.less = less.clone();
            self.small.report = report;
        }
        fails
    }

    fn fewer_events(&mut self) {
        let (mut low, less) = (0, self.small.less.clone());
        while low < self.small.events {
            let middle = low.midpoint(self.small.events);
            if !self.fails(middle, &less) {
                low = middle + 1;
            }
        }
    }

    fn fewer_parts(&mut self) {
        for part in Part::ALL {
            let mut less = self.small.less.clone();
            less.without.insert(part);
            let shape = |less: &Less| format!("{:?}", less.of(self.options.clone()));
            if shape(&less) == shape(&self.small.less) {
                continue;
            }
            self.fails(self.small.events, &less);
        }
    }

    /// Skips ranges of faults of decreasing size, starting with the latest faults.
    fn fewer_faults(&mut self) {
        let apart = Less { skip: Some(BTreeSet::new()), ..self.small.less.clone() };
        if self.small.report.faults == 0 || !self.fails(self.small.events, &apart) {
            return;
        }
        let mut portion = self.small.report.faults.next_power_of_two();
        while portion > 0 {
            let mut end = self.small.report.faults;
            while end > 0 {
                let begin = end.saturating_sub(portion);
                let mut less = self.small.less.clone();
                let skip = less.skip.get_or_insert_default();
                let known = skip.len();
                skip.extend(begin..end);
                if skip.len() > known {
                    self.fails(self.small.events, &less);
                }
                end = begin;
            }
            portion /= 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutant::Mutant;

    #[test]
    fn a_smaller_run_fails_by_the_same_checker() {
        let mutant = Mutant::AckForged;
        let planted = |seed| Options { mutant: Some(mutant), ..Options::for_mutant(mutant, seed, 2500) };
        let (options, first) = (0..20)
            .map(|seed| (planted(seed), run(planted(seed))))
            .find(|(_, report)| report.failure.is_some() && report.faults > 3)
            .expect("one of 20 seeds detects the defect");
        let small = shrink(&options).expect("the run fails");
        let check = |report: &Report| report.failure.as_ref().map(|failure| failure.check);
        assert_eq!(check(&small.report), check(&first));
        assert!(small.report.events < first.events, "{} of {}", small.report.events, first.events);
        let left = small.report.faults - small.less.skip.as_ref().map_or(0, |skip| skip.len() as u64);
        assert!(left < first.faults, "{left} of {}", first.faults);
        // The printed arguments reproduce the shrunk run.
        let arguments = small.less.arguments();
        let after =
            |name: &str| arguments.split_once(name).map(|(_, rest)| rest.split(' ').next().unwrap_or(""));
        let read = Less::from_arguments(after("--without "), after("--skip ")).expect("the arguments parse");
        assert_eq!(read, small.less);
        let again = run(read.of(Options { events: small.events, ..options }));
        assert_eq!((again.events, check(&again)), (small.report.events, check(&small.report)));
    }

    #[test]
    fn a_run_that_passes_is_not_shrunk() {
        assert!(shrink(&Options::from_seed(3, 500)).is_none());
    }

    #[test]
    fn ranges_are_read_as_they_are_written() {
        for (text, numbers) in [("none", vec![]), ("3", vec![3]), ("0-2,5,7-8", vec![0, 1, 2, 5, 7, 8])] {
            let less = Less::from_arguments(None, Some(text)).expect("the ranges parse");
            assert_eq!(less.skip, Some(numbers.into_iter().collect()));
            assert_eq!(less.arguments(), format!(" --skip {text}"));
        }
        assert!(Less::from_arguments(Some("gremlins"), None).is_err());
        assert!(Less::from_arguments(None, Some("1-x")).is_err());
    }
}
