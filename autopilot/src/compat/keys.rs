//! The reserved keys under which `State::details` holds the promoter's memory, its number of voters and whether the
//! replicas differ, and `ServerState::details` a server's latency and listing. Fields of their own would break programs that build
//! these structs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_types::Time;
use serde::{Serialize, Serializer};

use crate::model::{Latency, LatencyStats, MemoryEntries, Metadata};

const MEMORY_KEY: &str = "autopilot.promoter-memory";
pub(crate) const REPLICAS_DIFFER: &str = "autopilot.replicas-differ";
pub(crate) const VOTERS_WANTED: &str = "voters-wanted";
const LISTED_UNTIL: &str = "autopilot.listed-until";

const LATENCY_PREFIX: &str = "autopilot.latency.";
const SYNC_TIME: &str = "autopilot.latency.sync-time";
const ROUND_TRIP: &str = "autopilot.latency.round-trip";
const COMMIT_TIME: &str = "autopilot.latency.commit-time";
const IN_FLIGHT: &str = "autopilot.latency.in-flight";
const UNREACHABLE: &str = "autopilot.latency.unreachable";
const OUTLIER_FOR: &str = "autopilot.latency.outlier-for";
const OUTLIER_CAUSE: &str = "autopilot.latency.outlier-cause";

/// Returns whether autopilot added this detail, and not the promoter.
pub(crate) fn is_reserved(key: &str) -> bool {
    key == MEMORY_KEY || key == REPLICAS_DIFFER || key == LISTED_UNTIL || is_latency(key)
}

pub(crate) fn read_promoter_memory(from: &BTreeMap<String, String>) -> MemoryEntries {
    from.get(MEMORY_KEY).map(|json| MemoryEntries::decode(json)).unwrap_or_default()
}

pub(crate) fn write_promoter_memory(memory: &MemoryEntries, into: &mut BTreeMap<String, String>) {
    match memory.encode() {
        Some(json) => into.insert(MEMORY_KEY.to_owned(), json),
        None => into.remove(MEMORY_KEY),
    };
}

pub(crate) fn read_voters_wanted(from: &BTreeMap<String, String>) -> Option<usize> {
    from.get(VOTERS_WANTED)?.parse().ok()
}

pub(crate) fn write_voters_wanted(voters: Option<usize>, into: &mut BTreeMap<String, String>) {
    match voters {
        Some(voters) => into.insert(VOTERS_WANTED.to_owned(), voters.to_string()),
        // A text that is no number is an ordinary detail of the promoter.
        None if read_voters_wanted(into).is_none() => None,
        None => into.remove(VOTERS_WANTED),
    };
}

pub(crate) fn read_listed_until(from: &BTreeMap<String, String>) -> Option<Time> {
    from.get(LISTED_UNTIL)?.parse().ok().map(Time::from_nanos)
}

pub(crate) fn write_listed_until(until: Time, into: &mut BTreeMap<String, String>) {
    into.insert(LISTED_UNTIL.to_owned(), until.as_nanos().to_string());
}

/// Leaves out the promoter's memory.
pub(crate) fn serialize_details<S: Serializer>(
    details: &BTreeMap<String, String>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    details.iter().filter(|(key, _)| *key != MEMORY_KEY).collect::<BTreeMap<_, _>>().serialize(serializer)
}

/// Returns whether the key is reserved for measurements.
pub(crate) fn is_latency(key: &str) -> bool {
    key.starts_with(LATENCY_PREFIX)
}

pub(crate) fn read_latency(from: &BTreeMap<String, String>) -> LatencyStats {
    if !from.keys().any(|key| is_latency(key)) {
        return LatencyStats::default();
    }
    let time = |key| humantime::parse_duration(from.get(key)?).ok();
    let count = |key| from.get(key)?.parse().ok();
    LatencyStats {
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
pub(crate) fn write_latency(stats: &LatencyStats, into: &mut BTreeMap<String, String>) {
    let time = |time: Duration| {
        humantime::format_duration(Duration::new(time.as_secs(), time.subsec_micros() * 1_000)).to_string()
    };
    let values = [
        (SYNC_TIME, stats.latency.sync_time.map(time)),
        (ROUND_TRIP, stats.latency.round_trip.map(time)),
        (COMMIT_TIME, stats.commit_time.map(time)),
        (IN_FLIGHT, (stats.in_flight > 0).then(|| stats.in_flight.to_string())),
        (UNREACHABLE, stats.unreachable.map(|count| count.to_string())),
        (OUTLIER_FOR, stats.outlier_for.map(time)),
        (OUTLIER_CAUSE, stats.outlier_cause.clone()),
    ];
    into.extend(values.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))));
}

/// Returns the metadata without the [evidence](super::evidence) that it holds, or `None` if it holds none. The result
/// shares `previous` if they are equal.
pub(crate) fn application_meta(meta: &Metadata, previous: &Metadata) -> Option<Metadata> {
    let own = || meta.iter().filter(|(key, _)| !is_latency(key));
    meta.keys().any(|key| is_latency(key)).then(|| match own().eq(previous.iter()) {
        true => previous.clone(),
        false => Arc::new(own().map(|(key, value)| (key.clone(), value.clone())).collect()),
    })
}
