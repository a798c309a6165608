//! Tracks the health of each member, independently of autopilot, from the inputs of each round. Health follows the
//! rules in `docs/design/autopilot.md`.
//!
//! A pause of more than `stats_age_max` between two rounds is a *gap*, which resets the `_since` times.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use autopilot::core::{Evidence, Inputs};
use autopilot::health::ServerStats;
use autopilot::membership::{Configuration, EntryId};
use autopilot::{Config, NodeStatus, ServerId};
use raft::Time;

/// The health history of one member.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    /// The latest measurement, and when it was taken.
    pub sample: Option<(ServerStats, Time)>,
    /// Whether each of the last two measurements violated a health rule, oldest first. Measurements in quick succession
    /// count as one.
    pub bad_samples: [bool; 2],
    /// When the newer of those two measurements was taken.
    pub sampled_at: Time,
    /// Whether there is only one measurement so far, in which case both elements of `bad_samples` describe it.
    single_sample: bool,
    /// Since when it has been healthy in every round.
    pub healthy_since: Option<Time>,
    /// Since when it has been unhealthy in every round.
    pub unhealthy_since: Option<Time>,
    /// When it last responded to the leader, according to Raft.
    pub last_contact: Option<Time>,
}

/// The observations of one autopilot task.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// The time of the last round.
    pub last_round_at: Option<Time>,
    /// The evidence of the last round.
    pub evidence: Evidence,
    /// The health history of each member of the last round's configuration.
    pub members: BTreeMap<ServerId, Member>,
    /// The non-voters among them.
    pub nonvoters: BTreeSet<ServerId>,
    /// Since when the leader has had quorum contact in every round.
    pub quorum_since: Option<Time>,
    /// Until when a standby that was stable under the previous leader may take to become healthy.
    catch_up_until: Time,
    /// The time since the last round that the task has spent waiting for probes.
    probe_wait: Duration,
}

impl Observations {
    /// Records the inputs of a round.
    pub fn record(&mut self, inputs: &Inputs) {
        let gap = self.last_round_at.is_some_and(|at| inputs.now.since(at) > inputs.stats_age_max);
        if gap {
            self.members.values_mut().for_each(|m| {
                m.healthy_since = None;
                m.unhealthy_since = None;
            });
            self.quorum_since = None;
        }
        if gap || self.last_round_at.is_none() {
            self.catch_up_until = inputs.now + Config::STALL_TIMEOUT_MIN * 2 + inputs.stats_age_max;
        }
        self.last_round_at = Some(inputs.now);
        let (previous, probe_wait) =
            (std::mem::take(&mut self.members), std::mem::take(&mut self.probe_wait));
        for server in inputs.view.configuration.all_servers() {
            let mut member = observe_member(inputs, previous.get(&server.id), &server.id);
            // A member that has just become unhealthy may have been so throughout the probe.
            if member.unhealthy_since == Some(inputs.now) && !gap {
                member.unhealthy_since = Some(saturating_sub(inputs.now, probe_wait));
            }
            self.members.insert(server.id.clone(), member);
        }
        self.nonvoters =
            self.members.keys().filter(|id| !inputs.view.configuration.is_voter(id)).cloned().collect();
        let in_contact = |id: &ServerId| {
            let contact = inputs.view.stats.get(id).and_then(|stats| stats.last_contact);
            *id == inputs.view.id || contact.is_some_and(|contact| contact <= inputs.stats_age_max * 2)
        };
        let quorum = is_quorum(&inputs.view.configuration, in_contact);
        self.quorum_since = quorum.then(|| self.quorum_since.unwrap_or(inputs.now));
    }

    /// Records time that the task spent waiting for its own probe, which is not a gap between rounds.
    pub fn record_probe_wait(&mut self, probe_wait: Duration) {
        self.last_round_at = self.last_round_at.map(|at| at + probe_wait);
        self.probe_wait += probe_wait;
    }

    /// Treats these members as healthy, as an earlier leader recorded, until a round shows otherwise.
    pub fn assume_healthy<'a>(&mut self, healthy: impl Iterator<Item = &'a ServerId>, now: Time) {
        let member = Member {
            sample: None,
            bad_samples: [false, false],
            sampled_at: Time::ZERO,
            single_sample: false,
            healthy_since: Some(now),
            unhealthy_since: None,
            last_contact: None,
        };
        self.members.extend(healthy.map(|id| (id.clone(), member)));
    }

    /// Whether a member that is healthy from this time on has caught up with a new leader in time.
    #[must_use]
    pub fn has_caught_up_by(&self, healthy_since: Time) -> bool {
        healthy_since <= self.catch_up_until
    }

    /// Whether this member was healthy in the last round.
    #[must_use]
    pub fn is_healthy(&self, id: &ServerId) -> bool {
        self.members.get(id).is_some_and(|member| member.healthy_since.is_some())
    }

    /// The voters that were unhealthy in the last round.
    #[must_use]
    pub fn dead_voters(&self, configuration: &Configuration) -> BTreeSet<ServerId> {
        configuration.voters().map(|s| s.id.clone()).filter(|id| !self.is_healthy(id)).collect()
    }

    /// How many voters of this configuration can fail, according to the last round.
    #[must_use]
    pub fn tolerance(&self, configuration: &Configuration) -> usize {
        let healthy = configuration.voters().filter(|server| self.is_healthy(&server.id)).count();
        healthy.saturating_sub(configuration.quorum())
    }
}

fn observe_member(inputs: &Inputs, previous: Option<&Member>, id: &ServerId) -> Member {
    let is_leader = inputs.view.is_leader && inputs.view.id == *id;
    let sample = match measurement(inputs, id) {
        _ if is_leader => Some((leader_stats(inputs), inputs.now)),
        Some(stats) => Some((stats, inputs.now)),
        None => previous.and_then(|previous| previous.sample),
    };
    let (bad_samples, sampled_at) = push_sample(inputs, previous, is_bad_sample(inputs, id, sample));
    let since = |holds: bool, since: Option<Time>| holds.then(|| since.unwrap_or(inputs.now));
    let healthy = is_healthy(inputs, id, sample, bad_samples);
    let contact = inputs.view.stats.get(id).and_then(|stats| stats.last_contact);
    let contact_at = contact.map(|contact| saturating_sub(inputs.now, contact));
    Member {
        sample,
        bad_samples,
        sampled_at,
        single_sample: previous
            .is_none_or(|previous| previous.single_sample && previous.sampled_at == sampled_at),
        healthy_since: since(healthy, previous.and_then(|previous| previous.healthy_since)),
        unhealthy_since: since(!healthy, previous.and_then(|previous| previous.unhealthy_since)),
        last_contact: contact_at.max(previous.and_then(|previous| previous.last_contact)),
    }
}

/// Whether the settings are those of hashicorp/raft-autopilot, under which thresholds do not adapt to latency.
fn uses_hashicorp_settings(inputs: &Inputs) -> bool {
    inputs.config.as_ref().is_some_and(|config| config.stall_timeout().is_none())
}

/// Combines the last contact that the application measured (`fetched`) with the log position that Raft reports. If only
/// one of the two has statistics, returns those.
fn measurement(inputs: &Inputs, id: &ServerId) -> Option<ServerStats> {
    let raft_stats = inputs.view.stats.get(id).copied();
    let Some(fetched) = &inputs.fetched else { return raft_stats };
    let fetched = fetched.get(id).copied();
    let Some(raft_stats) =
        raft_stats.filter(|stats| stats.last_contact.is_some() && !uses_hashicorp_settings(inputs))
    else {
        return fetched;
    };
    Some(ServerStats { last_contact: fetched.unwrap_or(raft_stats).last_contact, ..raft_stats })
}

/// The health thresholds for the last contact and for trailing log entries, raised by the server's measured round trip
/// and by its entries in flight.
#[must_use]
pub fn health_thresholds(inputs: &Inputs, id: &ServerId) -> (Duration, u64) {
    let default = Config::default();
    let config = inputs.config.as_ref().unwrap_or(&default);
    if uses_hashicorp_settings(inputs) {
        return (config.last_contact_threshold, config.max_trailing_logs);
    }
    let latency = inputs.evidence.latency(id);
    let round_trip = latency.round_trip.or(latency.sync_time).unwrap_or_default();
    (
        config.last_contact_threshold + round_trip.min(Duration::from_millis(400)),
        config.max_trailing_logs + inputs.evidence.in_flight(id),
    )
}

fn saturating_sub(now: Time, age: Duration) -> Time {
    Time::from_nanos(now.as_nanos().saturating_sub(u64::try_from(age.as_nanos()).unwrap_or(u64::MAX)))
}

fn leader_stats(inputs: &Inputs) -> ServerStats {
    let EntryId { term, index } = inputs.view.last;
    ServerStats { last_contact: Some(Duration::ZERO), last_term: term, last_index: index }
}

/// Adds a measurement to the last two. Returns them, and the time of the newer one.
fn push_sample(inputs: &Inputs, previous: Option<&Member>, is_bad: bool) -> ([bool; 2], Time) {
    match previous {
        None => ([is_bad, is_bad], inputs.now),
        Some(previous) if inputs.now.since(previous.sampled_at) < inputs.stats_age_max / 6 => {
            // If the only measurement so far is replaced by a good one, both elements become good.
            ([previous.bad_samples[0] && (is_bad || !previous.single_sample), is_bad], previous.sampled_at)
        }
        Some(previous) => ([previous.bad_samples[1], is_bad], inputs.now),
    }
}

/// Whether a measurement violates a health rule of `docs/design/autopilot.md`.
fn is_bad_sample(inputs: &Inputs, id: &ServerId, sample: Option<(ServerStats, Time)>) -> bool {
    let (contact_limit, trailing_limit) = health_thresholds(inputs, id);
    let Some((stats, _)) = sample else { return true };
    let in_contact = stats.last_contact.is_some_and(|contact| contact <= contact_limit);
    let last = inputs.view.last;
    let caught_up = last.index.0.saturating_sub(stats.last_index.0) <= trailing_limit;
    !in_contact || !caught_up || stats.last_term != last.term
}

/// Whether a member is healthy under the most lenient interpretation of the rules: the application reports it as alive
/// or it responds, and its latest measurement is recent and good. A single bad measurement is accepted if the
/// settings tolerate that.
fn is_healthy(
    inputs: &Inputs,
    id: &ServerId,
    sample: Option<(ServerStats, Time)>,
    bad_samples: [bool; 2],
) -> bool {
    let tolerates_one_bad = inputs.config.as_ref().is_none_or(|config| config.health.bad_samples > 1);
    let contact = inputs.view.stats.get(id).and_then(|stats| stats.last_contact);
    let responds = !uses_hashicorp_settings(inputs) && contact.is_some_and(|it| it <= Duration::from_secs(1));
    let status = inputs.known.servers.get(id).map(|known| known.node_status);
    let alive = status == Some(NodeStatus::Alive) || (status == Some(NodeStatus::Failed) && responds);
    let fresh = sample.is_some_and(|(_, at)| inputs.now.since(at) <= inputs.stats_age_max);
    let good = !bad_samples[1] || (tolerates_one_bad && !bad_samples[0]);
    inputs.view.is_leader && alive && fresh && good
}

/// Whether the servers that satisfy `predicate` are a majority of every set of voters.
pub fn is_quorum(configuration: &Configuration, predicate: impl Fn(&ServerId) -> bool) -> bool {
    configuration.quorum_sets().all(|set| {
        let voters = || set.iter().filter(|server| server.suffrage == autopilot::membership::Suffrage::Voter);
        voters().filter(|server| predicate(&server.id)).count() > voters().count() / 2
    })
}
