//! State shared by the key-value handlers.

use std::time::Duration;

use autopilot_node::internals::read;
use autopilot_node::{Controlled, Node};
use autopilot_operator::http::ApiError;
use autopilot_operator::http::params::Consistency;
use bytes::Bytes;
use parking_lot::Mutex;
use raft::ProposeError;

use super::timers::Timers;
use crate::kv::command::DecodeError;
use crate::kv::format;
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
    pub(super) async fn propose(&self, command: &Command) -> Result<Bytes, ApiError> {
        let bytes = command.encode();
        self.replicate(Command::decode(&bytes).map(|it| it.format()), bytes, Bytes::new()).await
    }

    pub(super) async fn propose_session(&self, command: &SessionCommand) -> Result<Bytes, ApiError> {
        let bytes = command.encode();
        self.replicate(SessionCommand::decode(&bytes).map(|_| command.format()), bytes, command.extensions())
            .await
    }

    /// Proposes an encoded command that `needs` a format, and raises the format for it if it changes something.
    async fn replicate(
        &self,
        needs: Result<u32, DecodeError>,
        bytes: Bytes,
        extensions: Bytes,
    ) -> Result<Bytes, ApiError> {
        // An undecodable command in the log would stop every server.
        let Ok(needs) = needs.inspect_err(
            |error| tracing::error!(%error, "a command that cannot be decoded is not replicated"),
        ) else {
            return Ok(Outcome::Unknown.encode());
        };
        if needs > 0 && needs > self.store.enforced_format() {
            let dry_run = || Ok(self.store.dry_run(bytes.clone()));
            if let (Some(response), _) =
                read::read(self.node.raft(), Consistency::Consistent, dry_run).await?
            {
                return Ok(response);
            }
            self.raise_format(needs).await?;
        }
        self.append(bytes, extensions).await
    }

    pub(super) async fn raise_format(&self, to: u32) -> Result<(), ApiError> {
        if to <= self.store.enforced_format() {
            return Ok(());
        }
        self.node.check_support(to).await.map_err(|hint| {
            let release = format::oldest_release(to);
            ApiError::Conflict(format!(
                "nothing was changed: this request needs release {release} or later on every server; {hint}"
            ))
        })?;
        // The first session raises the format by itself.
        if to == format::DETAILS {
            self.append(Command::raise_to_details().encode(), Bytes::new()).await?;
        }
        Ok(())
    }

    async fn append(&self, bytes: Bytes, extensions: Bytes) -> Result<Bytes, ApiError> {
        let applied =
            tokio::time::timeout(PROPOSE_TIMEOUT, self.node.raft().propose_with(bytes, extensions)).await;
        Ok(applied
            .map_err(|_| ProposeError::OutcomeUnknown { cause: "the request has timed out".into() })??
            .response)
    }
}
