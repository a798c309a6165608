//! What a `ManagedRaft` and its leader exchange, as JSON. Servers of different releases must read it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_types::{ServerAddress, ServerId};
use serde::{Deserialize, Serialize};

use super::error::ManagedError;
use crate::model::{Finding, State};

/// The name of the [`raft::Service`].
pub(super) const SERVICE: &str = "autopilot";

/// A request that names no server is about its caller.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "request", rename_all = "kebab-case")]
pub(super) enum Request {
    Join { tags: BTreeMap<String, String> },
    AddServer { id: ServerId, address: ServerAddress },
    Health,
    RemoveDeadServers,
    Stop,
    Leave,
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

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Departed {
    Left,
    Last,
}
