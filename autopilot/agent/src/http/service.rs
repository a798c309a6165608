//! State shared by the key-value handlers.

use std::time::Duration;

use autopilot_node::{Controlled, Node};
use bytes::Bytes;
use parking_lot::Mutex;
use raft::ProposeError;

use super::timers::Timers;
use crate::kv::command::DecodeError;
use crate::kv::session_command::SessionCommand;
use crate::kv::{Command, KvStore, Outcome};

/// After this timeout, the outcome of a proposal is unknown.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Service {
    pub(super) node: Node<Controlled<KvStore>>,
    pub(super) store: KvStore,
    pub(super) timers: Mutex<Timers>,
}

impl Service {
    /// Replicates a command and returns the state machine's response.
    pub(super) async fn propose(&self, command: &Command) -> Result<Bytes, ProposeError> {
        let bytes = command.encode();
        self.replicate(Command::decode(&bytes).err(), bytes).await
    }

    pub(super) async fn propose_session(&self, command: &SessionCommand) -> Result<Bytes, ProposeError> {
        let bytes = command.encode();
        self.replicate(SessionCommand::decode(&bytes).err(), bytes).await
    }

    async fn replicate(&self, undecodable: Option<DecodeError>, bytes: Bytes) -> Result<Bytes, ProposeError> {
        // An undecodable command in the log would stop every server.
        if let Some(error) = undecodable {
            tracing::error!(%error, "a command that cannot be decoded is not replicated");
            return Ok(Outcome::Unknown.encode());
        }
        let applied = tokio::time::timeout(PROPOSE_TIMEOUT, self.node.raft().propose(bytes)).await;
        Ok(applied.map_err(|_| ProposeError::OutcomeUnknown)??.response)
    }
}
