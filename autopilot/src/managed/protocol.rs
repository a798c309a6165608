//! What the servers of a `ManagedRaft` exchange, as JSON. Servers of different releases must read it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_types::{LogIndex, ServerAddress, ServerId};
use serde::{Deserialize, Serialize};

use super::error::ManagedError;
use crate::model::{Finding, State};

/// The name of the [`raft::Service`] on the leader, which takes a [`Request`].
pub(super) const SERVICE: &str = "autopilot";
/// The name of the one on every server, which takes a [`Question`].
pub(super) const DIRECT_SERVICE: &str = "autopilot-server";
/// The code with which a leader refuses a request of a later release.
pub(super) const UNSUPPORTED: &str = "unsupported";
/// The code with which a leader refuses a new server that was given another cluster name.
pub(super) const OTHER_CLUSTER: &str = "other-cluster";

pub(super) type Tags = BTreeMap<String, String>;
pub(super) type Founders = BTreeMap<ServerId, ServerAddress>;

/// A request that names no server is about its caller.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "request", rename_all = "kebab-case")]
pub(super) enum Request {
    /// The response is an `Option<Joined>`, which has a value only if `wants_details`. Release 0.1.6 sends only the tags.
    Join {
        tags: Tags,
        #[serde(default)]
        cluster_name: Option<String>,
        #[serde(default)]
        wants_details: bool,
    },
    /// The caller has replaced its disk, and counts again.
    Returned,
    /// Adds the caller again after its join, if the leader can call it.
    RepeatJoin,
    /// Stores the tags of a member, and adds no server.
    StoreTags {
        tags: Tags,
    },
    AddServer {
        id: ServerId,
        address: ServerAddress,
    },
    Health,
    RemoveDeadServers,
    Stop {
        start_index: LogIndex,
    },
    Leave,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Joined {
    /// Whether it was a voter already, or was about to get its vote back.
    pub(super) had_vote: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "question", rename_all = "kebab-case")]
pub(super) enum Question {
    /// The response is `()`.
    Ping,
    /// The response is a [`FounderStatus`].
    Founding,
    /// The response is a [`Condition`]. Some member has `applied` the log up to here.
    Condition { applied: LogIndex },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct FounderStatus {
    pub(super) id: ServerId,
    /// The address that it advertises.
    pub(super) address: ServerAddress,
    /// The list that it was given, if any.
    pub(super) founders: Option<Founders>,
    /// Whether it has a log or a snapshot, or hears a leader.
    pub(super) has_cluster: bool,
    /// Whether it has anything at all, such as a vote.
    pub(super) has_state: bool,
    /// Whether it is still waiting for a cluster to call it. Release 0.1.6 sends neither this nor the fields below.
    #[serde(default)]
    pub(super) is_listening: bool,
    /// The member of a cluster that has called it.
    #[serde(default)]
    pub(super) called_by: Option<(ServerId, ServerAddress)>,
    #[serde(default)]
    pub(super) cluster_name: Option<String>,
    /// Those that it has given to `form_or_join`.
    #[serde(default)]
    pub(super) tags: Tags,
}

/// What a member reports about itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Condition {
    pub(super) applied: LogIndex,
    pub(super) not_ready: Option<String>,
    /// Its latest call to the server that asks.
    pub(super) call: Option<LeaderCall>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum LeaderCall {
    Took(Duration),
    Failed,
}

/// The response to a request is `Result<T, Failure>`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "failure", rename_all = "kebab-case")]
pub(super) enum Failure {
    Refused {
        code: String,
        message: String,
    },
    /// With `soon`, a retry within seconds may succeed.
    Waiting {
        code: String,
        message: String,
        soon: bool,
    },
    Unknown {
        cause: String,
    },
}

impl From<Failure> for ManagedError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused { code, message } => Self::Refused { code, message },
            Failure::Waiting { code, message, .. } => Self::Waiting { code, message },
            Failure::Unknown { cause } => Self::OutcomeUnknown { cause },
        }
    }
}

/// The leader's view of the cluster, from [`ManagedRaft::health`](crate::ManagedRaft::health).
/// *Requires feature `raft`.*
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterHealth {
    /// The leader's latest state, without the promoter's memory. Its times are on the leader's clock.
    pub state: Arc<State>,
    /// What needs an operator's attention.
    pub findings: Vec<Finding>,
    /// At most this much time had passed since the state was computed, when the call returned.
    pub age: Duration,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Departed {
    Left,
    Last,
}
