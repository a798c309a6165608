//! The order of operations in an update, which is one tick of the control loop.
//!
//! An update runs a round, confirms its step with a probe, performs the step, and stores the ledger.
//!
//! The tokio driver and the simulator only carry the operations out, so both run the same logic.

use raft_types::{LogIndex, Time};

use super::run::{Run, Trigger};
use crate::core::explain::conditions::Conditions;
use crate::core::input::inputs::Mode;
use crate::core::safety::gate::Purpose;
use crate::core::safety::probe::Probe;
use crate::model::{Overrides, Plan, PlannedStep, Reason, State, Step};

/// What the caller of [`Sequence::next`] must do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// Gather inputs, run a round and publish it.
    Round(Mode),
    /// Pass the latest state and the events to the application.
    Notify,
    /// Run a probe to its end.
    Probe(Purpose),
    /// Report that the step is not taken now.
    Defer {
        /// The step that the round chose.
        planned: PlannedStep,
        /// Why it is not taken.
        reason: Reason,
        /// Whether a probe rejected the step, which the caller reports as an event.
        refused: bool,
    },
    /// Submit the step to Raft, on the configuration of the latest plan, and wait for the outcome.
    Perform(PlannedStep),
    /// Have the application store the ledger.
    StoreLedger,
    /// Ask Raft to leave its joint configuration.
    FinishJointChange,
    /// Begin the periodic probe if it is due, without waiting for its end.
    BeginPeriodicProbe,
}

/// The result of the previous [`Operation`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Outcome {
    /// It completed, or there was none.
    Done,
    /// A round or a step failed.
    Failed(Reason),
    /// A probe ended.
    Probed(Probe),
}

/// What the latest round published, and the current time.
#[derive(Clone, Copy, Debug)]
pub struct Published<'a> {
    now: Time,
    state: &'a State,
    plan: &'a Plan,
    overrides: &'a Overrides,
    conditions: &'a Conditions,
}

impl<'a> Published<'a> {
    /// Collects the values.
    #[must_use]
    pub const fn new(
        now: Time,
        state: &'a State,
        plan: &'a Plan,
        overrides: &'a Overrides,
        conditions: &'a Conditions,
    ) -> Self {
        Self { now, state, plan, overrides, conditions }
    }
}

/// One update, or the execution of one step. Call [`Sequence::next`] until it returns `None`.
#[derive(Clone, Debug)]
pub struct Sequence {
    stage: Stage,
    /// `None` if the sequence only executes a step.
    trigger: Option<Trigger>,
    mode: Mode,
    /// Whether a step was performed, or why it was not.
    result: Option<Result<(), Reason>>,
}

/// What happens at the next call.
#[derive(Clone, Debug)]
enum Stage {
    /// Run a round.
    Observe,
    /// Take the step that the round chose, if any.
    Choose,
    /// Check that the plan is recent and that there is no alarm, and request a probe.
    Check(PlannedStep),
    /// Evaluate the probe.
    Confirm(PlannedStep),
    /// Check that a new round has chosen the same step. The index is that of the configuration on which the step was
    /// confirmed.
    Compare(PlannedStep, LogIndex),
    Perform(PlannedStep),
    /// Record the outcome of the step.
    Record,
    Notify,
    /// Run another round, to publish the state after the step.
    Refresh,
    NotifyAgain,
    /// Store the ledger if that is due.
    Store,
    FinishJointChange,
    PeriodicProbe,
    End,
}

impl Sequence {
    /// Begins an update. It may change membership only if a reconciliation is due.
    pub fn update(run: &mut Run, trigger: Trigger, latest: Published<'_>) -> Self {
        let Published { now, state, plan, overrides, .. } = latest;
        // A server that rejoined after its removal is promoted without waiting for the reconcile interval.
        let mode = if trigger == Trigger::Return {
            Mode::Reconcile
        } else {
            // These bring the reconciliation forward if a failed voter or an unhealthy leader must be replaced.
            run.check_repair(state, plan, overrides, now);
            run.check_leader(state);
            run.mode(now)
        };
        Self { stage: Stage::Observe, trigger: Some(trigger), mode, result: None }
    }

    /// Begins the execution of a step that the latest round chose in this mode.
    #[must_use]
    pub const fn step(planned: PlannedStep, mode: Mode) -> Self {
        Self { stage: Stage::Check(planned), trigger: None, mode, result: None }
    }

    /// Returns why the step was deferred or failed, if it was.
    #[must_use]
    pub fn refusal(&self) -> Option<&Reason> {
        self.result.as_ref()?.as_ref().err()
    }

    /// Returns the leadership transfer that the next operation performs, if it performs one.
    #[must_use]
    pub fn next_transfer(&self) -> Option<&PlannedStep> {
        let Stage::Perform(planned) = &self.stage else { return None };
        matches!(planned.step, Step::Transfer { .. }).then_some(planned)
    }

    /// Returns the next operation, given the outcome of the previous one.
    pub fn next(&mut self, run: &mut Run, latest: Published<'_>, outcome: &Outcome) -> Option<Operation> {
        while !matches!(self.stage, Stage::End) {
            let stage = std::mem::replace(&mut self.stage, Stage::End);
            let (stage, operation) = self.advance(stage, run, latest, outcome);
            self.stage = stage;
            if operation.is_some() {
                return operation;
            }
        }
        None
    }

    fn advance(
        &mut self,
        stage: Stage,
        run: &mut Run,
        latest: Published<'_>,
        outcome: &Outcome,
    ) -> Transition {
        let Published { now, state, plan, conditions, .. } = latest;
        let performed = self.result == Some(Ok(()));
        match stage {
            Stage::Observe => (Stage::Choose, Some(Operation::Round(self.mode))),
            Stage::Choose if matches!(outcome, Outcome::Failed(_)) => (Stage::End, None),
            Stage::Choose if self.mode == Mode::Watch => (Stage::Notify, None),
            Stage::Choose => {
                run.reconciled(now);
                (plan.step.clone().map_or(Stage::Notify, Stage::Check), None)
            }
            Stage::Check(planned) => self.check(planned, run, latest),
            Stage::Confirm(planned) => self.confirm(planned, run, latest, outcome),
            Stage::Compare(planned, index) => self.compare(planned, index, run, latest, outcome),
            Stage::Perform(planned) => (Stage::Record, Some(Operation::Perform(planned))),
            Stage::Record => {
                self.result = Some(failure(outcome).map_or(Ok(()), Err));
                (Stage::Notify, None)
            }
            Stage::Notify if self.trigger.is_none() => (Stage::End, None),
            // The application is notified after the step, so that a slow application cannot make the plan stale.
            Stage::Notify => (if performed { Stage::Refresh } else { Stage::Store }, Some(Operation::Notify)),
            Stage::Refresh => {
                run.reconcile_soon(now);
                (Stage::NotifyAgain, Some(Operation::Round(Mode::Watch)))
            }
            Stage::NotifyAgain => (Stage::Store, Some(Operation::Notify)),
            Stage::Store if self.trigger == Some(Trigger::Return) => {
                (Stage::End, performed.then_some(Operation::StoreLedger))
            }
            Stage::Store => {
                let due = self.mode != Mode::Watch || run.is_ledger_outdated(state);
                (Stage::FinishJointChange, due.then_some(Operation::StoreLedger))
            }
            Stage::FinishJointChange => {
                let abandoned = conditions.joint_for(state.at) > run.update_interval() / 2;
                let due = abandoned && state.configuration_committed && run.may_write();
                (Stage::PeriodicProbe, due.then_some(Operation::FinishJointChange))
            }
            Stage::PeriodicProbe => (Stage::End, run.may_write().then_some(Operation::BeginPeriodicProbe)),
            Stage::End => (Stage::End, None),
        }
    }

    fn check(&mut self, planned: PlannedStep, run: &Run, latest: Published<'_>) -> Transition {
        if let Err(reason) = check_plan(run, latest) {
            return self.defer(planned, reason, false);
        }
        let purpose = Purpose::Step(planned.step.clone());
        let probe = purpose.needs_probe(latest.state).then_some(Operation::Probe(purpose));
        (Stage::Confirm(planned), probe)
    }

    fn confirm(
        &mut self,
        planned: PlannedStep,
        run: &mut Run,
        latest: Published<'_>,
        outcome: &Outcome,
    ) -> Transition {
        let Published { now, state, plan, overrides, .. } = latest;
        if let Outcome::Probed(probe) = outcome
            && let Err(reason) = Purpose::Step(planned.step.clone()).check(state, overrides, Some(probe), now)
        {
            if matches!(reason, Reason::StillAnswers { .. }) {
                run.record_found_alive(&planned.step);
            }
            // Another non-voter may be able to take over.
            if state.healthy_voters_count() < state.voters.len() {
                run.reconcile_soon(now);
            }
            return self.defer(planned, reason, true);
        }
        if run.is_outdated(plan, now) {
            // A slow disk held the probe up, so a new round must choose the same step.
            return (Stage::Compare(planned, plan.configuration_index), Some(Operation::Round(self.mode)));
        }
        proceed(planned, run, latest)
    }

    fn compare(
        &mut self,
        planned: PlannedStep,
        confirmed_on: LogIndex,
        run: &mut Run,
        latest: Published<'_>,
        outcome: &Outcome,
    ) -> Transition {
        let (index, step) = (latest.plan.configuration_index, latest.plan.step.as_ref());
        let same = index == confirmed_on && step.is_some_and(|replanned| replanned.step == planned.step);
        let overtaken = (!same).then_some(Reason::Overtaken { index });
        match failure(outcome).or(overtaken).or_else(|| check_plan(run, latest).err()) {
            Some(reason) => self.defer(planned, reason, false),
            None => proceed(planned, run, latest),
        }
    }

    fn defer(&mut self, planned: PlannedStep, reason: Reason, refused: bool) -> Transition {
        self.result = Some(Err(reason.clone()));
        (Stage::Notify, Some(Operation::Defer { planned, reason, refused }))
    }
}

/// The next stage, and the operation that precedes it.
type Transition = (Stage, Option<Operation>);

/// Continues with a step that has passed every check.
fn proceed(planned: PlannedStep, run: &mut Run, latest: Published<'_>) -> Transition {
    let is_transfer = matches!(planned.step, Step::Transfer { .. });
    if is_transfer && matches!(planned.reason, Reason::Outlier { .. } | Reason::Policy { .. }) {
        run.record_transfer(latest.now);
    }
    // This server cannot write after a transfer. The next leader must know of the transfer, for its rate limit and
    // audit log, and of this server's health, or a policy may move leadership straight back.
    (Stage::Perform(planned), is_transfer.then_some(Operation::StoreLedger))
}

/// Checks that the plan is recent and that there is no alarm.
fn check_plan(run: &Run, Published { now, plan, conditions, .. }: Published<'_>) -> Result<(), Reason> {
    if run.is_outdated(plan, now) {
        return Err(Reason::Outdated { age: now.since(plan.at) });
    }
    conditions.alarm().map_or(Ok(()), Err)
}

fn failure(outcome: &Outcome) -> Option<Reason> {
    match outcome {
        Outcome::Failed(reason) => Some(reason.clone()),
        Outcome::Done | Outcome::Probed(_) => None,
    }
}
