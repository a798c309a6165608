//! Carries out the operations of a [`Sequence`], for one tick of the control loop (an update) or for one requested
//! step. The operations are to run a round, which computes the state and chooses a step; to confirm the step with a
//! probe (a test write); to perform it; and to store the ledger, the state that survives a failover.

use raft_types::LogIndex;

use super::change::{Change, ChangeRequest, Precondition};
use super::state::Task;
use crate::core::{Mode, Operation, Outcome, Published, Sequence, Trigger};
use crate::model::{Actor, ClusterError, EventKind, PlannedStep, Reason};

impl Task {
    /// Runs one update, which also reconciles if that is due.
    pub(super) async fn update(&mut self, trigger: Trigger) {
        let sequence = {
            let (state, plan) = self.latest();
            let latest = Published::new(self.now(), &state, &plan, &self.overrides, &self.conditions);
            Sequence::update(&mut self.run, trigger, latest)
        };
        // A refusal or failure has been logged and published.
        let _ = self.run_sequence(sequence, &Actor::AUTOPILOT, false).await;
    }

    /// Executes, on request, the step that the latest round chose in this mode, and waits for the outcome.
    ///
    /// # Errors
    /// Why the step was deferred or failed. It may still take effect if its outcome in Raft is unknown.
    pub(super) async fn execute(
        &mut self,
        planned: PlannedStep,
        mode: Mode,
        by: &Actor,
    ) -> Result<Option<LogIndex>, Reason> {
        self.run_sequence(Sequence::step(planned, mode), by, mode == Mode::Reconcile).await
    }

    /// Returns the index of the configuration that the sequence created, if any. If an operator `approved` its step,
    /// its rounds ignore a pause.
    async fn run_sequence(
        &mut self,
        mut sequence: Sequence,
        by: &Actor,
        approved: bool,
    ) -> Result<Option<LogIndex>, Reason> {
        let (mut outcome, mut index) = (Outcome::Done, None);
        while let Some(operation) = self.next_operation(&mut sequence, &outcome) {
            outcome = Outcome::Done;
            match operation {
                Operation::Round(_) if approved => outcome = outcome_of(self.approved_round().await),
                Operation::Round(mode) => outcome = outcome_of(self.plan_round(mode).await),
                Operation::Notify => self.notify().await,
                Operation::Probe(_) if self.forced => {}
                Operation::Probe(purpose) => {
                    outcome = self.probe(purpose).await.map_or(outcome, Outcome::Probed);
                }
                Operation::Defer { planned: PlannedStep { step, .. }, reason, refused } => {
                    tracing::warn!(%step, %reason, "step deferred");
                    self.defer_step(&reason);
                    if refused {
                        self.emit(self.event(EventKind::Refused, step.id().clone(), reason));
                    }
                }
                Operation::Perform(planned) => {
                    outcome = outcome_of(self.perform(planned, by).await.map(|new_index| index = new_index));
                }
                Operation::StoreLedger => self.try_store_ledger().await,
                Operation::FinishJointChange => self.finish_joint_change().await,
                Operation::BeginPeriodicProbe => self.begin_periodic_probe().await,
            }
        }
        sequence.refusal().cloned().map_or(Ok(index), Err)
    }

    fn next_operation(&mut self, sequence: &mut Sequence, outcome: &Outcome) -> Option<Operation> {
        let (state, plan) = self.latest();
        let latest = Published::new(self.now(), &state, &plan, &self.overrides, &self.conditions);
        sequence.next(&mut self.run, latest, outcome)
    }

    async fn perform(&mut self, planned: PlannedStep, by: &Actor) -> Result<Option<LogIndex>, ClusterError> {
        let PlannedStep { step, reason } = planned;
        let inputs = self.records.newest().map(|record| record.inputs.hash_of_all());
        let precondition = Precondition { index: self.shared.plan.borrow().configuration_index, inputs };
        self.change(ChangeRequest { change: Change::Step(step), reason, by: by.clone(), precondition }).await
    }

    async fn finish_joint_change(&mut self) {
        let (started_at, index) = (self.now(), self.shared.state.borrow().configuration_index);
        tracing::info!(%index, "finishing an abandoned joint configuration");
        if let Err(error) = self.ports.finish_joint_change().await {
            tracing::warn!(%index, %error, "failed to finish the joint configuration");
        }
        self.was_busy(started_at, self.ports.intervals.change);
    }
}

fn outcome_of<T>(result: Result<T, ClusterError>) -> Outcome {
    match result {
        Ok(_) => Outcome::Done,
        Err(error) => Outcome::Failed(Reason::EngineRefused { error: error.to_string() }),
    }
}
