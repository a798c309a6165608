//! Submits changes to the Raft engine and tracks them until their outcome is known. Each results in an event:
//! completed, failed or outcome unknown.

use std::time::Duration;

use raft_types::LogIndex;
use tokio::time::Instant;

use super::context::Context;
use crate::core::requests::Outcome;
use crate::core::{RecordedRound, expected};
use crate::driver::calls::external::ExternalCalls;
use crate::model::{Actor, Change, ClusterError, ClusterView, Event, EventKind, InputsHash, Reason, Step};

/// How many changes with an unknown outcome are tracked.
const UNRESOLVED_MAX: usize = 64;
/// How often a stopping autopilot polls for the new leader.
const NEW_LEADER_POLL: Duration = Duration::from_millis(20);

/// The state that a change is based on.
#[derive(Clone, Copy, Debug)]
struct Precondition {
    /// The configuration index.
    index: LogIndex,
    /// The hash of the control loop's inputs at the time that the change was decided.
    inputs: Option<InputsHash>,
}

#[derive(Clone, Debug)]
struct ChangeRequest {
    change: Change,
    reason: Reason,
    by: Actor,
    precondition: Precondition,
}

impl ChangeRequest {
    /// Whether the outcome is final, because a configuration newer than that of its precondition is committed.
    fn has_final_outcome(&self, view: &ClusterView) -> bool {
        view.configuration_committed && view.configuration_index > self.precondition.index
    }
}

/// The changes whose outcome is not yet known or not yet reported.
#[derive(Default)]
pub(crate) struct Submitter {
    /// The change that the engine is executing.
    in_flight: Option<ChangeRequest>,
    /// Changes with an unknown outcome, which a later observation may resolve.
    unresolved: Vec<ChangeRequest>,
}

impl Submitter {
    /// Submits a change on the configuration of the latest round, waits for the outcome and emits its event. Returns
    /// `None` for a leadership transfer, which creates no configuration entry.
    pub(crate) async fn submit(
        &mut self,
        cx: &mut Context,
        change: Change,
        reason: Reason,
        by: &Actor,
    ) -> Result<Option<LogIndex>, ClusterError> {
        tracing::debug!(%change, %reason, %by, "submitting a change");
        let inputs = cx.recent_rounds.newest_round().map(RecordedRound::inputs_hash);
        let precondition = Precondition { index: cx.plan().configuration_index, inputs };
        self.in_flight = Some(ChangeRequest { change: change.clone(), reason, by: by.clone(), precondition });
        let started_at = cx.now();
        let outcome = perform(&cx.external, change, precondition.index).await;
        // So that the wait is not mistaken for a pause of the process.
        cx.record_busy_time(started_at, cx.external.intervals.change);
        self.finish(cx, &outcome).await;
        outcome
    }

    async fn finish(&mut self, cx: &mut Context, outcome: &Result<Option<LogIndex>, ClusterError>) {
        let Some(request) = self.in_flight.take() else { return };
        match outcome {
            Ok(index) => self.on_completed(cx, request, *index).await,
            Err(error) => self.on_failed(cx, request, error),
        }
    }

    /// Records a completed change and emits its event.
    async fn on_completed(&mut self, cx: &mut Context, request: ChangeRequest, index: Option<LogIndex>) {
        let ChangeRequest { change, reason, by, precondition } = request;
        // Otherwise an earlier attempt would be reported as completed too.
        self.unresolved.retain(|other| !other.change.has_same_effect(&change));
        let known_server = change.demoted_or_removed().and_then(|id| cx.known_server(id));
        let (now, tombstones) = (cx.now(), cx.run.history().tombstones.clone());
        let kind = cx.run.completed(&change, (&by, &reason), index, &mut cx.overrides, now);
        if change.demoted_or_removed().is_some() {
            cx.drop_orphaned_overrides(&tombstones);
        }
        cx.publish_overrides();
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

    /// On stop, queries the engine one last time to determine the outcome of outstanding changes. Returns that of the
    /// change in flight, if it has completed or is a transfer.
    pub(crate) async fn resolve_on_stop(&mut self, cx: &mut Context) -> Option<Outcome> {
        if self.in_flight.is_none() && self.unresolved.is_empty() {
            return None;
        }
        let view = self.last_view(cx).await;
        let is_transfer = self.is_transferring();
        let shown =
            self.in_flight.as_ref().zip(view.as_ref()).filter(|(it, view)| it.change.is_reflected_in(view));
        let outcome = match shown {
            Some(_) if is_transfer => Ok(None),
            Some((request, view)) if request.has_final_outcome(view) => Ok(Some(view.configuration_index)),
            _ => {
                let reason = String::from("this server lost leadership during the change");
                Err(ClusterError::OutcomeUnknown { reason })
            }
        };
        self.finish(cx, &outcome).await;
        if let Some(view) = view {
            self.resolve(cx, &view).await;
        }
        (is_transfer || outcome.is_ok()).then(|| outcome.map_or_else(Outcome::Failed, Outcome::Performed))
    }

    fn is_transferring(&self) -> bool {
        self.in_flight.as_ref().is_some_and(|request| request.change.is_transfer())
    }

    /// Returns the engine's view on stop. During a leadership transfer it waits briefly for the new leader,
    /// which becomes known shortly after this server steps down.
    async fn last_view(&self, cx: &Context) -> Option<ClusterView> {
        let deadline = Instant::now() + cx.external.intervals.query;
        loop {
            let view = cx.external.view().await.ok()?;
            let has_new_leader = view.leader.is_some() && !view.is_leader;
            if !self.is_transferring() || has_new_leader || Instant::now() >= deadline {
                return Some(view);
            }
            tokio::time::sleep(NEW_LEADER_POLL).await;
        }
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
                Change::Add { id, address, as_voter: true, .. } => {
                    cluster.add_voter(id, address, expected).await
                }
                Change::Add { .. } if !capabilities.nonvoters => {
                    Err(ClusterError::Unsupported { what: "add non-voters" })
                }
                Change::Add { id, address, as_voter: false, .. } => {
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
