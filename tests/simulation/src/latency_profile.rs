//! The latency profile of a run: how long each disk needs for a sync, and how far apart the servers are. These
//! latencies are not faults, so they never end.

use std::time::Duration;

use rand::RngExt;

use crate::random::{between, stream};

/// Servers beyond this number repeat the latencies of earlier ones.
const SERVERS: usize = 8;

/// The sync times and round trips of one run, in addition to the short random delays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LatencyProfile {
    /// The time of a sync, by server.
    pub syncs: [Duration; SERVERS],
    /// The region of each server.
    pub regions: [usize; SERVERS],
    /// The round trip between two regions.
    pub round_trip: Duration,
}

impl LatencyProfile {
    /// Every disk needs `sync`, and every pair of servers is `round_trip` apart.
    #[must_use]
    pub fn uniform(sync: Duration, round_trip: Duration) -> Self {
        Self { syncs: [sync; SERVERS], regions: std::array::from_fn(|node| node), round_trip }
    }

    /// Draws disk and link latencies independently. Each kind is fast in two seeds out of five.
    #[must_use]
    pub fn from_seed(seed: u64) -> Self {
        let r = &mut stream(seed, "conditions");
        let ms = Duration::from_millis;
        let (slow, distant) = (r.random_range(0..4), r.random_range(0..4));
        let syncs = match r.random_range(0..5) {
            0 | 1 => [Duration::ZERO; SERVERS],
            2 => [between(r, ms(100), ms(600)); SERVERS],
            3 => std::array::from_fn(|node| if node == slow { between(r, ms(200), ms(900)) } else { ms(0) }),
            _ => std::array::from_fn(|_| between(r, ms(0), ms(400))),
        };
        let regions = match r.random_range(0..5) {
            0 | 1 => [0; SERVERS],
            2 => std::array::from_fn(|node| node),
            3 => std::array::from_fn(|node| usize::from(node == distant)),
            _ => std::array::from_fn(|_| r.random_range(0..3)),
        };
        Self { syncs, regions, round_trip: between(r, ms(40), ms(280)) }
    }

    /// The time of a sync on this server.
    #[must_use]
    pub const fn sync(&self, node: usize) -> Duration {
        self.syncs[node % SERVERS]
    }

    /// The round trip between these servers.
    #[must_use]
    pub const fn round_trip_between(&self, a: usize, b: usize) -> Duration {
        if self.regions[a % SERVERS] == self.regions[b % SERVERS] { Duration::ZERO } else { self.round_trip }
    }

    /// Whether some disks, but not all, need more than a second for two syncs and a round trip. Autopilot then refuses
    /// to approve stopping a server if the quorum would depend on those disks.
    #[must_use]
    pub fn has_slow_minority(&self) -> bool {
        let slow = |sync: &Duration| *sync * 2 + self.round_trip > Duration::from_secs(1);
        self.syncs.iter().any(slow) && !self.syncs.iter().all(slow)
    }

    /// The longest sync plus the longest round trip: the time to replicate one entry.
    #[must_use]
    pub fn replication_latency_max(&self) -> Duration {
        let round_trips = (0..SERVERS).map(|node| self.round_trip_between(0, node));
        self.syncs.into_iter().max().unwrap_or_default() + round_trips.max().unwrap_or_default()
    }
}
