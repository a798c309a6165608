//! Measured disk sync times and network round trips.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::ServerId;
use serde::{Deserialize, Serialize};

/// The prefix of the keys under which [`ServerState::details`](super::ServerState::details) shows the measurements.
/// That struct cannot gain a field.
const PREFIX: &str = "autopilot.latency.";
const SYNC_TIME: &str = "autopilot.latency.sync-time";
const ROUND_TRIP: &str = "autopilot.latency.round-trip";
const COMMIT_TIME: &str = "autopilot.latency.commit-time";
const IN_FLIGHT: &str = "autopilot.latency.in-flight";
const UNREACHABLE: &str = "autopilot.latency.unreachable";
const OUTLIER_FOR: &str = "autopilot.latency.outlier-for";
const OUTLIER_CAUSE: &str = "autopilot.latency.outlier-cause";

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
pub(crate) struct LatencyStats {
    pub(crate) latency: Latency,
    /// Its sync time plus its round trip to a quorum, which shows how slow the server itself is.
    pub(crate) commit_time: Option<Duration>,
    /// For a voter: what a write would take if it led. Its own disk does not count if the others are a faster quorum.
    pub(crate) write_time: Option<Duration>,
    /// How many entries are in flight to it at the current write rate. It trails by this many even if it keeps up.
    pub(crate) in_flight: u64,
    /// How many members it cannot reach although another voter can; `None` if it has not reported its links.
    pub(crate) unreachable: Option<u64>,
    /// For how long it has been an outlier.
    pub(crate) outlier_for: Option<Duration>,
    pub(crate) outlier_cause: Option<String>,
}

impl LatencyStats {
    /// Returns whether the key is reserved for measurements.
    pub(crate) fn is_key(key: &str) -> bool {
        key.starts_with(PREFIX)
    }

    pub(crate) fn read(from: &BTreeMap<String, String>) -> Self {
        if !from.keys().any(|key| Self::is_key(key)) {
            return Self::default();
        }
        let time = |key| humantime::parse_duration(from.get(key)?).ok();
        let count = |key| from.get(key)?.parse().ok();
        Self {
            latency: Latency::new(time(SYNC_TIME), time(ROUND_TRIP)),
            commit_time: time(COMMIT_TIME),
            // It is not shown. Release 0.1.1 decided on the commit time instead.
            write_time: time(COMMIT_TIME),
            outlier_cause: from.get(OUTLIER_CAUSE).cloned(),
            in_flight: count(IN_FLIGHT).unwrap_or(0),
            unreachable: count(UNREACHABLE),
            outlier_for: time(OUTLIER_FOR),
        }
    }

    /// Adds the reserved keys. Times are rounded down to microseconds.
    pub(crate) fn write(&self, into: &mut BTreeMap<String, String>) {
        let time = |time: Duration| {
            humantime::format_duration(Duration::new(time.as_secs(), time.subsec_micros() * 1_000))
                .to_string()
        };
        let values = [
            (SYNC_TIME, self.latency.sync_time.map(time)),
            (ROUND_TRIP, self.latency.round_trip.map(time)),
            (COMMIT_TIME, self.commit_time.map(time)),
            (IN_FLIGHT, (self.in_flight > 0).then(|| self.in_flight.to_string())),
            (UNREACHABLE, self.unreachable.map(|count| count.to_string())),
            (OUTLIER_FOR, self.outlier_for.map(time)),
            (OUTLIER_CAUSE, self.outlier_cause.clone()),
        ];
        into.extend(values.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))));
    }
}
