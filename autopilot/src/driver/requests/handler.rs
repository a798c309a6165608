//! What the handlers of all requests have in common.

use std::sync::Arc;

use raft_types::{LogIndex, ServerId};

use crate::core::{Evidence, Mode, Purpose, Record, RecordedRound};
use crate::driver::handle::command::Caller;
use crate::driver::state::change::{Change, ChangeRequest, Precondition};
use crate::driver::task::Task;
use crate::model::RequestError;
use crate::model::{ClusterError, InputsHash, Reason, State};

/// The task, while it handles one request.
pub(crate) struct Handler<'a> {
    pub(crate) task: &'a mut Task,
    pub(crate) caller: Caller,
}

impl Handler<'_> {
    /// Checks that this server is the leader, since only the leader knows the overrides. Runs a round if the
    /// ledger is not loaded or the state is empty: the next leader would reject a ledger without members as
    /// belonging to another cluster, and its overrides would be lost.
    pub(super) async fn ensure_ready(&mut self) -> Result<(), RequestError> {
        self.task.cx.leader_view().await?;
        let no_members = |this: &Self| this.task.cx.state().is_empty();
        if self.task.ledger.load_error().is_some() || no_members(self) {
            self.observe().await?;
        }
        match self.task.ledger.load_error() {
            Some(why) => Err(RequestError::LedgerUnread { why: why.clone() }),
            None if no_members(self) => {
                Err(ClusterError::Unavailable { reason: String::from("the engine reports no members") }
                    .into())
            }
            None => Ok(()),
        }
    }

    /// Ensures that the ledger is loaded. Before that, an empty list of overrides or removed servers would be wrong.
    pub(super) async fn ensure_ledger_loaded(&mut self) -> Result<(), RequestError> {
        if self.task.ledger.load_error().is_some() { self.ensure_ready().await } else { Ok(()) }
    }

    /// Runs a round to get a fresh observation for a request. Fails unless this server is the leader.
    pub(super) async fn observe_as_leader(&mut self) -> Result<Observation, ClusterError> {
        self.observe().await?;
        let Some(round) = self.task.cx.recent_rounds.newest_round().cloned() else {
            return Err(ClusterError::Unavailable {
                reason: String::from("the cluster state is not known yet"),
            });
        };
        let view = &round.record.inputs.view;
        if !self.task.cx.leads(view) {
            return Err(ClusterError::NotLeader { leader: view.leader.clone() });
        }
        let state = self.task.cx.state();
        Ok(Observation { record: round.record, evidence: round.evidence, state })
    }

    /// Runs the last safety check of a requested change, with a probe if it needs one. A forced request skips it.
    pub(super) async fn check_safety(&mut self, state: &State, purpose: Purpose) -> Result<(), Reason> {
        if self.caller.skip_safety_check {
            return Ok(());
        }
        let probe = if purpose.needs_probe(state) {
            self.task.prober.run(&mut self.task.cx, purpose.clone()).await
        } else {
            None
        };
        purpose.check(state, &self.task.cx.overrides.active, probe.as_ref(), self.task.cx.now())
    }

    /// Publishes the state after a change. If that fails, the next update does it.
    pub(super) async fn refresh_state(&mut self) {
        let _ = self.observe().await;
    }

    /// Runs a round that chooses no step, publishes it and notifies the application.
    pub(super) async fn observe(&mut self) -> Result<(), ClusterError> {
        self.task.run_round(Mode::Watch).await?;
        self.task.cx.notify_application().await;
        Ok(())
    }

    pub(super) async fn submit(
        &mut self,
        change: Change,
        reason: Reason,
        precondition: Precondition,
    ) -> Result<Option<LogIndex>, ClusterError> {
        let request = ChangeRequest { change, reason, by: self.caller.by.clone(), precondition };
        self.task.submitter.submit(&mut self.task.cx, request).await
    }

    pub(super) async fn store_tombstones(&mut self) {
        self.task.ledger.store_tombstones(&mut self.task.cx).await;
    }

    pub(super) async fn store_overrides(&mut self) -> Result<(), RequestError> {
        self.task.ledger.store_overrides(&mut self.task.cx).await
    }
}

/// The observation that a request is decided on.
#[derive(Clone)]
pub(super) struct Observation {
    pub(super) record: Arc<Record>,
    pub(super) evidence: Arc<Evidence>,
    pub(super) state: Arc<State>,
}

impl Observation {
    /// Requires a committed configuration. Another leader could replace an uncommitted one at the same index,
    /// and the index would no longer identify it.
    pub(super) fn precondition(&self) -> Result<Precondition, ClusterError> {
        let view = &self.record.inputs.view;
        let index = view.configuration_index;
        match view.configuration_committed && !view.configuration.is_joint() {
            true => Ok(Precondition { index, inputs: self.hash() }),
            false => Err(ClusterError::ChangeInProgress { index }),
        }
    }

    pub(super) fn hash(&self) -> Option<InputsHash> {
        let (record, evidence) = (Arc::clone(&self.record), Arc::clone(&self.evidence));
        Some(RecordedRound { record, evidence, settings: None }.inputs_hash())
    }

    pub(super) fn leads(&self, id: &ServerId) -> bool {
        self.record.inputs.view.leader.as_ref() == Some(id)
    }
}
