//! Reads and changes the control state.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::settings::{AutopilotSettings, Policy, PromoterKind, Rules};
use bytes::Bytes;
use raft::{ProposeError, Raft};

use super::command::ControlCommand;
use super::encoding::Outcome;
use super::state::ControlState;
use super::store::ControlStore;

/// Marks a log entry as a control command, in the entry's extensions. Not used if the application's state machine
/// stores the control state itself.
pub const CONTROL_MARKER: &[u8] = b"APc1";
/// After this time the outcome of a proposal counts as unknown.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct Control {
    pub(crate) raft: Raft,
    pub(crate) store: Arc<dyn ControlStore>,
    /// The extensions that the state machine expects of a control command.
    pub(crate) extensions: Bytes,
    /// Applies while the cluster has no policy.
    pub(crate) promoter: PromoterKind,
}

impl Control {
    pub(crate) fn state(&self) -> ControlState {
        self.store.control()
    }

    pub(crate) fn rules(&self) -> Rules {
        let state = self.state();
        let settings = state.autopilot.map(|stored| stored.value.clone()).unwrap_or_default();
        Rules::new(settings, state.policy.as_deref().cloned().unwrap_or_default(), self.promoter)
    }

    /// Replicates a command. Only the leader can.
    pub(crate) async fn propose(&self, command: &ControlCommand) -> Result<Outcome, ProposeError> {
        let bytes = command.encode();
        // An undecodable command in the log would stop every server.
        if let Err(error) = ControlCommand::decode(&bytes) {
            tracing::error!(%error, "a command that cannot be decoded is not replicated");
            return Ok(Outcome::Unknown);
        }
        self.propose_encoded(bytes).await
    }

    pub(crate) async fn propose_encoded(&self, bytes: Bytes) -> Result<Outcome, ProposeError> {
        let applied =
            tokio::time::timeout(PROPOSE_TIMEOUT, self.raft.propose_with(bytes, self.extensions.clone()))
                .await;
        Ok(Outcome::decode(
            &applied
                .map_err(|_| ProposeError::OutcomeUnknown { cause: "the request has timed out".into() })??
                .response,
        ))
    }

    /// Stores a configuration if the current one has this modify index (compare-and-set), and returns whether it did.
    pub(crate) async fn configure(
        &self,
        settings: AutopilotSettings,
        policy: Policy,
        index: u64,
    ) -> Result<bool, ProposeError> {
        let command =
            ControlCommand::Configure { settings: settings.into(), policy: policy.into(), cas: Some(index) };
        Ok(self.propose(&command).await? == Outcome::Applied)
    }

    /// Keeps this generation of a removed server out of the cluster; 0 readmits the server. Idempotent.
    pub(crate) async fn exclude_server(&self, id: &str, generation: u64) -> Result<(), ProposeError> {
        self.propose(&ControlCommand::KeepOut { id: id.to_owned(), life: generation }).await.map(drop)
    }
}
