//! Changes that the engine is asked for, until their outcome is known. Each ends in an event: made, failed,
//! or outcome unknown.

use std::time::Duration;

use raft_types::{Configuration, LogIndex, ServerAddress, ServerId};
use tokio::time::Instant;

use super::command::Reply;
use super::error::RequestError;
use super::task::Task;
use crate::core::Mode;
use crate::model::{
    Actor, ClusterError, ClusterView, Event, EventKind, InputsHash, Performed, Plan, PlannedStep, Reason,
    Step,
};

/// What a change was decided on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Basis {
    /// The configuration.
    pub(super) index: LogIndex,
    /// The record of the look.
    pub(super) inputs: Option<InputsHash>,
}

/// What was asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// What a round decided.
    Step(Step),
    /// A member goes because somebody says so; `voted` if it has the vote until then.
    Remove { id: ServerId, voted: bool },
    /// A server becomes a member, or has another address.
    Add { id: ServerId, address: ServerAddress, as_voter: bool },
    /// Another server leads because somebody says so.
    Transfer(ServerId),
}

/// A change that the engine was asked for.
#[derive(Clone, Debug)]
pub(super) struct Asked {
    pub(super) change: Change,
    pub(super) reason: Reason,
    pub(super) by: Actor,
    pub(super) basis: Basis,
}

impl Asked {
    /// Whether it is too late for it to be made: another configuration than the one it was decided on is
    /// committed.
    fn is_decided(&self, view: &ClusterView) -> bool {
        view.configuration_committed && view.configuration_index > self.basis.index
    }
}

/// The change that is under way, and who waits for it although this run may end before the answer is there.
#[derive(Debug)]
pub(super) struct UnderWay {
    asked: Asked,
    waits: Option<Reply<ServerId, RequestError>>,
}

/// How many changes of unknown outcome are watched for.
const UNSETTLED_MAX: usize = 64;
/// How often a run that ends looks who leads.
const HEIR_PAUSE: Duration = Duration::from_millis(20);

impl Change {
    const fn server(&self) -> &ServerId {
        match self {
            Self::Step(step) => step.id(),
            Self::Remove { id, .. } | Self::Add { id, .. } | Self::Transfer(id) => id,
        }
    }

    /// Who would be no member any more, or would have lost its vote.
    const fn loser(&self) -> Option<&ServerId> {
        match self {
            Self::Step(step) => step.loser(),
            Self::Remove { id, .. } => Some(id),
            Self::Add { .. } | Self::Transfer(_) => None,
        }
    }

    /// Whether the cluster looks as it does after this.
    fn shows(&self, view: &ClusterView) -> bool {
        let configuration = &view.configuration;
        match self {
            Self::Step(Step::Promote { id, .. }) => votes(configuration, id),
            Self::Step(Step::Demote { id }) => {
                configuration.server(id).is_some() && !votes(configuration, id)
            }
            Self::Step(Step::Remove { id, .. }) | Self::Remove { id, .. } => {
                configuration.server(id).is_none()
            }
            Self::Step(Step::Swap { id, out, .. }) => votes(configuration, id) && !votes(configuration, out),
            Self::Add { id, address, .. } => {
                configuration.server(id).is_some_and(|server| server.address == *address)
            }
            Self::Step(Step::Transfer { id }) | Self::Transfer(id) => view.leader.as_ref() == Some(id),
        }
    }

    /// Whether the cluster looks the same after both, so that nobody can tell which of them was made.
    fn repeats(&self, other: &Self) -> bool {
        match (self.removes(), other.removes()) {
            (Some(one), Some(other)) => one == other,
            _ => self == other,
        }
    }

    const fn removes(&self) -> Option<&ServerId> {
        match self {
            Self::Step(Step::Remove { id, .. }) | Self::Remove { id, .. } => Some(id),
            _ => None,
        }
    }

    const fn moves_leadership(&self) -> bool {
        matches!(self, Self::Step(Step::Transfer { .. }) | Self::Transfer(_))
    }
}

fn votes(configuration: &Configuration, id: &ServerId) -> bool {
    configuration.voters().any(|voter| voter.id == *id)
}

impl Task {
    /// Asks the engine for a change and waits for the outcome, which is told. `None` as the index: leadership
    /// moved, and no configuration came of it.
    pub(super) async fn change(&mut self, asked: Asked) -> Result<Option<LogIndex>, ClusterError> {
        self.under_way = Some(UnderWay { asked, waits: None });
        self.carry_out().await
    }

    /// The same for leadership, which ends this run more often than not before the engine has answered: who
    /// waits is answered even then.
    pub(super) async fn hand_over(&mut self, asked: Asked, waits: Reply<ServerId, RequestError>) {
        self.under_way = Some(UnderWay { asked, waits: Some(waits) });
        // Who waits was told.
        let _ = self.carry_out().await;
    }

    async fn carry_out(&mut self) -> Result<Option<LogIndex>, ClusterError> {
        let Some(UnderWay { asked, .. }) = &self.under_way else { return Ok(None) };
        tracing::info!(change = ?asked.change, reason = %asked.reason, by = %asked.by, "asking for a change");
        let begun = self.now();
        let outcome = self.ports.perform(asked.change.clone(), asked.basis.index).await;
        self.was_busy(begun, self.ports.intervals.change);
        if let Some(UnderWay { asked, waits }) = self.under_way.take() {
            self.conclude(asked, waits, &outcome).await;
        }
        outcome
    }

    async fn conclude(
        &mut self,
        asked: Asked,
        waits: Option<Reply<ServerId, RequestError>>,
        outcome: &Result<Option<LogIndex>, ClusterError>,
    ) {
        let server = asked.change.server().clone();
        match outcome {
            Ok(index) => self.made(asked, *index).await,
            Err(error) => self.failed(asked, error),
        }
        if let Some(waits) = waits {
            let answer = outcome.clone().map(|_| server);
            // An asker that went away is no reason to stop half way.
            let _ = waits.send(answer.map_err(Into::into));
        }
    }

    /// Tells of a change that was made, and remembers it.
    async fn made(&mut self, asked: Asked, index: Option<LogIndex>) {
        let Asked { change, reason, by, basis } = asked;
        // Otherwise an earlier try would show as made, too.
        self.unsettled.retain(|other| !other.change.repeats(&change));
        let gone = change.loser().and_then(|id| self.known_server(id));
        let incarnation = gone.as_ref().and_then(|server| server.incarnation);
        let (at, term, why) = (self.now(), self.shared.term, &reason);
        let how = Performed { at, term, by: &by, why, index, incarnation };
        let stones = self.run.memory.tombstones.clone();
        let what = match &change {
            Change::Step(step) => {
                self.run.performed(step, &how);
                done(step)
            }
            Change::Remove { id, voted } => {
                self.run.removed(id, *voted, &how);
                EventKind::Removed
            }
            Change::Add { id, .. } => {
                // A server that is added does not stop, even if it was told that it may.
                if self.hand.stays(id) {
                    self.show_hand();
                }
                let moved = self.shared.state.borrow().server(id).is_some();
                match self.run.memory.readmitted(id) && !moved {
                    true => EventKind::Readmitted,
                    false => EventKind::Added,
                }
            }
            Change::Transfer(_) => EventKind::Transferred,
        };
        if change.loser().is_some() {
            self.forget_orders(&stones);
        }
        let event = self.event(what, change.server().clone(), reason);
        self.tell(Event { actor: by, decided_on: Some(basis.index), index, inputs: basis.inputs, ..event });
        let (Change::Step(Step::Remove { class, .. } | Step::Swap { class: Some(class), .. }), Some(server)) =
            (change, gone)
        else {
            return;
        };
        if class.is_failed() {
            // Only now: an application that forgets a server which is still a member would see it come back
            // as stale.
            self.ports.forget(server).await;
        }
    }

    /// Tells of a change that failed. One that may have been made nonetheless is watched for.
    fn failed(&mut self, asked: Asked, error: &ClusterError) {
        let Asked { change, by, basis, .. } = &asked;
        tracing::warn!(?change, %error, "the change failed");
        let event = self.event(
            EventKind::Failed,
            change.server().clone(),
            Reason::EngineRefused { error: error.to_string() },
        );
        let actor = by.clone();
        self.tell(Event { actor, decided_on: Some(basis.index), inputs: basis.inputs, ..event });
        if let Change::Step(step) = change {
            self.run.failed(self.now(), step, error);
        }
        // Where leadership went ends this run, or shows to nobody.
        let watched = error.may_have_changed() && !change.moves_leadership();
        if watched {
            self.unsettled.retain(|other| !other.change.repeats(&asked.change));
            if self.unsettled.len() < UNSETTLED_MAX {
                self.unsettled.push(asked);
            }
        }
    }

    /// Tells of the changes of unknown outcome that show to have been made after all. What does not show once
    /// it is decided will not be made any more.
    pub(super) async fn settle(&mut self, view: &ClusterView) {
        for asked in std::mem::take(&mut self.unsettled) {
            match (asked.is_decided(view), asked.change.shows(view)) {
                (true, true) => self.made(asked, Some(view.configuration_index)).await,
                (true, false) => {}
                (false, _) => self.unsettled.push(asked),
            }
        }
    }

    /// This run ends: what became of the changes so far is told as far as one more look can tell.
    pub(super) async fn settle_last(&mut self) {
        if self.under_way.is_none() && self.unsettled.is_empty() {
            return;
        }
        let view = self.last_view().await;
        if let Some(UnderWay { asked, waits }) = self.under_way.take() {
            let outcome = match &view {
                Some(view) if asked.change.moves_leadership() && asked.change.shows(view) => Ok(None),
                Some(view) if asked.is_decided(view) && asked.change.shows(view) => {
                    Ok(Some(view.configuration_index))
                }
                _ => {
                    let reason = String::from("this server stopped leading meanwhile");
                    Err(ClusterError::OutcomeUnknown { reason })
                }
            };
            self.conclude(asked, waits, &outcome).await;
        }
        if let Some(view) = view {
            self.settle(&view).await;
        }
    }
}

impl Task {
    /// What the engine shows at the end. The new leader is heard of a moment after the old one has stood
    /// down, so where leadership was being handed over it is waited for, not for long.
    async fn last_view(&self) -> Option<ClusterView> {
        let moves = self.under_way.as_ref().is_some_and(|change| change.asked.change.moves_leadership());
        let deadline = Instant::now() + self.ports.intervals.query;
        loop {
            let view = self.ports.view().await.ok()?;
            let heard = view.leader.is_some() && !view.is_leader;
            if !moves || heard || Instant::now() >= deadline {
                return Some(view);
            }
            tokio::time::sleep(HEIR_PAUSE).await;
        }
    }

    /// Performs the step of the newest plan on the configuration it was decided on, and waits for the
    /// outcome. The step is deferred, with the reason, unless [`Task::clear`] allows it.
    ///
    /// # Errors
    /// Why it was not made, as far as anybody can tell.
    pub(super) async fn execute(
        &mut self,
        plan: &Plan,
        planned: PlannedStep,
        by: &Actor,
    ) -> Result<Option<LogIndex>, Reason> {
        let PlannedStep { step, reason } = planned;
        if let Err(refusal) = self.clear(plan, &step, by).await {
            tracing::warn!(%step, reason = %refusal, "a step is not taken");
            self.put_off(&refusal);
            return Err(refusal);
        }
        if matches!(reason, Reason::LeaderUnhealthy { .. }) {
            // The next leader must know that this server failed, or a policy may move leadership straight back.
            self.keep_history().await;
        }
        let inputs = self.records.newest().map(|record| record.inputs.hash_of_all());
        let basis = Basis { index: plan.configuration_index, inputs };
        let made = self.change(Asked { change: Change::Step(step), reason, by: by.clone(), basis }).await;
        made.map_err(|error| Reason::EngineRefused { error: error.to_string() })
    }

    /// Makes the last checks before a step: there is no alarm, the plan is recent, and a probe confirms it.
    async fn clear(&mut self, plan: &Plan, step: &Step, by: &Actor) -> Result<(), Reason> {
        self.check_plan(plan)?;
        let state = self.shared.state.borrow().clone();
        if let Err(refusal) = self.confirm(&state, step).await {
            self.tell(self.event(EventKind::Refused, step.id().clone(), refusal.clone()));
            // Another standby may be able to take over.
            if state.healthy_voters_count() < state.voters.len() {
                self.reconcile_soon();
            }
            return Err(refusal);
        }
        if !self.run.is_outdated(plan, self.now()) {
            return Ok(());
        }
        // A slow disk held the probe up, so a new round must choose the same step.
        let mode = self.records.newest().map_or(Mode::Watch, |record| record.inputs.mode);
        let again = match mode == Mode::Reconcile && *by != Actor::AUTOPILOT {
            true => self.approved_round().await.map(|round| round.plan.into()),
            false => self.consider(mode).await,
        };
        let again = again.map_err(|error| Reason::EngineRefused { error: error.to_string() })?;
        let index = again.configuration_index;
        if index != plan.configuration_index || again.step.as_ref().is_none_or(|it| it.step != *step) {
            return Err(Reason::Overtaken { index });
        }
        self.check_plan(&again)
    }

    fn check_plan(&self, plan: &Plan) -> Result<(), Reason> {
        let now = self.now();
        if self.run.is_outdated(plan, now) {
            return Err(Reason::Outdated { age: now.since(plan.at) });
        }
        self.conditions.alarm().map_or(Ok(()), Err)
    }

    /// Asks the engine to leave a committed joint configuration that has lasted since the previous update.
    pub(super) async fn finish_joint_change(&mut self) {
        let state = self.shared.state.borrow().clone();
        let abandoned = self.conditions.joint_for(state.at) > self.ports.intervals.update / 2;
        if !abandoned || !state.configuration_committed || !self.may_write() {
            return;
        }
        let (begun, index) = (self.now(), state.configuration_index);
        tracing::info!(%index, "finishing an abandoned joint configuration");
        if let Err(error) = self.ports.finish_joint_change().await {
            tracing::warn!(%index, %error, "failed to finish the joint configuration");
        }
        self.was_busy(begun, self.ports.intervals.change);
    }
}

const fn done(step: &Step) -> EventKind {
    match step {
        Step::Promote { .. } => EventKind::Promoted,
        Step::Demote { .. } => EventKind::Demoted,
        Step::Remove { .. } => EventKind::Removed,
        Step::Swap { .. } => EventKind::Swapped,
        Step::Transfer { .. } => EventKind::Transferred,
    }
}
