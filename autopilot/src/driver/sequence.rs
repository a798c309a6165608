//! Executes the I/O that a [`Sequence`] asks for, either for one update or for one requested step.

use raft_types::LogIndex;

use super::state::change::{Change, ChangeRequest, Precondition};
use super::state::context::Task;
use crate::core::{Mode, Operation, Outcome, Published, RecordedRound, Sequence, Trigger};
use crate::model::{Actor, ClusterError, EventKind, PlannedStep, Reason};

impl Task {
    /// Runs one update. It may change membership only if a reconciliation is due.
    pub(super) async fn run_update(&mut self, trigger: Trigger) {
        let sequence = {
            let (state, plan) = self.latest_state_and_plan();
            let latest = Published::new(self.now(), &state, &plan, &self.overrides, &self.conditions);
            Sequence::update(&mut self.loop_state, trigger, latest)
        };
        // A refusal or failure has been logged and published.
        let _ = self.run_sequence(sequence, &Actor::AUTOPILOT, false).await;
    }

    /// Executes, on request, the step that the latest round chose in this mode, and waits for the outcome.
    ///
    /// # Errors
    /// Why the step was deferred or failed. It may still take effect if its outcome in Raft is unknown.
    pub(super) async fn execute_step(
        &mut self,
        planned: PlannedStep,
        mode: Mode,
        actor: &Actor,
    ) -> Result<Option<LogIndex>, Reason> {
        self.run_sequence(Sequence::step(planned, mode), actor, mode == Mode::Reconcile).await
    }

    /// Returns the index of the configuration that the sequence created, if any. If an operator approved the step, it
    /// proceeds even while automatic changes are paused or disabled.
    async fn run_sequence(
        &mut self,
        mut sequence: Sequence,
        actor: &Actor,
        operator_approved: bool,
    ) -> Result<Option<LogIndex>, Reason> {
        let (mut outcome, mut index) = (Outcome::Done, None);
        while let Some(operation) = self.next_operation(&mut sequence, &outcome) {
            outcome = Outcome::Done;
            match operation {
                Operation::Round(_) if operator_approved => {
                    outcome = outcome_of(self.run_approved_round().await);
                }
                Operation::Round(mode) => outcome = outcome_of(self.run_round(mode).await),
                Operation::Notify => self.notify_application().await,
                Operation::Probe(_) if self.skip_safety_check => {}
                Operation::Probe(purpose) => {
                    outcome = self.run_probe(purpose).await.map_or(outcome, Outcome::Probed);
                }
                Operation::Defer { planned: PlannedStep { step, .. }, reason, refused } => {
                    self.defer_step(&reason);
                    if refused {
                        self.emit(self.new_event(EventKind::Refused, step.id().clone(), reason));
                    } else {
                        tracing::info!(%step, %reason, "step deferred");
                    }
                }
                Operation::Perform(planned) => {
                    outcome =
                        outcome_of(self.submit_step(planned, actor).await.map(|new_index| index = new_index));
                }
                Operation::StoreLedger => {
                    if let Some(PlannedStep { step, reason }) = sequence.next_transfer() {
                        self.audit_transfer(step.id(), reason, actor);
                    }
                    self.try_store_ledger().await;
                }
                Operation::FinishJointChange => self.finish_joint_change().await,
                Operation::BeginPeriodicProbe => self.begin_periodic_probe().await,
            }
        }
        sequence.refusal().cloned().map_or(Ok(index), Err)
    }

    fn next_operation(&mut self, sequence: &mut Sequence, outcome: &Outcome) -> Option<Operation> {
        let (state, plan) = self.latest_state_and_plan();
        let latest = Published::new(self.now(), &state, &plan, &self.overrides, &self.conditions);
        sequence.next(&mut self.loop_state, latest, outcome)
    }

    async fn submit_step(
        &mut self,
        planned: PlannedStep,
        actor: &Actor,
    ) -> Result<Option<LogIndex>, ClusterError> {
        let PlannedStep { step, reason } = planned;
        let inputs = self.recent_rounds.newest_round().map(RecordedRound::inputs_hash);
        let precondition = Precondition { index: self.shared.plan.borrow().configuration_index, inputs };
        let request = ChangeRequest { change: Change::Step(step), reason, by: actor.clone(), precondition };
        self.submit_change(request).await
    }

    async fn finish_joint_change(&mut self) {
        let (started_at, index) = (self.now(), self.shared.state.borrow().configuration_index);
        tracing::info!(%index, "finishing an abandoned joint configuration");
        if let Err(error) = self.external.finish_joint_change().await {
            tracing::warn!(%index, %error, "failed to finish the joint configuration");
        }
        self.record_busy_time(started_at, self.external.intervals.change);
    }
}

fn outcome_of<T>(result: Result<T, ClusterError>) -> Outcome {
    match result {
        Ok(_) => Outcome::Done,
        Err(error) => Outcome::Failed(Reason::EngineRefused { error: error.to_string() }),
    }
}
