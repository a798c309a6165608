//! The cluster state that a round computes.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_types::{EntryId, LogIndex, ServerAddress, ServerId, Suffrage, Term, Time};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{
    BlockedBy, DomainTolerance, HealthReason, Latency, LatencyStats, MemoryEntries, Metadata, NodeStatus,
    NodeType, PromoterMemory, RaftState, Reason, ServerHealth, ServerStats, Severity,
};

/// The cluster state computed by one round. The default, empty and unhealthy, is the state of a stopped autopilot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct State {
    /// When it was computed.
    pub at: Time,
    /// When autopilot computed its first state after its start.
    pub first_state_at: Time,
    /// The Raft term in which it was computed.
    pub term: Term,
    /// Whether every member is healthy, including non-voters (as in Consul), and Raft reports no alarm.
    pub healthy: bool,
    /// The overall severity. Unhealthy non-voters weigh less than unhealthy voters.
    pub severity: Severity,
    /// How many voters can fail without loss of quorum. Of two that cannot reach each other, only one counts.
    pub failure_tolerance: usize,
    /// How many servers can fail one after another without loss of quorum, given time to replace each. It is 0
    /// if the failure tolerance is.
    pub optimistic_failure_tolerance: usize,
    /// The failure tolerance by failure domain, if the promoter reports domains.
    #[serde(default)]
    pub domain_tolerance: Option<DomainTolerance>,
    /// The number of voters that autopilot maintains: the most that the cluster has had while every voter was stable,
    /// minus any later intentional reductions.
    #[serde(default)]
    pub stable_size: Option<usize>,
    /// How many voters make a quorum.
    pub quorum: usize,
    /// The leader; `None` if it is not a member, for example while it removes itself.
    pub leader: Option<ServerId>,
    /// The voters: the leader first, then in [`server_order`].
    pub voters: Vec<ServerId>,
    /// The last entry of the leader's log, if there is a leader to compare with.
    pub last: EntryId,
    /// The log index of the configuration, used for compare-and-set.
    pub configuration_index: LogIndex,
    /// Whether that configuration is committed.
    pub configuration_committed: bool,
    /// How long a server must be healthy before it may vote.
    pub server_stabilization_time: Duration,
    /// The name of the promoter.
    pub promoter: String,
    /// [`Config::min_quorum`](crate::Config::min_quorum), so that a status which a promoter derives from the state agrees with its
    /// decisions.
    #[serde(default)]
    pub min_quorum: usize,
    #[serde(default)]
    pub(crate) voters_wanted: Option<usize>,
    #[serde(default)]
    pub(crate) replicas_differ: bool,
    #[serde(skip)]
    pub(crate) promoter_memory: MemoryEntries,
    /// Cluster details from the promoter.
    #[serde(default)]
    pub details: BTreeMap<String, String>,
    /// Every member of the configuration.
    pub servers: BTreeMap<ServerId, ServerState>,
}

impl State {
    /// Returns whether the state is empty, because autopilot is stopped or has not observed the cluster yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.servers.is_empty()
    }

    /// Returns whether health was evaluated. It is not on a follower without the leader's statistics, while the
    /// application fails to list its servers, and in an empty state. The failure tolerance is then 0.
    #[must_use]
    pub fn is_health_known(&self) -> bool {
        let is_unknown = |server: &ServerState| server.health.reasons.iter().any(HealthReason::is_unknown);
        !self.is_empty() && !self.servers.values().any(is_unknown)
    }

    /// Reads the promoter's details about the cluster, as [`details`](crate::promoter::details) wrote them.
    ///
    /// # Errors
    /// If a field is missing or has another type.
    pub fn details_as<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        read_details(&self.details)
    }

    /// Returns what the promoter remembers as of this round.
    #[must_use]
    pub fn promoter_memory(&self) -> PromoterMemory {
        PromoterMemory { now: self.at, entries: self.promoter_memory.clone() }
    }

    /// Returns the number of voters with which the promoter will end, while it moves the votes to other servers.
    #[must_use]
    pub const fn voters_wanted(&self) -> Option<usize> {
        self.voters_wanted
    }

    /// Returns whether a member reports [distinct states](crate::health::MemberReport::distinct_states), so that the removal
    /// of a server may lose data.
    #[must_use]
    pub const fn replicas_differ(&self) -> bool {
        self.replicas_differ
    }

    /// The member with this id.
    #[must_use]
    pub fn server(&self, id: &ServerId) -> Option<&ServerState> {
        self.servers.get(id)
    }

    /// Groups the members that have this metadata key by its value. Each group is sorted by id.
    #[must_use]
    pub fn by_metadata(&self, key: &str) -> BTreeMap<&str, Vec<&ServerState>> {
        let mut groups: BTreeMap<&str, Vec<&ServerState>> = BTreeMap::new();
        for server in self.servers.values() {
            if let Some(value) = server.meta.get(key) {
                groups.entry(value).or_default().push(server);
            }
        }
        groups
    }

    /// How many voters are healthy.
    #[must_use]
    pub fn healthy_voters_count(&self) -> usize {
        let healthy = |id: &ServerId| self.server(id).is_some_and(ServerState::is_healthy_voter);
        // The leader is first regardless of health; after it, healthy voters precede unhealthy ones.
        let (first, others) = self.voters.split_at(self.voters.len().min(1));
        usize::from(first.iter().any(healthy)) + others.partition_point(healthy)
    }
}

/// A detail that is not JSON counts as a string.
fn read_details<T: DeserializeOwned>(details: &BTreeMap<String, String>) -> Result<T, serde_json::Error> {
    let value = |text: &str| serde_json::from_str(text).unwrap_or_else(|_| serde_json::Value::from(text));
    serde_json::from_value(details.iter().map(|(key, text)| (key.clone(), value(text))).collect())
}

/// One member of the configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServerState {
    /// Its id in the Raft configuration.
    pub id: ServerId,
    /// The last display name reported by the application; empty if there was none.
    pub name: Arc<str>,
    /// Its address in the Raft configuration.
    pub address: ServerAddress,
    /// The version it runs, the last that the application reported; empty when unknown.
    pub version: Arc<str>,
    /// The application's metadata about it.
    pub meta: Metadata,
    /// Whether the application knows it.
    pub known: bool,
    /// Its liveness according to the application; `Left` if the application does not know it, and `Unknown`
    /// while the application fails to list its servers. `Alive` instead of `Failed` while it persists new entries.
    pub node_status: NodeStatus,
    /// Whether it counts towards quorums.
    pub suffrage: Suffrage,
    /// Its Raft role.
    pub raft_state: RaftState,
    /// Until when it counts as joining (new, and still catching up) if it makes no further progress. A joining server
    /// is protected from removal.
    #[serde(default)]
    pub joining_until: Option<Time>,
    /// The role that the promoter assigns to it.
    pub node_type: NodeType,
    /// The newest measurement, which may be some rounds old.
    pub stats: ServerStats,
    /// When that measurement was made; `None` when there never was one.
    pub stats_at: Option<Time>,
    /// Whether it is healthy, since when, and why not.
    pub health: ServerHealth,
    /// When it becomes stable if it stays healthy; [`Time::NEVER`] while it is unhealthy.
    pub stable_at: Time,
    /// Until when it counts as flapping, and is promoted only if its vote is needed.
    #[serde(default)]
    pub flapping_until: Option<Time>,
    /// Its flap count. Each transition to unhealthy adds 1,000, and the count decays over time.
    #[serde(default)]
    pub flaps: u32,
    /// Why it is not a voter yet; `None` for a voter. In the state that is passed to the promoter, it is set only if
    /// the promoter or an operator override bars the server from voting or leading, and is then set for voters too.
    pub blocked_by: Option<BlockedBy>,
    /// Until when an autoscaler may terminate its machine, if that was listed.
    #[serde(default)]
    pub listed_until: Option<Time>,
    /// Its latency, and how that compares with the others'.
    #[serde(default)]
    pub measured: LatencyStats,
    /// Server details from the promoter.
    #[serde(default)]
    pub details: BTreeMap<String, String>,
}

impl ServerState {
    /// Returns its name for messages, or its id if it has no name.
    #[must_use]
    pub fn label(&self) -> &str {
        if self.name.is_empty() { self.id.as_str() } else { &self.name }
    }

    /// Whether it counts towards quorums.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.suffrage == Suffrage::Voter
    }

    /// Whether it is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.raft_state == RaftState::Leader
    }

    /// Whether it votes and is healthy.
    #[must_use]
    pub fn is_healthy_voter(&self) -> bool {
        self.is_voter() && self.health.healthy
    }

    /// Whether it is a healthy voter and not suspect.
    #[must_use]
    pub fn is_undoubted_voter(&self) -> bool {
        self.is_healthy_voter() && !self.health.is_suspect()
    }

    /// Whether it is a voter that replicates, and is unhealthy only because it cannot serve requests. It still helps to
    /// commit a repair.
    pub(crate) fn is_unready_voter(&self) -> bool {
        self.is_voter() && !self.health.healthy && self.health.failed_checks().all(HealthReason::is_unready)
    }

    /// Whether the application reports that it has left.
    pub(crate) fn has_left(&self) -> bool {
        self.known && self.node_status == NodeStatus::Left
    }

    /// Whether [`Promoter::may_vote`](crate::Promoter::may_vote) bars it, whatever becomes of the other servers.
    pub(crate) fn is_permanent_nonvoter(&self) -> bool {
        self.blocked_by.as_ref().is_some_and(|blocked| matches!(blocked.reason, Reason::NeverVotes { .. }))
    }

    /// Whether it is a healthy non-voter whose stabilization time has passed, and that neither an operator override
    /// nor the promoter rules out.
    #[must_use]
    pub fn is_promotable(&self, now: Time) -> bool {
        self.raft_state == RaftState::Nonvoter && self.is_stable(now) && !self.is_ruled_out()
    }

    /// Whether an operator override, a listing or the promoter bars it from voting. After a round, that is recorded only for
    /// non-voters.
    pub(crate) fn is_ruled_out(&self) -> bool {
        matches!(
            self.blocked_by.as_ref().map(|blocked| &blocked.reason),
            Some(
                Reason::NeverVotes { .. }
                    | Reason::Ineligible { .. }
                    | Reason::Cordoned { .. }
                    | Reason::Drained { .. }
                    | Reason::Maintenance { .. }
                    | Reason::Leaving { .. }
                    | Reason::Listed { .. }
            )
        )
    }

    /// Whether the promoter bars it from voting. After a round, that is recorded only for non-voters.
    pub(crate) fn never_votes(&self) -> bool {
        self.blocked_by.as_ref().is_some_and(|blocked| {
            matches!(blocked.reason, Reason::NeverVotes { .. } | Reason::Ineligible { may_vote: false, .. })
        })
    }

    /// Reads the promoter's details about this server, as [`details`](crate::promoter::details) wrote them.
    ///
    /// # Errors
    /// If a field is missing or has another type.
    pub fn details_as<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        read_details(&self.details)
    }

    /// Whether it is healthy and has been for long enough.
    #[must_use]
    pub fn is_stable(&self, now: Time) -> bool {
        self.health.healthy && now >= self.stable_at
    }

    /// Returns its measured sync time and round trip.
    #[must_use]
    pub const fn latency(&self) -> Latency {
        self.measured.latency
    }

    /// Returns whether it is an outlier: a server that is much slower than most voters, or cannot reach a member that
    /// another voter reaches. Prefer other servers as voters and as the leader.
    #[must_use]
    pub const fn is_outlier(&self) -> bool {
        self.measured.outlier_for.is_some()
    }

    /// Returns why it is an outlier, with the measurements.
    #[must_use]
    pub fn outlier_cause(&self) -> Option<String> {
        self.measured.outlier_cause.clone()
    }

    /// Returns how much longer it counts as joining, if it does.
    #[must_use]
    pub fn joining_for(&self, now: Time) -> Option<Duration> {
        self.joining_until.map(|until| until.since(now)).filter(|left| !left.is_zero())
    }

    /// The sort key for [`server_order`]: role, health, and time in that health state.
    const fn rank(&self) -> (u8, bool, u64) {
        let group = match self.raft_state {
            RaftState::Leader => 0,
            RaftState::Voter => 1,
            RaftState::None | RaftState::Nonvoter | RaftState::Staging => 2,
        };
        let since = self.health.stable_since.as_nanos();
        match self.health.healthy {
            true => (group, false, since),
            false => (group, true, u64::MAX - since),
        }
    }

    /// How much its health matters to the cluster.
    #[must_use]
    pub fn severity(&self) -> Severity {
        match (self.health.healthy, self.is_voter()) {
            (true, _) => Severity::Healthy,
            (false, true) if !self.health.is_unknown() => Severity::Degraded,
            (false, _) => Severity::Informational,
        }
    }
}

/// Sorts servers: the leader, then voters, then the rest. Within a group, healthy servers come first (longest
/// healthy first), then unhealthy ones (longest unhealthy last). Ties are broken by id.
///
/// The order of hashicorp/raft-autopilot's `SortServers`.
#[must_use]
pub fn server_order(a: &ServerState, b: &ServerState) -> Ordering {
    a.rank().cmp(&b.rank()).then_with(|| a.id.cmp(&b.id))
}

/// Sorts candidates for a vote or for leadership: suspects, flapping servers and outliers last, otherwise in [`server_order`].
pub(crate) fn candidate_order(a: &ServerState, b: &ServerState) -> Ordering {
    let drawbacks = |server: &ServerState| {
        (server.health.is_suspect(), server.flapping_until.is_some(), server.is_outlier())
    };
    drawbacks(a).cmp(&drawbacks(b)).then_with(|| server_order(a, b))
}
