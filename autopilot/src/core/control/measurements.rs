//! Turns the members' reports, the engine's latencies and the leader's probes into the [`Evidence`] of a round. If the
//! engine measures no latencies, a server's sync time is how long it took to persist the last [`Probe`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_types::{LogIndex, ServerId, Time};

use crate::core::input::contact::may_be_running;
use crate::core::input::evidence::{Evidence, NOTICEABLE, Reports, witnesses};
use crate::core::input::inputs::KnownServers;
use crate::core::input::settings::Settings;
use crate::core::safety::probe::Probe;
use crate::model::duration_text::short;
use crate::model::{ClusterView, Config, Latency, LatencyStats, NodeStatus};

/// An outlier's commit time exceeds this multiple of the typical one, plus [`NOTICEABLE`].
const OUTLIER_FACTOR: u32 = 4;
/// The write rate is measured over at least this long.
const RATE_WINDOW: Duration = Duration::from_secs(1);

/// The measurements of one leader.
#[derive(Clone, Debug, Default)]
pub(super) struct Measurements {
    /// The latencies that the engine reports.
    pub(super) engine: BTreeMap<ServerId, Latency>,
    pub(super) reports: Reports,
    /// How long each server needed for its last probe.
    probed: BTreeMap<ServerId, Duration>,
    outlier_since: BTreeMap<ServerId, Time>,
    failing_since: BTreeMap<(ServerId, ServerId), Time>,
    /// The durable index of each member that is in contact, and whether it has advanced during that contact.
    durable: BTreeMap<ServerId, (LogIndex, bool)>,
    /// The time and log index at which the current window for measuring the write rate began.
    rate_window: Option<(Time, LogIndex)>,
    /// The entries per second in the previous window.
    rate: u128,
}

impl Measurements {
    pub(super) fn probed(&mut self, probe: &Probe) {
        self.probed.extend(probe.durations().map(|(id, duration)| (id.clone(), duration)));
    }

    pub(super) fn evidence(
        &mut self,
        now: Time,
        config: &Settings,
        view: &ClusterView,
        known: &KnownServers,
    ) -> Evidence {
        self.probed.retain(|id, _| view.stats.contains_key(id) || *id == view.id);
        self.reports.retain(|id, _| view.configuration.server(id).is_some());
        let mut evidence = Evidence { reports: self.reports.clone(), ..Evidence::default() };
        if !view.is_leader {
            return evidence;
        }
        if let Some(timeout) = config.stall_limit() {
            evidence.broken_links = self.broken_links(now, view, timeout);
            evidence.progressing = self.progressing(view, known);
        }
        evidence.latencies = self.compare(now, view);
        self.mark_outliers(now, view, known, &mut evidence);
        evidence
    }

    /// A failure to reach a server that is down says nothing about the link. The timeout outlasts the reports that were
    /// made before that server came back.
    fn broken_links(
        &mut self,
        now: Time,
        view: &ClusterView,
        timeout: Duration,
    ) -> BTreeSet<(ServerId, ServerId)> {
        let runs = |id| {
            view.configuration.server(id).is_some()
                && (responds(view, id) || witnesses(self.reports.values(), id).alive > 0)
        };
        let failing = self.reports.iter().flat_map(|(from, report)| {
            let failed = report.round_trips.iter().filter(|(_, time)| time.is_none());
            failed.map(move |(to, _)| (from, to))
        });
        let failing =
            failing.filter(|(from, to)| from != to && runs(to)).map(|(from, to)| (from.clone(), to.clone()));
        let since = |link| (self.failing_since.get(&link).copied().unwrap_or(now), link);
        self.failing_since = failing.map(since).map(|(since, link)| (link, since)).collect();
        let lasting = self.failing_since.iter().filter(|(_, since)| now.since(**since) >= timeout);
        lasting.map(|(link, _)| link.clone()).collect()
    }

    /// If such a server stops persisting but stays in contact, it fails the check for a stall.
    fn progressing(&mut self, view: &ClusterView, known: &KnownServers) -> BTreeSet<ServerId> {
        self.durable.retain(|id, _| view.stats.get(id).is_some_and(may_be_running));
        for (id, stats) in view.stats.iter().filter(|(_, stats)| may_be_running(stats)) {
            let (index, has_advanced) = self.durable.entry(id.clone()).or_insert((stats.last_index, false));
            *has_advanced = *has_advanced || stats.last_index > *index;
            *index = stats.last_index;
        }
        let failed = known.servers.values().filter(|server| server.node_status == NodeStatus::Failed);
        let has_advanced =
            |id: &&ServerId| self.durable.get(*id).is_some_and(|(_, has_advanced)| *has_advanced);
        failed.map(|server| &server.id).filter(has_advanced).cloned().collect()
    }

    fn latency(&self, id: &ServerId) -> Latency {
        let probed = || Latency::new(self.probed.get(id).copied().filter(|_| self.engine.is_empty()), None);
        self.engine.get(id).copied().unwrap_or_else(probed)
    }

    /// Returns the round trip between two members; `None` if they do not reach each other.
    fn round_trip(&self, view: &ClusterView, from: &ServerId, to: &ServerId) -> Option<Duration> {
        let from_leader = |id| responds(view, id).then(|| self.latency(id).round_trip.unwrap_or_default());
        match self.reports.get(from).and_then(|report| report.round_trips.get(to)) {
            _ if from == to => Some(Duration::ZERO),
            Some(measured) if *from != view.id => *measured,
            // The path through the leader is an upper bound.
            _ => Some(from_leader(from)? + from_leader(to)?),
        }
    }

    fn compare(&mut self, now: Time, view: &ClusterView) -> BTreeMap<ServerId, LatencyStats> {
        if self.engine.is_empty() && self.probed.is_empty() {
            return BTreeMap::new();
        }
        let rate = self.write_rate(now, view.last.index);
        let sync_time = |id: &ServerId| self.latency(id).sync_time.filter(|_| responds(view, id));
        let voters = || view.configuration.voters().map(|voter| &voter.id);
        // The time until a quorum has responded to `from`: without their syncs, and with them.
        let quorum_times = |from: &ServerId| {
            let others = voters().filter(|to| *to != from).filter_map(|to| self.round_trip(view, from, to));
            let stored = voters().filter_map(|to| Some(self.round_trip(view, from, to)? + sync_time(to)?));
            (of_quorum(view, others.chain([Duration::ZERO])), of_quorum(view, stored))
        };
        let of_leader = quorum_times(&view.id);
        let measure = |id: &ServerId| {
            let latency = self.latency(id);
            let sync = latency.sync_time.unwrap_or_default();
            let round_trip = latency.round_trip.unwrap_or_default();
            let (quorum_rtt, write_time) = match self.reports.get(id) {
                Some(report) if *id != view.id && !report.round_trips.is_empty() => quorum_times(id),
                _ => (of_leader.0.map(|time| time + round_trip), of_leader.1.map(|time| time + round_trip)),
            };
            // Doubled, because an entry may have to wait for the previous replication request.
            let in_flight_time =
                (round_trip.min(Config::ROUND_TRIP_MAX) + sync.min(Config::STALL_TIMEOUT_MIN / 2)) * 2;
            LatencyStats {
                latency,
                commit_time: sync_time(id).map(|sync| sync + quorum_rtt.unwrap_or(round_trip)),
                // An engine that measures nothing, such as etcd, may wait for the leader's disk in every write.
                write_time: write_time.map(|time| if self.engine.is_empty() { time.max(sync) } else { time }),
                in_flight: u64::try_from(rate * in_flight_time.as_millis() / 1_000).unwrap_or(u64::MAX),
                ..LatencyStats::default()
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
            self.rate_window = Some((now, last));
            self.rate = current;
        }
        rate
    }

    fn mark_outliers(
        &mut self,
        now: Time,
        view: &ClusterView,
        known: &KnownServers,
        evidence: &mut Evidence,
    ) {
        let typical = typical_commit_time(view, &evidence.latencies);
        let mut outlier_since = BTreeMap::new();
        for (id, stats) in &mut evidence.latencies {
            let has_measured = self.reports.get(id).is_some_and(|report| !report.round_trips.is_empty());
            let failing = self.failing_since.keys().filter(|(from, _)| from == id).map(|(_, to)| to);
            // For the leader, a member counts only if it does not respond to Raft requests either.
            let missed: Vec<_> = failing
                .filter(|to| {
                    witnesses(self.reports.values(), to).alive > 0 && !(*id == view.id && responds(view, to))
                })
                .collect();
            stats.unreachable = has_measured.then_some(missed.len() as u64);
            let is_broken = |to: &&&ServerId| evidence.broken_links.contains(&(id.clone(), (**to).clone()));
            stats.outlier_cause = match (missed.iter().find(is_broken), stats.commit_time.zip(typical)) {
                (Some(to), _) => Some(format!("it cannot reach {}, which others reach", known.label(to))),
                (None, Some((time, typical))) if time > typical * OUTLIER_FACTOR + NOTICEABLE => {
                    let sync = stats.latency.sync_time.unwrap_or_default();
                    Some(format!(
                        "a sync takes {} and a round trip to a quorum {}, where {} is typical for both together",
                        short(sync),
                        short(time - sync),
                        short(typical)
                    ))
                }
                _ => continue,
            };
            let since = self.outlier_since.get(id).copied().unwrap_or(now);
            stats.outlier_for = Some(now.since(since));
            outlier_since.insert(id.clone(), since);
        }
        self.outlier_since = outlier_since;
    }
}

/// Returns the commit time that a quorum could reach. Standbys show what disks can do. They do not count for the round
/// trip, because a distance that most voters share is probably intended.
fn typical_commit_time(view: &ClusterView, latencies: &BTreeMap<ServerId, LatencyStats>) -> Option<Duration> {
    let parts = |stats: &LatencyStats| {
        let (commit_time, sync) = stats.commit_time.zip(stats.latency.sync_time)?;
        Some((sync, commit_time - sync))
    };
    let of_voters = view.configuration.voters().filter_map(|voter| parts(latencies.get(&voter.id)?));
    let sync = of_quorum(view, latencies.values().filter_map(parts).map(|(sync, _)| sync))?;
    Some(sync + of_quorum(view, of_voters.map(|(_, round_trip)| round_trip))?)
}

/// Returns the shortest time within which as many of these times lie as a quorum has voters.
fn of_quorum(view: &ClusterView, times: impl Iterator<Item = Duration>) -> Option<Duration> {
    let mut times: Vec<Duration> = times.collect();
    times.sort_unstable();
    times.get(view.configuration.quorum().saturating_sub(1)).copied()
}

fn responds(view: &ClusterView, id: &ServerId) -> bool {
    *id == view.id || view.stats.get(id).is_some_and(may_be_running)
}
