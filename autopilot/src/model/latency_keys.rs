//! A server's latency as texts under reserved keys. Release 0.1.1 has recorded it so, and a `ManagedRaft` of release 0.1.6 sends
//! and expects it so.

use std::collections::BTreeMap;
#[cfg(feature = "raft")]
use std::time::Duration;

use super::latency::{Latency, LatencyStats};

const LATENCY_PREFIX: &str = "autopilot.latency.";
const SYNC_TIME: &str = "autopilot.latency.sync-time";
const ROUND_TRIP: &str = "autopilot.latency.round-trip";
const COMMIT_TIME: &str = "autopilot.latency.commit-time";
const IN_FLIGHT: &str = "autopilot.latency.in-flight";
const UNREACHABLE: &str = "autopilot.latency.unreachable";
const OUTLIER_FOR: &str = "autopilot.latency.outlier-for";
const OUTLIER_CAUSE: &str = "autopilot.latency.outlier-cause";

impl LatencyStats {
    pub(crate) fn is_key(key: &str) -> bool {
        key.starts_with(LATENCY_PREFIX)
    }

    pub(crate) fn take_keys(from: &mut BTreeMap<String, String>) -> Self {
        let time = |key| humantime::parse_duration(from.get(key)?).ok();
        let count = |key| from.get(key)?.parse().ok();
        let stats = Self {
            latency: Latency::new(time(SYNC_TIME), time(ROUND_TRIP)),
            commit_time: time(COMMIT_TIME),
            // It has no key. Release 0.1.1 decided on the commit time instead.
            write_time: time(COMMIT_TIME),
            outlier_cause: from.get(OUTLIER_CAUSE).cloned(),
            in_flight: count(IN_FLIGHT).unwrap_or(0),
            unreachable: count(UNREACHABLE),
            outlier_for: time(OUTLIER_FOR),
        };
        from.retain(|key, _| !Self::is_key(key));
        stats
    }

    #[cfg(feature = "raft")]
    pub(crate) fn add_keys(&self, into: &mut BTreeMap<String, String>) {
        let time = |time: Duration| humantime::format_duration(time).to_string();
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
