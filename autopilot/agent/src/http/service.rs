//! State shared by the key-value handlers.

use std::time::Duration;

use autopilot_node::control::ControlStore;
use autopilot_node::{Controlled, Node};
use autopilot_operator::http::ApiError;
use bytes::Bytes;
use parking_lot::Mutex;
use raft::ProposeError;

use super::timers::Timers;
use crate::kv::command::DecodeError;
use crate::kv::limits::{FORMAT_LONG_KEYS, SHORT_KEY_BYTES_MAX};
use crate::kv::session_command::SessionCommand;
use crate::kv::{Command, KvStore, Outcome};

/// After this timeout, the outcome of a proposal is unknown.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Service {
    /// The server. `Controlled` means that the store also holds autopilot's replicated state.
    pub(super) node: Node<Controlled<KvStore>>,
    pub(super) store: KvStore,
    /// The leader's timers for session expiry and lock delays.
    pub(super) timers: Mutex<Timers>,
}

impl Service {
    /// Replicates a command and returns the state machine's response.
    pub(super) async fn propose(&self, command: &Command) -> Result<Bytes, ApiError> {
        self.check_key_length(command.longest_key()).await?;
        let bytes = command.encode();
        self.replicate(Command::decode(&bytes).err(), bytes, Bytes::new()).await
    }

    pub(super) async fn propose_session(&self, command: &SessionCommand) -> Result<Bytes, ApiError> {
        self.check_key_length(command.longest_key()).await?;
        let bytes = command.encode();
        self.replicate(SessionCommand::decode(&bytes).err(), bytes, command.extensions()).await
    }

    /// Refuses a long key unless every server supports the data format (the version of the commands) that allows it. An
    /// earlier version would halt on such a command.
    async fn check_key_length(&self, bytes: usize) -> Result<(), ApiError> {
        if bytes <= SHORT_KEY_BYTES_MAX || self.store.format_in_use() >= FORMAT_LONG_KEYS {
            return Ok(());
        }
        self.node.check_support(FORMAT_LONG_KEYS).await.map_err(|hint| {
            ApiError::Conflict(format!(
                "nothing was changed: a key above {SHORT_KEY_BYTES_MAX} bytes needs support on every server; {hint}"
            ))
        })
    }

    /// Proposes an encoded command, unless it is `undecodable`. `extensions` is opaque metadata for its log entry.
    async fn replicate(
        &self,
        undecodable: Option<DecodeError>,
        bytes: Bytes,
        extensions: Bytes,
    ) -> Result<Bytes, ApiError> {
        // An undecodable command in the log would stop every server.
        if let Some(error) = undecodable {
            tracing::error!(%error, "a command that cannot be decoded is not replicated");
            return Ok(Outcome::Unknown.encode());
        }
        let applied =
            tokio::time::timeout(PROPOSE_TIMEOUT, self.node.raft().propose_with(bytes, extensions)).await;
        Ok(applied.map_err(|_| ProposeError::OutcomeUnknown)??.response)
    }
}
