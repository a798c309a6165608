//! Submits changes to the engine and tracks them until their outcome is known. Each results in an event:
//! completed, failed or outcome unknown.

use std::time::Duration;

use raft_types::{LogIndex, ServerId};
use tokio::time::Instant;

use super::change::{Change, ChangeRequest, InFlight, PendingRemoval};
use super::command::Reply;
use super::error::RequestError;
use super::state::Task;
use crate::model::{ClusterError, ClusterView, Event, EventKind, Performed, Reason, Step};

/// How many changes with an unknown outcome are tracked.
const UNSETTLED_MAX: usize = 64;
/// How often a stopping run polls for the new leader.
const NEW_LEADER_POLL: Duration = Duration::from_millis(20);

impl Task {
    /// Submits a change, waits for the outcome and emits its event. Returns `None` for a leadership transfer,
    /// which creates no configuration entry.
    pub(super) async fn change(&mut self, asked: ChangeRequest) -> Result<Option<LogIndex>, ClusterError> {
        self.audit_transfer(&asked).await;
        self.in_flight = Some(InFlight { asked, reply: None });
        self.submit().await
    }

    /// Like [`Task::change`], for a leadership transfer. A transfer usually stops this run before the engine
    /// responds, and the caller gets a reply even then.
    pub(super) async fn change_leader(&mut self, asked: ChangeRequest, reply: Reply<ServerId, RequestError>) {
        self.audit_transfer(&asked).await;
        self.in_flight = Some(InFlight { asked, reply: Some(reply) });
        // The outcome has already been sent to the caller.
        let _ = self.submit().await;
    }

    /// Stores the audit entry of a transfer beforehand, because this server cannot write afterwards. An unhealthy
    /// leader does not wait for that.
    async fn audit_transfer(&mut self, asked: &ChangeRequest) {
        let state = self.shared.state.borrow().clone();
        let is_healthy =
            state.leader.as_ref().and_then(|id| state.server(id)).is_some_and(|it| it.health.healthy);
        if asked.change.moves_leadership() && is_healthy {
            let ChangeRequest { change, reason, by, .. } = asked;
            self.add_note(
                "transferring".to_owned(),
                by,
                change.server().clone(),
                reason.code(),
                reason.to_string(),
            )
            .await;
        }
    }

    async fn submit(&mut self) -> Result<Option<LogIndex>, ClusterError> {
        let Some(InFlight { asked, .. }) = &self.in_flight else { return Ok(None) };
        tracing::info!(change = %asked.change, reason = %asked.reason, by = %asked.by, "submitting a change");
        let begun = self.now();
        let outcome = self.ports.perform(asked.change.clone(), asked.basis.index).await;
        self.was_busy(begun, self.ports.intervals.change);
        if let Some(InFlight { asked, reply }) = self.in_flight.take() {
            self.conclude(asked, reply, &outcome).await;
        }
        outcome
    }

    async fn conclude(
        &mut self,
        asked: ChangeRequest,
        reply: Option<Reply<ServerId, RequestError>>,
        outcome: &Result<Option<LogIndex>, ClusterError>,
    ) {
        let server = asked.change.server().clone();
        match outcome {
            Ok(index) => self.on_completed(asked, *index).await,
            Err(error) => self.failed(asked, error),
        }
        if let Some(reply) = reply {
            let answer = outcome.clone().map(|_| server);
            // The caller may have gone.
            let _ = reply.send(answer.map_err(Into::into));
        }
    }

    /// Records a completed change and emits its event.
    async fn on_completed(&mut self, asked: ChangeRequest, index: Option<LogIndex>) {
        let ChangeRequest { change, reason, by, basis } = asked;
        // Otherwise an earlier attempt would be reported as completed too.
        self.unsettled.retain(|other| !other.change.repeats(&change));
        let gone = change.loser().and_then(|id| self.known_server(id));
        let incarnation = gone.as_ref().and_then(|server| server.incarnation);
        let (at, term, why) = (self.now(), self.shared.term(), &reason);
        let how = Performed { at, term, by: &by, why, index, incarnation };
        let stones = self.run.memory.tombstones.clone();
        let what = match &change {
            Change::Step(step) => {
                self.run.performed(step, &how);
                done(step)
            }
            Change::Remove { id, voted } => {
                self.run.removed(id, *voted, &how);
                if let Some(removal) = self.removal.as_mut().filter(|removal| removal.id == *id) {
                    removal.index = index;
                }
                EventKind::Removed
            }
            Change::Add { id, .. } => {
                // Adding a server cancels its safe-to-stop hold.
                if self.hand.stays(id) {
                    self.publish_overrides();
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
        self.emit(Event { actor: by, decided_on: Some(basis.index), index, inputs: basis.inputs, ..event });
        let (Change::Step(Step::Remove { class, .. } | Step::Swap { class: Some(class), .. }), Some(server)) =
            (change, gone)
        else {
            return;
        };
        if class.is_failed() {
            // Only after the removal: if the application forgot a current member, it would reappear as stale.
            self.ports.forget(server).await;
        }
    }

    /// Emits the event for a failed change, and tracks the change if it may still take effect.
    fn failed(&mut self, asked: ChangeRequest, error: &ClusterError) {
        let ChangeRequest { change, by, basis, .. } = &asked;
        tracing::warn!(?change, %error, "the change failed");
        let event = self.event(
            EventKind::Failed,
            change.server().clone(),
            Reason::EngineRefused { error: error.to_string() },
        );
        let actor = by.clone();
        self.emit(Event { actor, decided_on: Some(basis.index), inputs: basis.inputs, ..event });
        if let Change::Step(step) = change {
            self.run.failed(self.now(), step, error);
        }
        // Transfers are not tracked: one that succeeds stops this run, and one that fails leaves no trace.
        let watched = error.may_have_changed() && !change.moves_leadership();
        if watched {
            self.unsettled.retain(|other| !other.change.repeats(&asked.change));
            if self.unsettled.len() < UNSETTLED_MAX {
                self.unsettled.push(asked);
            }
        }
    }

    /// Reports tracked changes that turn out to have completed. Drops those that can no longer take effect.
    pub(super) async fn settle(&mut self, view: &ClusterView) {
        for asked in std::mem::take(&mut self.unsettled) {
            match (asked.is_decided(view), asked.change.shows(view)) {
                (true, true) => self.on_completed(asked, Some(view.configuration_index)).await,
                (true, false) => {}
                (false, _) => self.unsettled.push(asked),
            }
        }
    }

    /// On stop, acknowledges a requested removal that has completed.
    pub(super) fn reply_to_removal(&mut self) {
        if let Some(PendingRemoval { index: Some(index), reply, .. }) = self.removal.take() {
            // The caller may have gone.
            let _ = reply.send(Ok(index));
        }
    }

    /// On stop, resolves outstanding changes as far as one last view allows.
    pub(super) async fn settle_on_stop(&mut self) {
        if self.in_flight.is_none() && self.unsettled.is_empty() {
            return;
        }
        let view = self.last_view().await;
        if let Some(InFlight { asked, reply }) = self.in_flight.take() {
            let outcome = match &view {
                Some(view) if asked.change.moves_leadership() && asked.change.shows(view) => Ok(None),
                Some(view) if asked.is_decided(view) && asked.change.shows(view) => {
                    Ok(Some(view.configuration_index))
                }
                _ => {
                    let reason = String::from("this server lost leadership during the change");
                    Err(ClusterError::OutcomeUnknown { reason })
                }
            };
            self.conclude(asked, reply, &outcome).await;
        }
        if let Some(view) = view {
            self.settle(&view).await;
        }
    }

    /// Returns the engine's view on stop. During a leadership transfer it waits briefly for the new leader,
    /// which becomes known shortly after this server steps down.
    async fn last_view(&self) -> Option<ClusterView> {
        let moves = self.in_flight.as_ref().is_some_and(|change| change.asked.change.moves_leadership());
        let deadline = Instant::now() + self.ports.intervals.query;
        loop {
            let view = self.ports.view().await.ok()?;
            let heard = view.leader.is_some() && !view.is_leader;
            if !moves || heard || Instant::now() >= deadline {
                return Some(view);
            }
            tokio::time::sleep(NEW_LEADER_POLL).await;
        }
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
