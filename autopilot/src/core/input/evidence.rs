//! The input of a round that comes from the members' reports and the leader's measurements.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_types::{Configuration, ServerId, Time};
use serde::{Deserialize, Serialize};

use crate::model::{
    ChosenModes, Latency, LatencyStats, MemberReport, MemoryEntries, NodeStatus, State, Witnesses,
};

/// How long a server must be an outlier before it loses its vote or leadership. It spans three periodic probes of an
/// idle cluster.
const OUTLIER_GRACE: Duration = Duration::from_secs(25);

/// The smallest difference in the time of a write that is worth a step.
pub(crate) const NOTICEABLE: Duration = Duration::from_millis(50);

/// The part of a round's inputs that the leader gathers over time: the members' reports, their latencies, the links between them,
/// and the promoter's memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Evidence {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) reports: BTreeMap<ServerId, MemberReport>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) latencies: BTreeMap<ServerId, LatencyStats>,
    /// The pairs in which the first server has failed to reach the second for the stall timeout, although that runs.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) broken_links: BTreeSet<(ServerId, ServerId)>,
    /// The members that the application reports as failed, although they persist new entries.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) progressing: BTreeSet<ServerId>,
    /// When leadership last moved away from a healthy leader, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) transfers: Vec<Time>,
    #[serde(skip_serializing_if = "MemoryEntries::is_empty")]
    pub(crate) promoter_memory: MemoryEntries,
    /// The non-voters and absent members that voted until they stopped or were drained.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) voted: BTreeSet<ServerId>,
    /// The absent members in whose place another server has joined.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) replaced: BTreeSet<ServerId>,
    /// A potential voter that was removed for silence, and has not been replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lost: Option<ServerId>,
    /// The dead voters whose grace period had passed when a successor's promotion was decided.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) succeeded: BTreeSet<ServerId>,
    /// The previous round's number of voters, without one that was promoted in place of a failed voter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) settled_voters: Option<usize>,
    /// The non-voters that lost their vote while they were down, and have not been stable since.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) demoted: BTreeSet<ServerId>,
    /// The members whose machines an autoscaler may terminate, and until when.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) listed: BTreeMap<ServerId, Time>,
    #[serde(skip_serializing_if = "ChosenModes::is_empty")]
    pub(crate) modes: ChosenModes,
}

/// The members' latest reports.
pub(crate) type Reports = BTreeMap<ServerId, MemberReport>;

impl Evidence {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the member's report, if it gave one.
    #[must_use]
    pub fn report(&self, id: &ServerId) -> Option<&MemberReport> {
        self.reports.get(id)
    }

    /// Returns the member's sync time and round trip, as the leader measures them.
    #[must_use]
    pub fn latency(&self, id: &ServerId) -> Latency {
        self.latencies.get(id).map(|it| it.latency).unwrap_or_default()
    }

    /// Returns how many entries are in flight to the member at the current write rate.
    #[must_use]
    pub fn in_flight(&self, id: &ServerId) -> u64 {
        self.latencies.get(id).map_or(0, |it| it.in_flight)
    }

    /// Returns whether the member has been an outlier for long enough to lose its vote or leadership.
    #[must_use]
    pub fn is_lasting_outlier(&self, id: &ServerId) -> bool {
        self.latencies.get(id).is_some_and(|it| it.outlier_for >= Some(OUTLIER_GRACE))
    }

    /// Returns whether a dead non-voter has handed on its vote, or another server has joined in its place.
    #[must_use]
    pub fn is_replaced(&self, id: &ServerId) -> bool {
        self.voted.contains(id) || self.replaced.contains(id)
    }

    /// See [`MemberReport::distinct_states`].
    pub(crate) fn distinct_states(&self) -> impl Iterator<Item = &BTreeSet<ServerId>> {
        self.reports.values().flat_map(|report| &report.distinct_states)
    }

    /// Returns whether the replicas differ, and no other running member has this server's state. One that is down does not
    /// count, because its disk may be lost.
    pub(crate) fn is_last_with_state(&self, id: &ServerId, state: &State) -> bool {
        let runs =
            |other: &ServerId| state.server(other).is_some_and(|it| it.node_status == NodeStatus::Alive);
        for holders in self.distinct_states() {
            if holders.contains(id) && !holders.iter().any(|other| other != id && runs(other)) {
                return true;
            }
        }
        false
    }

    /// Counts the other voters that reach this member (`alive`), and those whose link to it is broken (`dead`). The links
    /// of a non-voter are checked when it is to be promoted.
    pub(crate) fn reachability(&self, configuration: &Configuration, id: &ServerId) -> Witnesses {
        let dead =
            self.broken_links.iter().filter(|(from, to)| to == id && configuration.is_voter(from)).count();
        let reports = configuration.voters().filter_map(|voter| self.report(&voter.id));
        Witnesses { dead, alive: if dead == 0 { 0 } else { witnesses(reports, id).alive } }
    }
}

/// Counts the members whose latest attempt to reach this one succeeded (`alive`) or failed (`dead`).
pub(crate) fn witnesses<'a>(reports: impl Iterator<Item = &'a MemberReport>, id: &ServerId) -> Witnesses {
    let mut witnesses = Witnesses::default();
    for attempt in reports.filter_map(|report| report.round_trips.get(id)) {
        witnesses.alive += usize::from(attempt.is_some());
        witnesses.dead += usize::from(attempt.is_none());
    }
    witnesses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn witnesses_are_the_members_that_tried() {
        let attempts = [("n1", None), ("n1", None), ("n1", Some(Duration::ZERO)), ("n2", None)];
        let reports = attempts.map(|(to, time)| MemberReport::with_round_trips([(to.into(), time)]));
        assert_eq!(witnesses(reports.iter(), &"n1".into()), Witnesses { dead: 2, alive: 1 });
    }
}
