//! What the versions of openraft have in common.

#![allow(unreachable_pub, reason = "public bounds name these, and nobody outside may")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use async_trait::async_trait;
use autopilot::{Capabilities, ClusterError, EntryId, LogIndex, Term};

/// `openraft::Raft` of some version.
#[async_trait]
pub trait Engine: Clone + Send + Sync + 'static {
    type Id: Clone + Ord + Display + Send + Sync + 'static;
    type Node: Send + Sync + 'static;

    fn capabilities() -> Capabilities;

    /// Fails once the server has stopped.
    fn seen(&self) -> Result<Seen<Self::Id, Self::Node>, ClusterError>;

    async fn linearizable_read(&self) -> Result<(), ClusterError>;

    /// Returns once the uniform configuration is committed.
    async fn change(
        &self,
        change: Change<Self::Id, Self::Node>,
        on: LogIndex,
    ) -> Result<LogIndex, ClusterError>;

    async fn begin_transfer(&self, to: Self::Id) -> Result<(), ClusterError>;
}

/// The metrics of one moment. The term of an entry may be zero where it is not the present one.
#[derive(Debug)]
pub struct Seen<Id, Node> {
    pub id: Id,
    pub term: Term,
    pub leader: Option<Id>,
    pub leads: bool,
    pub last: LogIndex,
    pub applied: EntryId,
    pub configuration: EntryId,
    /// Two sets while the configuration is joint, the new one last.
    pub voters: Vec<BTreeSet<Id>>,
    pub nodes: BTreeMap<Id, Node>,
    /// Of those who have answered this leader.
    pub matched: BTreeMap<Id, EntryId>,
    /// How long ago each answered, where openraft tells.
    pub contacts: Option<BTreeMap<Id, Duration>>,
}

#[derive(Debug)]
pub enum Change<Id, Node> {
    AddLearner(Id, Node),
    RemoveLearner(Id),
    /// With `retain`, those who lose their vote stay as learners. With both sets empty, a joint configuration
    /// is left.
    Votes {
        gain: BTreeSet<Id>,
        lose: BTreeSet<Id>,
        retain: bool,
    },
}

pub(crate) fn unavailable(error: impl Display) -> ClusterError {
    ClusterError::Unavailable { reason: error.to_string() }
}

/// A change of voters has two steps, and no error of openraft says after which one it came.
pub(crate) fn unknown(error: impl Display) -> ClusterError {
    ClusterError::OutcomeUnknown { reason: error.to_string() }
}
