//! The capabilities of the engine, and its view of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use raft_types::{Configuration, EntryId, LogIndex, ServerId, Term};
use serde::{Deserialize, Serialize};

use super::ServerStats;

/// The features that a Raft engine supports. The default is all except `atomic`.
/// *For authors of engines.*
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Capabilities {
    /// Non-voting members.
    pub nonvoters: bool,
    /// Demoting a voter to a non-voter.
    pub demotion: bool,
    /// Leadership transfer to a chosen voter.
    pub transfer: bool,
    /// Rejecting a change if the configuration has changed since it was planned.
    pub compare_and_set: bool,
    /// Changing several members atomically.
    #[serde(default)]
    pub atomic: bool,
}

impl Default for Capabilities {
    fn default() -> Self {
        Self { nonvoters: true, demotion: true, transfer: true, compare_and_set: true, atomic: false }
    }
}

/// A cluster as one server sees it.
/// *For authors of engines.*
///
/// The view of a leader with one follower:
///
/// ```
/// use std::time::Duration;
///
/// use autopilot::health::ServerStats;
/// use autopilot::membership::{Configuration, EntryId};
/// use autopilot::{ClusterView, LogIndex, Server, Term};
///
/// let durable = |index, contact| ServerStats {
///     last_contact: Some(contact),
///     last_term: Term(3),
///     last_index: LogIndex(index),
/// };
/// let view = ClusterView {
///     id: "n1".into(),
///     term: Term(3),
///     leader: Some("n1".into()),
///     is_leader: true,
///     ready: true, // it has committed an entry of its own term
///     configuration: Configuration::new(vec![Server::voter("n1", "a:8300"), Server::nonvoter("n2", "b:8300")]),
///     configuration_index: LogIndex(7),
///     configuration_committed: true,
///     last: EntryId::new(3, 120), // the end of its own log
///     stats: [
///         ("n1".into(), durable(120, Duration::ZERO)),
///         ("n2".into(), durable(118, Duration::from_millis(40))),
///     ]
///     .into(),
///     installing: Default::default(),
/// };
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterView {
    /// The local server.
    pub id: ServerId,
    /// The current term.
    pub term: Term,
    /// The leader, if known.
    pub leader: Option<ServerId>,
    /// Whether the local server is the leader.
    pub is_leader: bool,
    /// Whether the leader has committed an entry of its own term, before which it may not change members.
    pub ready: bool,
    /// The current configuration.
    pub configuration: Configuration,
    /// The log index of the configuration, used for compare-and-set.
    pub configuration_index: LogIndex,
    /// Whether it is committed. While it is not, no other change can be made.
    pub configuration_committed: bool,
    /// The last entry of the server's own log.
    pub last: EntryId,
    /// Replication statistics per member. The leader's own entry holds its last durable index; without one, its
    /// whole log counts as durable. Omit members that could not be measured.
    pub stats: BTreeMap<ServerId, ServerStats>,
    /// The members that are receiving a snapshot, and whose logs are therefore not expected to advance.
    #[serde(default)]
    pub installing: BTreeSet<ServerId>,
}

impl ClusterView {
    /// Returns whether this server is the leader of `term`.
    pub(crate) fn leads_in(&self, term: Term) -> bool {
        self.is_leader && self.term == term
    }

    /// Returns whether no membership change is under way.
    pub(crate) fn is_settled(&self) -> bool {
        self.configuration_committed && !self.configuration.is_joint()
    }
}
