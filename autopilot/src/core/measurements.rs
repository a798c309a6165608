//! Collects the members' disk sync times and network round trips, compares them, and adds the result to the inputs of
//! the control loop. If the Raft implementation measures neither, a server's sync time is how long it took to persist
//! the no-op entry of the last [`Probe`].
//!
//! A server is an *outlier* if a write would take much longer with it as the leader (its commit time) than with most
//! other voters, or if it cannot reach a member that another voter reaches. If all servers are slow, none is.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_types::{LogIndex, ServerId, Time};

use super::inputs::KnownServers;
use super::probe::Probe;
use crate::model::{ClusterView, Config, History, Latency, LatencyStats, Links};

/// An outlier's commit time exceeds this multiple of the median among the voters, plus the margin.
const OUTLIER_FACTOR: u32 = 4;
const OUTLIER_MARGIN: Duration = Duration::from_millis(50);
/// How long a server must be an outlier before it loses its vote or leadership. It spans three periodic probes of an
/// idle cluster.
pub(super) const OUTLIER_GRACE: Duration = Duration::from_secs(25);
/// How long a new leader observes itself and its predecessor, which includes a periodic probe.
const PREDECESSOR_OBSERVATION_TIME: Duration = Duration::from_secs(15);
/// How long a leader keeps leadership if it became an outlier only after its election.
const TRANSFER_BACKOFF: Duration = Duration::from_secs(3_600);
/// In the history that the next leader imports, marks the server that gave up leadership as an outlier.
const STEPPED_DOWN_KEY: &str = "autopilot.abdicated";
/// The write rate is measured over at least this long.
const RATE_WINDOW: Duration = Duration::from_secs(1);

/// The measurements of one leader.
#[derive(Clone, Debug, Default)]
pub(super) struct Measurements {
    /// The latencies that the Raft implementation reports.
    pub(super) reported: BTreeMap<ServerId, Latency>,
    /// The round trips that the servers measure to each other.
    pub(super) links: Links,
    /// How long each server needed for its last probe.
    probed: BTreeMap<ServerId, Duration>,
    outlier_since: BTreeMap<ServerId, Time>,
    /// The server that gave up leadership as an outlier, and when this leader learned of it. It is kept only if this
    /// server has become the outlier in its place: leadership itself is then the cause, and a transfer is futile.
    predecessor: Option<(ServerId, Time)>,
    /// The time and log index at which the current window for measuring the write rate began.
    rate_window: Option<(Time, LogIndex)>,
    /// The entries per second in the previous window.
    rate: u128,
}

impl Measurements {
    pub(super) fn probed(&mut self, probe: &Probe) {
        self.probed.extend(probe.durations().map(|(id, duration)| (id.clone(), duration)));
    }

    /// Marks the leader in the history that is exported for the next leader. The next iteration clears the mark.
    pub(super) fn mark_stepped_down(history: &mut History, leader: &ServerId) {
        if let Some(server) = history.servers.get_mut(leader) {
            Arc::make_mut(&mut server.meta).insert(STEPPED_DOWN_KEY.to_owned(), String::new());
        }
    }

    /// Reads that mark from the history of the previous leader.
    pub(super) fn imported(&mut self, history: &History, now: Time) {
        let marked = history.servers.iter().find(|(_, server)| server.meta.contains_key(STEPPED_DOWN_KEY));
        self.predecessor = marked.map(|(id, _)| (id.clone(), now));
    }

    /// Compares the members, and writes the results into the metadata of `known`.
    pub(super) fn annotate(&mut self, now: Time, view: &ClusterView, known: &mut KnownServers) {
        self.probed.retain(|id, _| view.stats.contains_key(id) || *id == view.id);
        let mut stats_by_server = if view.is_leader { self.compare(now, view) } else { BTreeMap::new() };
        let outliers = outliers(view, &stats_by_server);
        self.outlier_since.retain(|id, _| outliers.contains(id));
        for id in outliers {
            let since = *self.outlier_since.entry(id.clone()).or_insert(now);
            stats_by_server.entry(id).or_default().outlier_for = Some(now.since(since));
        }
        let outlier_duration = |id: &ServerId| self.outlier_since.get(id).map(|since| now.since(*since));
        self.predecessor.take_if(|(id, at)| {
            let is_fast =
                now.since(*at) >= PREDECESSOR_OBSERVATION_TIME && outlier_duration(&view.id).is_none();
            is_fast
                || outlier_duration(id) >= Some(PREDECESSOR_OBSERVATION_TIME)
                || now.since(*at) > TRANSFER_BACKOFF
        });
        if let (Some(_), Some(leader_stats)) = (&self.predecessor, stats_by_server.get_mut(&view.id)) {
            leader_stats.outlier_for = None;
        }
        for (id, server) in &mut known.servers {
            let measured = stats_by_server.get(id).copied().unwrap_or_default();
            if measured != LatencyStats::read(&server.meta) {
                measured.write(Arc::make_mut(&mut server.meta));
            }
        }
    }

    fn latency(&self, id: &ServerId) -> Latency {
        let probed = || Latency::new(self.probed.get(id).copied().filter(|_| self.reported.is_empty()), None);
        self.reported.get(id).copied().unwrap_or_else(probed)
    }

    fn compare(&mut self, now: Time, view: &ClusterView) -> BTreeMap<ServerId, LatencyStats> {
        if self.reported.is_empty() && self.probed.is_empty() {
            return BTreeMap::new();
        }
        let rate = self.write_rate(now, view.last.index);
        let leader_quorum_rtt = quorum_round_trip(view, &view.id, |id| {
            self.latency(id).round_trip.filter(|_| responds(view, id))
        });
        let measure = |id: &ServerId| {
            let latency = self.latency(id);
            let (sync, round_trip) =
                (latency.sync_time.unwrap_or_default(), latency.round_trip.unwrap_or_default());
            let quorum_rtt = match self.links.get(id) {
                _ if *id == view.id => leader_quorum_rtt,
                Some(row) => quorum_round_trip(view, id, |other| *row.get(other)?),
                // The path through the leader is an upper bound.
                None => Some(round_trip + leader_quorum_rtt.unwrap_or_default()),
            };
            // Doubled, because an entry may have to wait for the previous replication request.
            let in_flight_time =
                (round_trip.min(Config::ROUND_TRIP_MAX) + sync.min(Config::STALL_TIMEOUT_MIN / 2)) * 2;
            let commit_time = latency.sync_time.filter(|_| responds(view, id));
            LatencyStats {
                latency,
                commit_time: commit_time.map(|sync| sync + quorum_rtt.unwrap_or(round_trip)),
                in_flight: u64::try_from(rate * in_flight_time.as_millis() / 1_000).unwrap_or(u64::MAX),
                unreachable: self.unreachable(view, id),
                outlier_for: None,
            }
        };
        view.configuration.servers().iter().map(|server| (server.id.clone(), measure(&server.id))).collect()
    }

    /// Returns the entries per second: the higher of the previous and the current window.
    fn write_rate(&mut self, now: Time, last: LogIndex) -> u128 {
        let (began, first) = *self.rate_window.get_or_insert((now, last));
        let elapsed = now.since(began);
        let current = u128::from(last.ahead_of(first)) * 1_000 / elapsed.max(RATE_WINDOW).as_millis();
        let rate = current.max(self.rate);
        if elapsed >= RATE_WINDOW {
            (self.rate_window, self.rate) = (Some((now, last)), current);
        }
        rate
    }

    /// Counts the members that `id` cannot reach although another voter can. For the leader, a member counts only if it
    /// does not respond to Raft requests either.
    fn unreachable(&self, view: &ClusterView, id: &ServerId) -> Option<u64> {
        let reached = |member| self.links.values().any(|row| matches!(row.get(member), Some(Some(_))));
        let failed = self.links.get(id)?.iter().filter(|(member, round_trip)| {
            let is_member = view.configuration.server(member).is_some();
            round_trip.is_none()
                && is_member
                && reached(*member)
                && !(*id == view.id && responds(view, member))
        });
        Some(failed.count() as u64)
    }
}

fn outliers(view: &ClusterView, stats_by_server: &BTreeMap<ServerId, LatencyStats>) -> Vec<ServerId> {
    if stats_by_server.is_empty() {
        return Vec::new();
    }
    let voters = view.configuration.voters();
    let mut times: Vec<Duration> =
        voters.filter_map(|voter| stats_by_server.get(&voter.id)?.commit_time).collect();
    times.sort_unstable();
    let typical = times.get(view.configuration.quorum().saturating_sub(1));
    let limit = typical.map_or(Duration::MAX, |typical| {
        typical.saturating_mul(OUTLIER_FACTOR).saturating_add(OUTLIER_MARGIN)
    });
    let is_outlier = |it: &LatencyStats| it.commit_time > Some(limit) || it.unreachable > Some(0);
    stats_by_server.iter().filter(|(_, it)| is_outlier(it)).map(|(id, _)| id.clone()).collect()
}

/// Returns the round trip in which `from` reaches enough other voters for a quorum.
fn quorum_round_trip(
    view: &ClusterView,
    from: &ServerId,
    round_trip: impl Fn(&ServerId) -> Option<Duration>,
) -> Option<Duration> {
    let others = view.configuration.voters().filter(|voter| voter.id != *from);
    let mut times: Vec<Duration> =
        others.filter_map(|voter| round_trip(&voter.id)).chain([Duration::ZERO]).collect();
    times.sort_unstable();
    times.get(view.configuration.quorum().saturating_sub(1)).copied()
}

fn responds(view: &ClusterView, id: &ServerId) -> bool {
    *id == view.id || view.stats.get(id).is_some_and(Probe::is_in_contact)
}

/// Returns the measurements of a server among the inputs.
pub(super) fn latency_stats_of(known: &KnownServers, id: &ServerId) -> LatencyStats {
    known.servers.get(id).map(|known| LatencyStats::read(&known.meta)).unwrap_or_default()
}
