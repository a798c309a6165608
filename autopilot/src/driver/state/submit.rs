//! Submits changes to the Raft engine and tracks them until their outcome is known. Each results in an event:
//! completed, failed or outcome unknown.

use std::time::Duration;

use raft_types::{LogIndex, ServerId};
use tokio::time::Instant;

use super::change::{Change, ChangeRequest, Precondition};
use super::context::Context;
use crate::core::{RecordedRound, expected};
use crate::driver::calls::external::ExternalCalls;
use crate::driver::handle::command::Reply;
use crate::model::{
    Actor, ClusterError, ClusterView, Event, EventKind, Performed, PlannedStep, Reason, Step,
};
use crate::model::{RemoveServerError, RequestError};

/// How many changes with an unknown outcome are tracked.
const UNRESOLVED_MAX: usize = 64;
/// How often a stopping autopilot polls for the new leader.
const NEW_LEADER_POLL: Duration = Duration::from_millis(20);

/// The change in flight, and the caller to reply to even if autopilot stops first.
#[derive(Debug)]
struct InFlight {
    request: ChangeRequest,
    reply: Option<Reply<ServerId, RequestError>>,
}

/// A requested removal, and its log index once it has completed.
#[derive(Debug)]
struct PendingRemoval {
    id: ServerId,
    index: Option<LogIndex>,
    reply: Reply<LogIndex, RemoveServerError>,
}

/// The changes whose outcome is not yet known or not yet reported.
#[derive(Default)]
pub(crate) struct Submitter {
    /// The change that the engine is executing.
    in_flight: Option<InFlight>,
    /// Changes with an unknown outcome, which a later observation may resolve.
    unresolved: Vec<ChangeRequest>,
    pending_removal: Option<PendingRemoval>,
}

impl Submitter {
    /// Submits the step that the latest round chose.
    pub(crate) async fn submit_step(
        &mut self,
        cx: &mut Context,
        planned: PlannedStep,
        actor: &Actor,
    ) -> Result<Option<LogIndex>, ClusterError> {
        let PlannedStep { step, reason } = planned;
        let inputs = cx.recent_rounds.newest_round().map(RecordedRound::inputs_hash);
        let precondition = Precondition { index: cx.plan().configuration_index, inputs };
        let request = ChangeRequest { change: Change::Step(step), reason, by: actor.clone(), precondition };
        self.submit(cx, request).await
    }

    /// Submits a change, waits for the outcome and emits its event. Returns `None` for a leadership transfer,
    /// which creates no configuration entry.
    pub(crate) async fn submit(
        &mut self,
        cx: &mut Context,
        request: ChangeRequest,
    ) -> Result<Option<LogIndex>, ClusterError> {
        self.in_flight = Some(InFlight { request, reply: None });
        self.execute(cx).await
    }

    /// Like [`Submitter::submit`], for a leadership transfer. A transfer usually stops autopilot before the engine
    /// responds, and the caller gets a reply even then.
    pub(crate) async fn submit_transfer(
        &mut self,
        cx: &mut Context,
        request: ChangeRequest,
        reply: Reply<ServerId, RequestError>,
    ) {
        self.in_flight = Some(InFlight { request, reply: Some(reply) });
        // The outcome has already been sent to the caller.
        let _ = self.execute(cx).await;
    }

    async fn execute(&mut self, cx: &mut Context) -> Result<Option<LogIndex>, ClusterError> {
        let Some(InFlight { request, .. }) = &self.in_flight else { return Ok(None) };
        tracing::debug!(change = %request.change, reason = %request.reason, by = %request.by, "submitting a change");
        let started_at = cx.now();
        let outcome = perform(&cx.external, request.change.clone(), request.precondition.index).await;
        // So that the wait is not mistaken for a pause of the process.
        cx.record_busy_time(started_at, cx.external.intervals.change);
        if let Some(InFlight { request, reply }) = self.in_flight.take() {
            self.finish(cx, request, reply, &outcome).await;
        }
        outcome
    }

    async fn finish(
        &mut self,
        cx: &mut Context,
        request: ChangeRequest,
        reply: Option<Reply<ServerId, RequestError>>,
        outcome: &Result<Option<LogIndex>, ClusterError>,
    ) {
        let server = request.change.server().clone();
        match outcome {
            Ok(index) => self.on_completed(cx, request, *index).await,
            Err(error) => self.on_failed(cx, request, error),
        }
        if let Some(reply) = reply {
            let response = outcome.clone().map(|_| server);
            // The caller may have gone.
            let _ = reply.send(response.map_err(Into::into));
        }
    }

    /// Records a completed change and emits its event.
    async fn on_completed(&mut self, cx: &mut Context, request: ChangeRequest, index: Option<LogIndex>) {
        let ChangeRequest { change, reason, by, precondition } = request;
        // Otherwise an earlier attempt would be reported as completed too.
        self.unresolved.retain(|other| !other.change.has_same_effect(&change));
        let known_server = change.demoted_or_removed().and_then(|id| cx.known_server(id));
        let incarnation = known_server.as_ref().and_then(|server| server.incarnation);
        let at = cx.now();
        let term = cx.shared.term();
        let why = &reason;
        let details = Performed { at, term, by: &by, why, index, incarnation };
        let tombstones = cx.run.history().tombstones.clone();
        let kind = match &change {
            Change::Step(step) => {
                cx.run.performed(step, &details);
                event_kind(step)
            }
            Change::Remove { id, was_voter } => {
                cx.run.removed(id, *was_voter, &details);
                if let Some(removal) = self.pending_removal.as_mut().filter(|removal| removal.id == *id) {
                    removal.index = index;
                }
                EventKind::Removed
            }
            Change::Add { id, .. } => {
                if cx.overrides.active.release_stop_hold(id) {
                    cx.publish_overrides();
                }
                let address_changed = cx.state().server(id).is_some();
                match cx.run.history_mut().readmitted(id) && !address_changed {
                    true => EventKind::Readmitted,
                    false => EventKind::Added,
                }
            }
            Change::Transfer(_) => EventKind::Transferred,
        };
        if change.demoted_or_removed().is_some() {
            cx.overrides.drop_orphaned(&tombstones, cx.run.history(), &cx.state(), &mut cx.publisher);
        }
        let event = cx.publisher.new_event(kind, change.server().clone(), reason);
        cx.publisher.emit_event(Event {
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
            cx.external.notify_removed(server).await;
        }
    }

    /// Emits the event for a failed change, and tracks the change if it may still take effect.
    fn on_failed(&mut self, cx: &mut Context, request: ChangeRequest, error: &ClusterError) {
        let ChangeRequest { change, by, precondition, .. } = &request;
        tracing::debug!(?change, %error, "the change failed");
        let event = cx.publisher.new_event(
            EventKind::Failed,
            change.server().clone(),
            Reason::EngineRefused { error: error.to_string() },
        );
        let actor = by.clone();
        cx.publisher.emit_event(Event {
            actor,
            decided_on: Some(precondition.index),
            inputs: precondition.inputs,
            ..event
        });
        if let Change::Step(step) = change {
            cx.run.failed(cx.now(), step, error);
        }
        // Transfers are not tracked: one that succeeds stops autopilot, and one that fails leaves no trace.
        let is_tracked = error.may_have_changed() && !change.is_transfer();
        if is_tracked {
            self.unresolved.retain(|other| !other.change.has_same_effect(&request.change));
            if self.unresolved.len() < UNRESOLVED_MAX {
                self.unresolved.push(request);
            }
        }
    }

    /// Reports tracked changes that turn out to have completed. Drops those that can no longer take effect.
    pub(crate) async fn resolve(&mut self, cx: &mut Context, view: &ClusterView) {
        for request in std::mem::take(&mut self.unresolved) {
            match (request.has_final_outcome(view), request.change.is_reflected_in(view)) {
                (true, true) => self.on_completed(cx, request, Some(view.configuration_index)).await,
                (true, false) => {}
                (false, _) => self.unresolved.push(request),
            }
        }
    }

    /// Keeps the reply to a requested removal, so that it is sent even if the removal of the leader stops this run.
    pub(crate) fn begin_removal(&mut self, id: ServerId, reply: Reply<LogIndex, RemoveServerError>) {
        self.pending_removal = Some(PendingRemoval { id, index: None, reply });
    }

    pub(crate) fn end_removal(&mut self, result: Result<LogIndex, RemoveServerError>) {
        let _ = self.pending_removal.take().map(|removal| removal.reply.send(result));
    }

    /// On stop, acknowledges a requested removal that has completed.
    pub(crate) fn reply_to_removal(&mut self) {
        if let Some(PendingRemoval { index: Some(index), reply, .. }) = self.pending_removal.take() {
            // The caller may have gone.
            let _ = reply.send(Ok(index));
        }
    }

    /// On stop, queries the engine one last time to determine the outcome of outstanding changes.
    pub(crate) async fn resolve_on_stop(&mut self, cx: &mut Context) {
        if self.in_flight.is_none() && self.unresolved.is_empty() {
            return;
        }
        let view = self.last_view(cx).await;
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
            self.finish(cx, request, reply, &outcome).await;
        }
        if let Some(view) = view {
            self.resolve(cx, &view).await;
        }
    }

    /// Returns the engine's view on stop. During a leadership transfer it waits briefly for the new leader,
    /// which becomes known shortly after this server steps down.
    async fn last_view(&self, cx: &Context) -> Option<ClusterView> {
        let is_transfer = self.in_flight.as_ref().is_some_and(|change| change.request.change.is_transfer());
        let deadline = Instant::now() + cx.external.intervals.query;
        loop {
            let view = cx.external.view().await.ok()?;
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

/// Calls the engine. Returns `None` for a leadership transfer, which creates no configuration entry.
async fn perform(
    external: &ExternalCalls,
    change: Change,
    base_index: LogIndex,
) -> Result<Option<LogIndex>, ClusterError> {
    external
        .change(move |cluster| async move {
            let capabilities = cluster.capabilities();
            let expected = expected(base_index, capabilities);
            let index = match change {
                Change::Step(Step::Promote { id, address }) => cluster.add_voter(id, address, expected).await,
                Change::Step(Step::Demote { id }) => cluster.demote_voter(id, expected).await,
                Change::Step(Step::Remove { id, .. }) | Change::Remove { id, .. } => {
                    cluster.remove_server(id, expected).await
                }
                Change::Step(step @ Step::Swap { .. }) => {
                    cluster.change_members(step.changes(), expected).await
                }
                Change::Step(Step::Transfer { id }) | Change::Transfer(id) => {
                    return cluster.transfer_leadership(id).await.map(|()| None);
                }
                Change::Add { id, address, as_voter: true } => cluster.add_voter(id, address, expected).await,
                Change::Add { .. } if !capabilities.nonvoters => {
                    Err(ClusterError::Unsupported { what: "add non-voters" })
                }
                Change::Add { id, address, as_voter: false } => {
                    cluster.add_nonvoter(id, address, expected).await
                }
            };
            index.map(Some)
        })
        .await
}

pub(crate) async fn finish_joint_change(cx: &mut Context) {
    let started_at = cx.now();
    let index = cx.state().configuration_index;
    tracing::info!(%index, "finishing an abandoned joint configuration");
    if let Err(error) = cx.external.finish_joint_change().await {
        tracing::warn!(%index, %error, "failed to finish the joint configuration");
    }
    cx.record_busy_time(started_at, cx.external.intervals.change);
}
