//! The interface common to all supported openraft versions.

#![allow(unreachable_pub, reason = "used in public bounds, but must not be nameable from other crates")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use async_trait::async_trait;
use autopilot::membership::EntryId;
use autopilot::{Capabilities, ClusterError, LogIndex, Term};

/// `openraft::Raft` of some version.
#[async_trait]
pub trait RaftApi: Clone + Send + Sync + 'static {
    type Id: Clone + Ord + Display + Send + Sync + 'static;
    type Node: Send + Sync + 'static;
    type Request: Send + 'static;

    /// Whether a blank entry can be appended. If not, the built-in no-op repeats the membership entry.
    const BLANK_ENTRIES: bool;

    fn capabilities() -> Capabilities;

    /// `None` if this version reports no contacts, so that heartbeats do not matter.
    fn heartbeat_interval(&self) -> Option<Duration> {
        None
    }

    /// Fails once the server has stopped or its core has panicked.
    fn status(&self) -> Result<RaftStatus<Self::Id, Self::Node>, ClusterError>;

    async fn linearizable_read(&self) -> Result<(), ClusterError>;

    /// Commits the application's no-op, or the built-in one.
    async fn commit_noop(&self, request: Option<Self::Request>) -> Result<(), ClusterError>;

    /// Returns once the uniform configuration is committed.
    async fn change(
        &self,
        change: Change<Self::Id, Self::Node>,
        expected_index: LogIndex,
    ) -> Result<LogIndex, ClusterError>;

    async fn begin_transfer(&self, to: Self::Id) -> Result<(), ClusterError>;
}

/// A snapshot of the metrics. An entry's term may be zero unless it is the current term.
#[derive(Debug)]
pub struct RaftStatus<Id, Node> {
    pub id: Id,
    pub term: Term,
    pub leader: Option<Id>,
    pub is_leader: bool,
    pub last: LogIndex,
    /// The last entry that was deleted after a snapshot.
    pub purged: Option<LogIndex>,
    pub applied: EntryId,
    pub configuration: EntryId,
    /// Two sets while the configuration is joint, the new one last.
    pub voters: Vec<BTreeSet<Id>>,
    pub nodes: BTreeMap<Id, Node>,
    /// The last durable entry of the leader and of each member that has responded to it.
    pub matched: BTreeMap<Id, EntryId>,
    /// The time since each member last responded, if openraft reports it.
    pub contacts: Option<BTreeMap<Id, Duration>>,
}

impl<Id: Ord, Node> RaftStatus<Id, Node> {
    /// The members that the log alone cannot bring up to date, as far as the leader knows. They may be down.
    pub(crate) fn needing_snapshot(&self) -> impl Iterator<Item = &Id> {
        let behind = |id: &&Id| self.matched.get(id).map(|entry| entry.index) < self.purged;
        self.nodes.keys().filter(|id| self.is_leader && **id != self.id).filter(behind)
    }

    pub(crate) fn is_joint(&self) -> bool {
        self.voters.len() > 1
    }

    pub(crate) fn configuration_applied(&self) -> bool {
        self.applied.index >= self.configuration.index
    }
}

#[derive(Debug)]
pub enum Change<Id, Node> {
    AddLearner(Id, Node),
    RemoveLearner(Id),
    /// With `retain`, demoted voters stay as learners. With both sets empty, the change moves from a joint
    /// configuration to the final one.
    Voters {
        promote: BTreeSet<Id>,
        demote: BTreeSet<Id>,
        retain: bool,
    },
}

/// A core that panics closes the metrics channel and leaves the last metrics in it.
pub(crate) fn crashed() -> ClusterError {
    unavailable("the openraft core has crashed")
}

pub(crate) fn unavailable(error: impl Display) -> ClusterError {
    ClusterError::Unavailable { reason: error.to_string() }
}

/// A voter change has two steps, and openraft's errors do not say which one failed.
pub(crate) fn outcome_unknown(error: impl Display) -> ClusterError {
    ClusterError::OutcomeUnknown { reason: error.to_string() }
}
