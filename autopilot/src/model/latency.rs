//! Measured disk sync times and network round trips.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::ServerId;
use serde::{Deserialize, Serialize};

/// A server's disk and network latency, as the leader measures them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Latency {
    /// How long it needs to persist an entry. If the Raft implementation reports no round trip, this includes one.
    pub sync_time: Option<Duration>,
    /// The round trip from the leader; zero for the leader itself.
    pub round_trip: Option<Duration>,
}

impl Latency {
    /// Creates a measurement.
    #[must_use]
    pub const fn new(sync_time: Option<Duration>, round_trip: Option<Duration>) -> Self {
        Self { sync_time, round_trip }
    }
}

/// The round trips that servers measure to each other, by origin and then by destination. `None` means that the
/// destination did not respond.
pub type Links = BTreeMap<ServerId, BTreeMap<ServerId, Option<Duration>>>;

/// A server's latency, and how it compares with the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LatencyStats {
    /// Its own measurements.
    pub latency: Latency,
    /// Its sync time plus its round trip to a quorum, which shows how slow the server itself is.
    pub commit_time: Option<Duration>,
    /// For a voter: what a write would take if it led. Its own disk does not count if the others are a faster quorum.
    pub write_time: Option<Duration>,
    /// How many entries are in flight to it at the current write rate. It trails by this many even if it keeps up.
    pub in_flight: u64,
    /// How many members it cannot reach although another voter can; `None` if it has not reported its links.
    pub unreachable: Option<u64>,
    /// For how long it has been an outlier.
    pub outlier_for: Option<Duration>,
    /// Why it is an outlier, with the measurements.
    pub outlier_cause: Option<String>,
}
