//! What one run was shown, look by look, and what follows from it: health by the documented rules, since when it lasts,
//! since when somebody answers nobody.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use autopilot::core::Inputs;
use autopilot::health::ServerStats;
use autopilot::membership::{Configuration, EntryId};
use autopilot::{Config, NodeStatus, ServerId};
use raft::Time;

/// One member over time.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    /// The newest measurement, and when it was made.
    pub sample: Option<(ServerStats, Time)>,
    /// Whether the newest measurements broke a rule, the newest last, and when the newest was taken. Looks in quick
    /// succession count as one.
    pub broken: [bool; 2],
    /// See `broken`.
    pub judged_at: Time,
    /// Whether there is only one measurement so far, so that the older half of `broken` is a copy.
    first: bool,
    /// Since which look it was healthy in every one.
    pub healthy_since: Option<Time>,
    /// Since which look it was unhealthy in every one.
    pub unhealthy_since: Option<Time>,
    /// When it last answered the leader, as the engine showed it.
    pub answered_at: Option<Time>,
}

/// What one run was shown.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// The time of the last look.
    pub looked_at: Option<Time>,
    /// The members.
    pub members: BTreeMap<ServerId, Member>,
    /// Since which look the leader was in contact with a quorum in every one.
    pub quorum_since: Option<Time>,
    /// How long the run has waited for probes since the last look.
    busy: Duration,
}

impl Observed {
    /// Takes a look in.
    pub fn look(&mut self, inputs: &Inputs) {
        let gap = self.looked_at.is_some_and(|at| inputs.now.since(at) > inputs.stats_age_max);
        if gap {
            self.members.values_mut().for_each(|m| (m.healthy_since, m.unhealthy_since) = (None, None));
            self.quorum_since = None;
        }
        self.looked_at = Some(inputs.now);
        let (before, busy) = (std::mem::take(&mut self.members), std::mem::take(&mut self.busy));
        for server in inputs.view.configuration.all_servers() {
            let mut member = look_at(inputs, before.get(&server.id), &server.id);
            // It may have been unhealthy throughout the probe.
            if member.unhealthy_since == Some(inputs.now) && !gap {
                member.unhealthy_since = Some(before_by(inputs.now, busy));
            }
            self.members.insert(server.id.clone(), member);
        }
        let in_contact = |id: &ServerId| {
            let contact = inputs.view.stats.get(id).and_then(|stats| stats.last_contact);
            *id == inputs.view.id || contact.is_some_and(|contact| contact <= inputs.stats_age_max * 2)
        };
        let quorum = is_quorum(&inputs.view.configuration, in_contact);
        self.quorum_since = quorum.then(|| self.quorum_since.unwrap_or(inputs.now));
    }

    /// Records time that the run spent waiting for its own probe, which is not a gap between rounds.
    pub fn was_busy(&mut self, busy: Duration) {
        self.looked_at = self.looked_at.map(|at| at + busy);
        self.busy += busy;
    }

    /// Takes these members for healthy from now on, by the word of an earlier leader, until a look shows something else.
    pub fn expect<'a>(&mut self, healthy: impl Iterator<Item = &'a ServerId>, now: Time) {
        let seen = Member {
            sample: None,
            broken: [false, false],
            judged_at: Time::ZERO,
            first: false,
            healthy_since: Some(now),
            unhealthy_since: None,
            answered_at: None,
        };
        self.members.extend(healthy.map(|id| (id.clone(), seen)));
    }

    /// Whether this member was healthy at the last look.
    #[must_use]
    pub fn is_healthy(&self, id: &ServerId) -> bool {
        self.members.get(id).is_some_and(|member| member.healthy_since.is_some())
    }

    /// The voters that were not healthy at the last look.
    #[must_use]
    pub fn dead_voters(&self, configuration: &Configuration) -> BTreeSet<ServerId> {
        configuration.voters().map(|s| s.id.clone()).filter(|id| !self.is_healthy(id)).collect()
    }

    /// How many voters of this configuration could fail, by what was seen at the last look.
    #[must_use]
    pub fn tolerance(&self, configuration: &Configuration) -> usize {
        let healthy = configuration.voters().filter(|server| self.is_healthy(&server.id)).count();
        healthy.saturating_sub(configuration.quorum())
    }
}

fn look_at(inputs: &Inputs, before: Option<&Member>, id: &ServerId) -> Member {
    let own = inputs.view.is_leader && inputs.view.id == *id;
    let sample = match measurement(inputs, id) {
        _ if own => Some((of_the_leader(inputs), inputs.now)),
        Some(stats) => Some((stats, inputs.now)),
        None => before.and_then(|before| before.sample),
    };
    let (broken, judged_at) = note(inputs, before, breaks(inputs, id, sample));
    let since = |holds: bool, since: Option<Time>| holds.then(|| since.unwrap_or(inputs.now));
    let healthy = is_healthy(inputs, id, sample, broken);
    let contact = inputs.view.stats.get(id).and_then(|stats| stats.last_contact);
    let answered = contact.map(|contact| before_by(inputs.now, contact));
    Member {
        sample,
        broken,
        judged_at,
        first: before.is_none_or(|before| before.first && before.judged_at == judged_at),
        healthy_since: since(healthy, before.and_then(|before| before.healthy_since)),
        unhealthy_since: since(!healthy, before.and_then(|before| before.unhealthy_since)),
        answered_at: answered.max(before.and_then(|before| before.answered_at)),
    }
}

/// Whether the settings are those of hashicorp/raft-autopilot, under which no threshold adapts.
fn is_reference(inputs: &Inputs) -> bool {
    inputs.config.as_ref().is_some_and(|config| config.stall_timeout().is_none())
}

/// The application's last contact with the engine's log position, or whichever of the two statistics exists.
fn measurement(inputs: &Inputs, id: &ServerId) -> Option<ServerStats> {
    let engine = inputs.view.stats.get(id).copied();
    let Some(fetched) = &inputs.fetched else { return engine };
    let fetched = fetched.get(id).copied();
    let Some(engine) = engine.filter(|stats| stats.last_contact.is_some() && !is_reference(inputs)) else {
        return fetched;
    };
    Some(ServerStats { last_contact: fetched.unwrap_or(engine).last_contact, ..engine })
}

/// The limits of last contact and trailing entries. The defaults grow by the server's measured latency.
#[must_use]
pub fn limits_of(inputs: &Inputs, id: &ServerId) -> (Duration, u64) {
    let default = Config::default();
    let config = inputs.config.as_ref().unwrap_or(&default);
    let meta = inputs.known.servers.get(id).map(|known| &known.meta).filter(|_| !is_reference(inputs));
    let measured = |key: &str| meta?.get(&format!("autopilot.latency.{key}"));
    let round_trip = measured("round-trip").and_then(|text| humantime::parse_duration(text).ok());
    let round_trip = round_trip.filter(|_| config.last_contact_threshold == default.last_contact_threshold);
    let in_flight = measured("in-flight").and_then(|text| text.parse().ok());
    let in_flight = in_flight.filter(|_| config.max_trailing_logs == default.max_trailing_logs);
    (
        config.last_contact_threshold + round_trip.unwrap_or_default().min(Duration::from_millis(400)),
        config.max_trailing_logs + in_flight.unwrap_or(0),
    )
}

fn before_by(now: Time, age: Duration) -> Time {
    Time::from_nanos(now.as_nanos().saturating_sub(u64::try_from(age.as_nanos()).unwrap_or(u64::MAX)))
}

fn of_the_leader(inputs: &Inputs) -> ServerStats {
    let EntryId { term, index } = inputs.view.last;
    ServerStats { last_contact: Some(Duration::ZERO), last_term: term, last_index: index }
}

/// Takes a measurement in.
fn note(inputs: &Inputs, before: Option<&Member>, now: bool) -> ([bool; 2], Time) {
    match before {
        None => ([now, now], inputs.now),
        Some(before) if inputs.now.since(before.judged_at) < inputs.stats_age_max / 6 => {
            // A good look that replaces the first measurement also replaces its copy.
            ([before.broken[0] && (now || !before.first), now], before.judged_at)
        }
        Some(before) => ([before.broken[1], now], inputs.now),
    }
}

/// Whether a measurement breaks a rule of health, as `docs/design/autopilot.md` has them.
fn breaks(inputs: &Inputs, id: &ServerId, sample: Option<(ServerStats, Time)>) -> bool {
    let (contact_limit, trailing_limit) = limits_of(inputs, id);
    let Some((stats, _)) = sample else { return true };
    let heard = stats.last_contact.is_some_and(|contact| contact <= contact_limit);
    let last = inputs.view.last;
    let near = last.index.0.saturating_sub(stats.last_index.0) <= trailing_limit;
    !heard || !near || stats.last_term != last.term
}

/// Whether a member can be healthy by any reading: alive by the word of the application, measured, and the newest
/// measurement is good, or the only bad one of the last two where one may be.
fn is_healthy(
    inputs: &Inputs,
    id: &ServerId,
    sample: Option<(ServerStats, Time)>,
    broken: [bool; 2],
) -> bool {
    let alone = inputs.config.as_ref().is_none_or(|config| config.health.bad_samples > 1);
    let alive = inputs.known.servers.get(id).is_some_and(|known| known.node_status == NodeStatus::Alive);
    let fresh = sample.is_some_and(|(_, at)| inputs.now.since(at) <= inputs.stats_age_max);
    let good = !broken[1] || (alone && !broken[0]);
    inputs.view.is_leader && alive && fresh && good
}

/// Whether the servers of which this holds are a quorum of every set of voters.
pub fn is_quorum(configuration: &Configuration, holds: impl Fn(&ServerId) -> bool) -> bool {
    configuration.quorum_sets().all(|set| {
        let voters = || set.iter().filter(|server| server.suffrage == autopilot::membership::Suffrage::Voter);
        voters().filter(|server| holds(&server.id)).count() > voters().count() / 2
    })
}
