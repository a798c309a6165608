//! State shared by the key-value handlers.

use std::time::Duration;

use autopilot_node::{Controlled, Node};
use autopilot_operator::http::ApiError;
use bytes::Bytes;
use raft::ProposeError;

use crate::kv::{Command, KvStore, Outcome};

/// After this timeout, the outcome of a proposal is unknown.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Not a 404, with which Consul's client libraries would let every candidate believe that it holds the lock.
pub(super) const NO_SESSIONS: ApiError = ApiError::NotImplemented(
    "sessions and locks are not supported: no lock was acquired, so the client must not act as the leader; use cas \
     instead",
);

pub(super) struct Service {
    pub(super) node: Node<Controlled<KvStore>>,
    pub(super) store: KvStore,
}

impl Service {
    /// Replicates a command and returns the state machine's response.
    pub(super) async fn propose(&self, command: &Command) -> Result<Bytes, ProposeError> {
        let bytes = command.encode();
        // An undecodable command in the log would stop every server.
        if let Err(error) = Command::decode(&bytes) {
            tracing::error!(%error, "a command that cannot be decoded is not replicated");
            return Ok(Outcome::Unknown.encode());
        }
        let applied = tokio::time::timeout(PROPOSE_TIMEOUT, self.node.raft().propose(bytes)).await;
        Ok(applied.map_err(|_| ProposeError::OutcomeUnknown)??.response)
    }
}
