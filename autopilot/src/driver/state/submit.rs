//! Submits changes to the Raft engine and tracks them until their outcome is known. Each results in an event:
//! completed, failed or outcome unknown.

use std::time::Duration;

use raft_types::{LogIndex, ServerId};
use tokio::time::Instant;

use super::change::{Change, ChangeRequest, InFlight, PendingRemoval};
use super::context::Task;
use crate::driver::handle::command::Reply;
use crate::driver::handle::error::RequestError;
use crate::model::{ClusterError, ClusterView, Event, EventKind, Performed, Reason, Step};

/// How many changes with an unknown outcome are tracked.
const UNRESOLVED_MAX: usize = 64;
/// How often a stopping autopilot polls for the new leader.
const NEW_LEADER_POLL: Duration = Duration::from_millis(20);

impl Task {
    /// Submits a change, waits for the outcome and emits its event. Returns `None` for a leadership transfer,
    /// which creates no configuration entry.
    pub(crate) async fn submit_change(
        &mut self,
        request: ChangeRequest,
    ) -> Result<Option<LogIndex>, ClusterError> {
        self.in_flight = Some(InFlight { request, reply: None });
        self.execute_in_flight_change().await
    }

    /// Like [`Task::submit_change`], for a leadership transfer. A transfer usually stops autopilot before the engine
    /// responds, and the caller gets a reply even then.
    pub(crate) async fn submit_transfer(
        &mut self,
        request: ChangeRequest,
        reply: Reply<ServerId, RequestError>,
    ) {
        self.in_flight = Some(InFlight { request, reply: Some(reply) });
        // The outcome has already been sent to the caller.
        let _ = self.execute_in_flight_change().await;
    }

    async fn execute_in_flight_change(&mut self) -> Result<Option<LogIndex>, ClusterError> {
        let Some(InFlight { request, .. }) = &self.in_flight else { return Ok(None) };
        tracing::debug!(change = %request.change, reason = %request.reason, by = %request.by, "submitting a change");
        let started_at = self.now();
        let outcome = self.external.perform(request.change.clone(), request.precondition.index).await;
        // So that the wait is not mistaken for a pause of the process.
        self.record_busy_time(started_at, self.external.intervals.change);
        if let Some(InFlight { request, reply }) = self.in_flight.take() {
            self.finish_change(request, reply, &outcome).await;
        }
        outcome
    }

    async fn finish_change(
        &mut self,
        request: ChangeRequest,
        reply: Option<Reply<ServerId, RequestError>>,
        outcome: &Result<Option<LogIndex>, ClusterError>,
    ) {
        let server = request.change.server().clone();
        match outcome {
            Ok(index) => self.on_completed(request, *index).await,
            Err(error) => self.on_failed(request, error),
        }
        if let Some(reply) = reply {
            let response = outcome.clone().map(|_| server);
            // The caller may have gone.
            let _ = reply.send(response.map_err(Into::into));
        }
    }

    /// Records a completed change and emits its event.
    async fn on_completed(&mut self, request: ChangeRequest, index: Option<LogIndex>) {
        let ChangeRequest { change, reason, by, precondition } = request;
        // Otherwise an earlier attempt would be reported as completed too.
        self.unresolved_changes.retain(|other| !other.change.has_same_effect(&change));
        let known_server = change.demoted_or_removed().and_then(|id| self.known_server(id));
        let incarnation = known_server.as_ref().and_then(|server| server.incarnation);
        let (at, term, why) = (self.now(), self.shared.term(), &reason);
        let details = Performed { at, term, by: &by, why, index, incarnation };
        let tombstones = self.loop_state.history().tombstones.clone();
        let kind = match &change {
            Change::Step(step) => {
                self.loop_state.performed(step, &details);
                event_kind(step)
            }
            Change::Remove { id, was_voter } => {
                self.loop_state.removed(id, *was_voter, &details);
                if let Some(removal) = self.pending_removal.as_mut().filter(|removal| removal.id == *id) {
                    removal.index = index;
                }
                EventKind::Removed
            }
            Change::Add { id, .. } => {
                if self.overrides.release_stop_hold(id) {
                    self.publish_overrides();
                }
                let address_changed = self.shared.state.borrow().server(id).is_some();
                match self.loop_state.history_mut().readmitted(id) && !address_changed {
                    true => EventKind::Readmitted,
                    false => EventKind::Added,
                }
            }
            Change::Transfer(_) => EventKind::Transferred,
        };
        if change.demoted_or_removed().is_some() {
            self.drop_orphaned_overrides(&tombstones);
        }
        let event = self.new_event(kind, change.server().clone(), reason);
        self.emit(Event {
            actor: by,
            decided_on: Some(precondition.index),
            index,
            inputs: precondition.inputs,
            ..event
        });
        let (Change::Step(Step::Remove { class, .. } | Step::Swap { class: Some(class), .. }), Some(server)) =
            (change, known_server)
        else {
            return;
        };
        if class.is_failed() {
            // Only after the removal: if the application forgot a current member, it would look dead again.
            self.external.notify_removed(server).await;
        }
    }

    /// Emits the event for a failed change, and tracks the change if it may still take effect.
    fn on_failed(&mut self, request: ChangeRequest, error: &ClusterError) {
        let ChangeRequest { change, by, precondition, .. } = &request;
        tracing::debug!(?change, %error, "the change failed");
        let event = self.new_event(
            EventKind::Failed,
            change.server().clone(),
            Reason::EngineRefused { error: error.to_string() },
        );
        let actor = by.clone();
        self.emit(Event {
            actor,
            decided_on: Some(precondition.index),
            inputs: precondition.inputs,
            ..event
        });
        if let Change::Step(step) = change {
            self.loop_state.failed(self.now(), step, error);
        }
        // Transfers are not tracked: one that succeeds stops autopilot, and one that fails leaves no trace.
        let is_tracked = error.may_have_changed() && !change.is_transfer();
        if is_tracked {
            self.unresolved_changes.retain(|other| !other.change.has_same_effect(&request.change));
            if self.unresolved_changes.len() < UNRESOLVED_MAX {
                self.unresolved_changes.push(request);
            }
        }
    }

    /// Reports tracked changes that turn out to have completed. Drops those that can no longer take effect.
    pub(crate) async fn resolve_changes(&mut self, view: &ClusterView) {
        for request in std::mem::take(&mut self.unresolved_changes) {
            match (request.has_final_outcome(view), request.change.is_reflected_in(view)) {
                (true, true) => self.on_completed(request, Some(view.configuration_index)).await,
                (true, false) => {}
                (false, _) => self.unresolved_changes.push(request),
            }
        }
    }

    /// On stop, acknowledges a requested removal that has completed.
    pub(crate) fn reply_to_removal(&mut self) {
        if let Some(PendingRemoval { index: Some(index), reply, .. }) = self.pending_removal.take() {
            // The caller may have gone.
            let _ = reply.send(Ok(index));
        }
    }

    /// On stop, queries the engine one last time to determine the outcome of outstanding changes.
    pub(crate) async fn resolve_on_stop(&mut self) {
        if self.in_flight.is_none() && self.unresolved_changes.is_empty() {
            return;
        }
        let view = self.last_view().await;
        if let Some(InFlight { request, reply }) = self.in_flight.take() {
            let outcome = match &view {
                Some(view) if request.change.is_transfer() && request.change.is_reflected_in(view) => {
                    Ok(None)
                }
                Some(view) if request.has_final_outcome(view) && request.change.is_reflected_in(view) => {
                    Ok(Some(view.configuration_index))
                }
                _ => {
                    let reason = String::from("this server lost leadership during the change");
                    Err(ClusterError::OutcomeUnknown { reason })
                }
            };
            self.finish_change(request, reply, &outcome).await;
        }
        if let Some(view) = view {
            self.resolve_changes(&view).await;
        }
    }

    /// Returns the engine's view on stop. During a leadership transfer it waits briefly for the new leader,
    /// which becomes known shortly after this server steps down.
    async fn last_view(&self) -> Option<ClusterView> {
        let is_transfer = self.in_flight.as_ref().is_some_and(|change| change.request.change.is_transfer());
        let deadline = Instant::now() + self.external.intervals.query;
        loop {
            let view = self.external.view().await.ok()?;
            let has_new_leader = view.leader.is_some() && !view.is_leader;
            if !is_transfer || has_new_leader || Instant::now() >= deadline {
                return Some(view);
            }
            tokio::time::sleep(NEW_LEADER_POLL).await;
        }
    }
}

const fn event_kind(step: &Step) -> EventKind {
    match step {
        Step::Promote { .. } => EventKind::Promoted,
        Step::Demote { .. } => EventKind::Demoted,
        Step::Remove { .. } => EventKind::Removed,
        Step::Swap { .. } => EventKind::Swapped,
        Step::Transfer { .. } => EventKind::Transferred,
    }
}
