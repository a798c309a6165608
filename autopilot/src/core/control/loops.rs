//! The update loop and the reconcile loop.
//!
//! The update loop publishes the state at every update interval. The reconcile loop takes at most one step at every
//! reconcile interval, and whenever `wake` finds that one is due. They share one task and one timer: a reconciliation
//! runs inside an update, right after its round, so a step never rests on an older state. No update runs while a step is
//! under way.
//!
//! Each loop is a list of stages that return operations. The tokio driver and the simulator only carry those out, so
//! both run the same logic.
//!
//! After an election, the first state waits up to 400 ms for responses from the members that are reported as alive. Only then
//! does it consider a server unhealthy or the leader partitioned. The application is notified of each state after its step.
//!
//! A membership change carries the index of a committed configuration, and an engine with compare-and-set rejects it on any
//! other. A step whose observation is older than one update interval is dropped (`outdated`) or decided again. If autopilot
//! itself stalls for three update intervals, it restarts its observation of every server, because unobserved time must never
//! count. Waiting for its own slow change is not a stall.
//!
//! The probe comes after the round. As an input, it would be up to an update interval old, and every round would have to write.
//! So the round chooses a step from health alone, and the reconcile loop probes and checks alarms just before it acts. A server
//! that fails the probe falls behind, the next round finds it stalled, and the promoter chooses another. A replay therefore
//! shows the chosen step, and the events show whether it was performed.

use raft_types::Time;

use super::run::{Run, Trigger};
use crate::core::explain::conditions::Conditions;
use crate::core::input::inputs::{Inputs, Mode};
use crate::core::safety::checklist::{Check, Origin};
use crate::core::safety::gate::{Gate, JointPermit, Permit, Purpose};
use crate::core::safety::probe::Probe;
use crate::model::{Change, ClusterError, Overrides, Plan, PlannedStep, Reason, State, Step};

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
    /// It completed, or there was none. After [`Operation::Probe`], it states that the engine cannot make a probe.
    Done,
    /// A round or a step failed, or a probe could not begin.
    Failed(Reason),
    /// A probe ended.
    Probed(Probe),
}

impl<T> From<Result<T, ClusterError>> for Outcome {
    fn from(result: Result<T, ClusterError>) -> Self {
        match result {
            Ok(_) => Self::Done,
            Err(error) => Self::Failed(Reason::EngineRefused { error: error.to_string() }),
        }
    }
}

/// What the latest round published, and the current time.
#[derive(Clone, Copy, Debug)]
pub struct Published<'a> {
    now: Time,
    state: &'a State,
    plan: &'a Plan,
    overrides: &'a Overrides,
    conditions: &'a Conditions,
    round: Option<&'a Inputs>,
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
        Self { now, state, plan, overrides, conditions, round: None }
    }

    /// Adds what the round was given, so that the gate can assert the guarantee.
    #[must_use]
    pub const fn with_round(self, round: Option<&'a Inputs>) -> Self {
        Self { round, ..self }
    }

    const fn gate(self) -> Gate<'a> {
        Gate { now: self.now, state: self.state, overrides: self.overrides, round: self.round }
    }
}

/// One pass of the update loop, with one of the reconcile loop if that is due; or the execution of one step.
/// Call [`Sequence::next`] until it returns `None`.
#[derive(Clone, Debug)]
pub struct Sequence {
    update: Update,
    reconcile: Reconcile,
    /// `None` if the sequence only executes a step.
    trigger: Option<Trigger>,
    mode: Mode,
    /// Whether a step was performed, or why it was not.
    result: Option<Result<(), Reason>>,
    permit: Option<Permit>,
    joint_permit: Option<JointPermit>,
}

/// The next stage of the update loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Update {
    /// Run a round.
    Observe,
    /// Enter the reconcile loop if it is due.
    Reconcile,
    Notify,
    /// Run another round, to publish the state after the step.
    Refresh,
    NotifyAgain,
    /// Store the ledger if that is due.
    Store,
    /// Run another round if a listing has waited for that.
    List,
    FinishJointChange,
    PeriodicProbe,
    End,
}

/// The next stage of the reconcile loop. The update loop waits until it is idle.
#[derive(Clone, Debug)]
enum Reconcile {
    Idle,
    /// Take the step that the round chose, if any.
    Choose,
    /// Check that the plan is recent and that there is no alarm, and request a probe.
    Check(PlannedStep),
    /// Ask the gate for a permit.
    Confirm(PlannedStep),
    /// Check that a new round has chosen the same step.
    Compare(PlannedStep, Permit),
    Perform(PlannedStep),
    /// Record the outcome of the step.
    Record,
}

impl Sequence {
    /// Begins an update. It may change membership only if a reconciliation is due.
    pub fn update(run: &mut Run, trigger: Trigger, latest: Published<'_>) -> Self {
        let Published { now, state, plan, overrides, .. } = latest;
        // A server that rejoined after its removal is promoted without waiting for the reconcile interval.
        let mode = if trigger == Trigger::Return {
            Mode::Reconcile
        } else {
            // These bring the reconciliation forward if a step waits for it, or the leader is faulty.
            run.check_repair(state, plan, overrides, now);
            run.check_leader(state);
            run.mode(now)
        };
        Self {
            update: Update::Observe,
            reconcile: Reconcile::Idle,
            trigger: Some(trigger),
            mode,
            result: None,
            permit: None,
            joint_permit: None,
        }
    }

    /// Begins the execution of a step that the latest round chose in this mode.
    #[must_use]
    pub const fn step(planned: PlannedStep, mode: Mode) -> Self {
        Self {
            update: Update::End,
            reconcile: Reconcile::Check(planned),
            trigger: None,
            mode,
            result: None,
            permit: None,
            joint_permit: None,
        }
    }

    /// Returns why the step was deferred or failed, if it was.
    #[must_use]
    pub fn refusal(&self) -> Option<&Reason> {
        self.result.as_ref()?.as_ref().err()
    }

    /// Returns the leadership transfer that the next operation performs, if it performs one.
    #[must_use]
    pub fn next_transfer(&self) -> Option<&PlannedStep> {
        let Reconcile::Perform(planned) = &self.reconcile else { return None };
        matches!(planned.step, Step::Transfer { .. }).then_some(planned)
    }

    /// Returns the permit for the [`Operation::Perform`] that [`Sequence::next`] has just returned.
    ///
    /// # Panics
    /// After any other operation.
    pub fn take_permit(&mut self) -> Permit {
        self.permit.take().expect("a step is performed only after the gate")
    }

    /// The same for [`Operation::FinishJointChange`].
    pub fn take_joint_permit(&mut self) -> JointPermit {
        self.joint_permit.take().expect("a joint configuration is finished only after the gate")
    }

    /// Returns the next operation, given the outcome of the previous one.
    pub fn next(&mut self, run: &mut Run, latest: Published<'_>, outcome: &Outcome) -> Option<Operation> {
        let mut operation = None;
        while operation.is_none() {
            match std::mem::replace(&mut self.reconcile, Reconcile::Idle) {
                Reconcile::Idle if self.update == Update::End => break,
                Reconcile::Idle => operation = self.update_loop(run, latest, outcome),
                stage => operation = self.reconcile_loop(stage, run, latest, outcome),
            }
        }
        operation
    }

    /// Advances the update loop by one stage. A pass runs through the arms from top to bottom.
    fn update_loop(&mut self, run: &mut Run, latest: Published<'_>, outcome: &Outcome) -> Option<Operation> {
        let Published { now, state, conditions, .. } = latest;
        let performed = self.result == Some(Ok(()));
        let (next, operation) = match self.update {
            Update::Observe => (Update::Reconcile, Some(Operation::Round(self.mode))),
            Update::Reconcile if matches!(outcome, Outcome::Failed(_)) => (Update::End, None),
            Update::Reconcile => {
                if self.mode != Mode::Watch {
                    self.reconcile = Reconcile::Choose;
                }
                (Update::Notify, None)
            }
            // The application is notified after the step, so that a slow application cannot make the plan stale.
            Update::Notify if performed => (Update::Refresh, Some(Operation::Notify)),
            Update::Notify => (Update::Store, Some(Operation::Notify)),
            Update::Refresh => {
                run.reconcile_soon(now);
                (Update::NotifyAgain, Some(Operation::Round(Mode::Watch)))
            }
            Update::NotifyAgain => (Update::Store, Some(Operation::Notify)),
            Update::Store if self.trigger == Some(Trigger::Return) => {
                (Update::End, performed.then_some(Operation::StoreLedger))
            }
            Update::Store => {
                let due = self.mode != Mode::Watch || run.is_ledger_outdated(state);
                (Update::List, due.then_some(Operation::StoreLedger))
            }
            Update::List => {
                (Update::FinishJointChange, run.can_list_more().then_some(Operation::Round(Mode::Watch)))
            }
            Update::FinishJointChange => {
                let abandoned = conditions.joint_for(state.at) > run.update_interval() / 2;
                if abandoned && run.may_write() {
                    self.joint_permit = latest.gate().joint_permit();
                }
                (Update::PeriodicProbe, self.joint_permit.is_some().then_some(Operation::FinishJointChange))
            }
            Update::PeriodicProbe => (Update::End, run.may_write().then_some(Operation::BeginPeriodicProbe)),
            Update::End => (Update::End, None),
        };
        self.update = next;
        operation
    }

    /// Advances the reconcile loop by one stage. A pass runs through the arms from top to bottom, unless a check defers
    /// the step.
    fn reconcile_loop(
        &mut self,
        stage: Reconcile,
        run: &mut Run,
        latest: Published<'_>,
        outcome: &Outcome,
    ) -> Option<Operation> {
        let (next, operation) = match stage {
            Reconcile::Choose => {
                run.reconciled(latest.now);
                // If this leader fails after a promotion, the next one must know whom that replaces.
                let store =
                    (latest.plan.step.is_some() && run.has_unstored_mark()).then_some(Operation::StoreLedger);
                (latest.plan.step.clone().map_or(Reconcile::Idle, Reconcile::Check), store)
            }
            Reconcile::Check(planned) => self.check(planned, run, latest),
            Reconcile::Confirm(planned) => self.confirm(planned, run, latest, outcome),
            Reconcile::Compare(planned, permit) => self.compare(planned, permit, run, latest, outcome),
            Reconcile::Perform(planned) => (Reconcile::Record, Some(Operation::Perform(planned))),
            Reconcile::Record => {
                self.result = Some(match outcome {
                    Outcome::Failed(reason) => Err(reason.clone()),
                    _ => Ok(()),
                });
                (Reconcile::Idle, None)
            }
            Reconcile::Idle => (Reconcile::Idle, None),
        };
        // After a change of the configuration, the same step has a new chance.
        if let Some(Operation::Defer { planned, reason, .. }) = &operation
            && !matches!(reason, Reason::Overtaken { .. })
        {
            run.record_deferral(Some(&planned.step));
        }
        self.reconcile = next;
        operation
    }

    fn check(&mut self, planned: PlannedStep, run: &Run, latest: Published<'_>) -> Transition {
        if let Err(reason) = self.check_plan(&planned, run, latest) {
            return self.defer(planned, reason, false);
        }
        let purpose = Purpose::Step(planned.step.clone());
        let probe = purpose.needs_probe(latest.state).then_some(Operation::Probe(purpose));
        (Reconcile::Confirm(planned), probe)
    }

    fn confirm(
        &mut self,
        planned: PlannedStep,
        run: &mut Run,
        latest: Published<'_>,
        outcome: &Outcome,
    ) -> Transition {
        let Published { now, state, plan, .. } = latest;
        let probe = match outcome {
            Outcome::Failed(reason) => return self.defer(planned, reason.clone(), false),
            Outcome::Probed(probe) => Some(probe),
            Outcome::Done => None,
        };
        let (origin, change) = (Origin::of_step(&planned, self.mode), Change::Step(planned.step.clone()));
        match latest.gate().permit(origin, change, planned.reason.clone(), probe) {
            // A slow disk held the probe up, so a new round must choose the same step.
            Ok(permit) if run.is_outdated(plan, now) => {
                (Reconcile::Compare(planned, permit), Some(Operation::Round(self.mode)))
            }
            Ok(permit) => self.proceed(planned, permit, run, now),
            Err(reason) => {
                if matches!(reason, Reason::StillAnswers { .. }) {
                    run.record_found_alive(&planned.step);
                }
                // Another non-voter may be able to take over.
                if state.healthy_voters_count() < state.voters.len() {
                    run.reconcile_at_next_update(now);
                }
                self.defer(planned, reason, true)
            }
        }
    }

    fn compare(
        &mut self,
        planned: PlannedStep,
        permit: Permit,
        run: &mut Run,
        latest: Published<'_>,
        outcome: &Outcome,
    ) -> Transition {
        if let Outcome::Failed(reason) = outcome {
            return self.defer(planned, reason.clone(), false);
        }
        let index = latest.plan.configuration_index;
        if index != permit.index() || latest.plan.step.as_ref().is_none_or(|it| it.step != planned.step) {
            return self.defer(planned, Reason::Overtaken { index }, false);
        }
        match self.check_plan(&planned, run, latest) {
            Ok(()) => self.proceed(planned, permit, run, latest.now),
            Err(reason) => self.defer(planned, reason, false),
        }
    }

    /// Checks that the plan is recent and that there is no alarm.
    fn check_plan(&self, planned: &PlannedStep, run: &Run, latest: Published<'_>) -> Result<(), Reason> {
        let Published { now, plan, conditions, .. } = latest;
        if run.is_outdated(plan, now) {
            return Err(Reason::Outdated { age: now.since(plan.at) });
        }
        match conditions.alarm() {
            Some(alarm) if Origin::of_step(planned, self.mode).requires(Check::Alarm) => Err(alarm),
            _ => Ok(()),
        }
    }

    /// Continues with a step that has passed every check.
    fn proceed(&mut self, planned: PlannedStep, permit: Permit, run: &mut Run, now: Time) -> Transition {
        run.count_optional_transfer(&planned, now);
        // This server cannot write after a transfer. The next leader must know of the transfer, for its rate limit and
        // audit log, and of this server's health, or a promoter may move leadership straight back.
        let store = permit.change().is_transfer().then_some(Operation::StoreLedger);
        self.permit = Some(permit);
        (Reconcile::Perform(planned), store)
    }

    fn defer(&mut self, planned: PlannedStep, reason: Reason, refused: bool) -> Transition {
        self.result = Some(Err(reason.clone()));
        (Reconcile::Idle, Some(Operation::Defer { planned, reason, refused }))
    }
}

/// The next stage of the reconcile loop, and the operation that precedes it.
type Transition = (Reconcile, Option<Operation>);
