//! The network: delay, loss, duplication, reordering and cuts, which may be one-way.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::conditions::Conditions;
use crate::options::Options;
use crate::random::{Random, between, chance, stream};

/// Decides when, and how many times, a message is delivered.
#[derive(Debug)]
pub struct Network {
    random: Random,
    /// Directed links (from, to) that drop all messages.
    pub cuts: BTreeSet<(usize, usize)>,
    /// Like `cuts`, but not healed when fault injection ends.
    pub permanent_cuts: BTreeSet<(usize, usize)>,
    /// Directed links (from, to) with a fixed delay.
    pub slow: BTreeMap<(usize, usize), Duration>,
    /// A server that receives no requests, but does receive responses to its own.
    pub undialable: Option<usize>,
    /// The message loss rate, per mille.
    pub loss: u32,
    duplicates: u32,
    late: u32,
    delay: (Duration, Duration),
    conditions: Conditions,
}

impl Network {
    /// A network without cuts.
    #[must_use]
    pub fn new(options: &Options) -> Self {
        Self {
            random: stream(options.seed, "network"),
            cuts: BTreeSet::new(),
            permanent_cuts: BTreeSet::new(),
            slow: BTreeMap::new(),
            undialable: None,
            loss: options.loss,
            duplicates: options.duplicates,
            late: options.late,
            delay: options.delay,
            conditions: options.conditions,
        }
    }

    /// Returns the delay of each copy of a message; empty if it is lost.
    pub fn route(&mut self, from: usize, to: usize) -> Vec<Duration> {
        let lost = chance(&mut self.random, self.loss);
        let copies = if chance(&mut self.random, self.duplicates) { 2 } else { 1 };
        if lost || self.cuts.contains(&(from, to)) || self.permanent_cuts.contains(&(from, to)) {
            return Vec::new();
        }
        let slow = self.slow.get(&(from, to)).copied();
        let distance = self.conditions.round_trip_between(from, to) / 2;
        (0..copies).map(|_| slow.unwrap_or_else(|| distance + self.delay())).collect()
    }

    fn delay(&mut self) -> Duration {
        let (low, high) = self.delay;
        let high = if chance(&mut self.random, self.late) { Duration::from_secs(1) } else { high };
        between(&mut self.random, low, high)
    }

    /// Drops all messages between two servers, in both directions.
    pub fn cut(&mut self, a: usize, b: usize) {
        self.cuts.insert((a, b));
        self.cuts.insert((b, a));
    }

    /// Ends all faults.
    pub fn heal(&mut self) {
        self.cuts.clear();
        self.slow.clear();
        self.undialable = None;
        self.loss = 0;
        self.duplicates = 0;
        self.late = 0;
    }
}
