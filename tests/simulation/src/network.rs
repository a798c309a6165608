//! The network: delay, loss, duplication, reordering and cuts, which may be one-way.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::latency_profile::LatencyProfile;
use crate::options::Options;
use crate::random::{Random, between, chance_per_mille, stream};

/// Decides when, and how many times, a message is delivered.
#[derive(Debug)]
pub struct Network {
    random: Random,
    /// Directed links (from, to) that drop all messages.
    pub cuts: BTreeSet<(usize, usize)>,
    /// Like `cuts`, but not healed when fault injection ends.
    pub permanent_cuts: BTreeSet<(usize, usize)>,
    /// Directed links (from, to) with a fixed delay.
    pub link_delays: BTreeMap<(usize, usize), Duration>,
    /// A server that receives no requests, but does receive responses to its own.
    pub undialable: Option<usize>,
    /// A server whose link passes only small messages, as with a wrong MTU: no entries and no snapshots.
    pub small_mtu: Option<usize>,
    /// The message loss rate, per mille.
    pub loss: u32,
    /// The message duplication rate, per mille.
    duplicates: u32,
    /// The rate of messages that are delayed by up to a second, per mille.
    late: u32,
    /// The minimum and maximum delay of other messages.
    delay: (Duration, Duration),
    latency_profile: LatencyProfile,
}

impl Network {
    /// A network without cuts.
    #[must_use]
    pub fn new(options: &Options) -> Self {
        Self {
            random: stream(options.seed, "network"),
            cuts: BTreeSet::new(),
            permanent_cuts: BTreeSet::new(),
            link_delays: BTreeMap::new(),
            undialable: None,
            small_mtu: None,
            loss: options.loss,
            duplicates: options.duplicates,
            late: options.late,
            delay: options.delay,
            latency_profile: options.latency_profile,
        }
    }

    /// Returns the delay of each copy of a message; empty if it is lost.
    pub fn route(&mut self, from: usize, to: usize) -> Vec<Duration> {
        let lost = chance_per_mille(&mut self.random, self.loss);
        let copies = if chance_per_mille(&mut self.random, self.duplicates) { 2 } else { 1 };
        if lost || self.cuts.contains(&(from, to)) || self.permanent_cuts.contains(&(from, to)) {
            return Vec::new();
        }
        let slow = self.link_delays.get(&(from, to)).copied();
        let distance = self.latency_profile.round_trip_between(from, to) / 2;
        (0..copies).map(|_| slow.unwrap_or_else(|| distance + self.delay())).collect()
    }

    fn delay(&mut self) -> Duration {
        let (low, high) = self.delay;
        let high = if chance_per_mille(&mut self.random, self.late) { Duration::from_secs(1) } else { high };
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
        self.link_delays.clear();
        self.undialable = None;
        self.small_mtu = None;
        self.loss = 0;
        self.duplicates = 0;
        self.late = 0;
    }
}
