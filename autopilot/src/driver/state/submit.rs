//! Submits changes to the Raft engine and tracks them until their outcome is known. Each results in an event:
//! completed, failed or outcome unknown.

use std::time::Duration;

use raft_types::LogIndex;
use tokio::time::Instant;

use super::context::Context;
use crate::core::RecordedRound;
use crate::core::requests::{JointPermit, Outcome, Permit};
use crate::model::{Actor, Change, ClusterError, ClusterView, Event, InputsHash, Reason, Step};

/// How many changes with an unknown outcome are tracked.
const UNRESOLVED_MAX: usize = 64;
/// How often a stopping autopilot polls for the new leader.
const NEW_LEADER_POLL: Duration = Duration::from_millis(20);

#[derive(Clone, Debug)]
struct ChangeRequest {
    permit: Permit,
    by: Actor,
    /// The hash of the control loop's inputs at the time that the change was decided.
    inputs: Option<InputsHash>,
}

impl ChangeRequest {
    const fn change(&self) -> &Change {
        self.permit.change()
    }

    /// Whether the outcome is final, because a configuration newer than that of its permit is committed.
    fn has_final_outcome(&self, view: &ClusterView) -> bool {
        view.configuration_committed && view.configuration_index > self.permit.index()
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
    /// Submits a change, waits for the outcome and emits its event. Returns `None` for a leadership transfer, which
    /// creates no configuration entry.
    pub(crate) async fn submit(
        &mut self,
        cx: &mut Context,
        permit: Permit,
        by: &Actor,
    ) -> Result<Option<LogIndex>, ClusterError> {
        tracing::debug!(change = %permit.change(), reason = %permit.reason(), %by, "submitting a change");
        let inputs = cx.recent_rounds.newest_round().map(RecordedRound::inputs_hash);
        self.in_flight = Some(ChangeRequest { permit: permit.clone(), by: by.clone(), inputs });
        let started_at = cx.now();
        let outcome = cx.external.perform(permit).await;
        // So that the wait is not mistaken for a pause of the process.
        cx.record_busy_time(started_at, cx.external.intervals.change);
        if let Some(request) = self.in_flight.take() {
            self.finish(cx, request, &outcome).await;
        }
        outcome
    }

    /// Records the outcome and emits its event. Tracks a failed change that may still take effect.
    async fn finish(
        &mut self,
        cx: &mut Context,
        request: ChangeRequest,
        outcome: &Result<Option<LogIndex>, ClusterError>,
    ) {
        let (ChangeRequest { permit, by, inputs }, change) = (&request, request.change());
        let known_server = change.demoted_or_removed().and_then(|id| cx.known_server(id));
        let (now, tombstones) = (cx.now(), cx.run.history.tombstones.clone());
        let kind = cx.run.record_outcome(permit, by, outcome, &mut cx.overrides, now);
        if change.demoted_or_removed().is_some() {
            cx.drop_orphaned_overrides(&tombstones);
        }
        cx.publish_overrides();
        let (reason, index) = match outcome {
            Ok(index) => (permit.reason().clone(), *index),
            Err(error) => (Reason::EngineRefused { error: error.to_string() }, None),
        };
        let event = cx.publisher.new_event(kind, change.server().clone(), reason);
        let decided_on = Some(permit.index());
        cx.publisher.emit_event(Event { actor: by.clone(), decided_on, index, inputs: *inputs, ..event });

        // Transfers are not tracked: one that succeeds stops autopilot, and one that fails leaves no trace.
        if change.is_transfer() || outcome.as_ref().is_err_and(|error| !error.may_have_changed()) {
            return;
        }
        // Otherwise an earlier attempt would be reported as completed too.
        self.unresolved.retain(|other| !other.change().has_same_effect(change));
        match (outcome, change, known_server) {
            (Err(_), ..) if self.unresolved.len() < UNRESOLVED_MAX => self.unresolved.push(request),
            // Only after the removal: if the application forgot a current member, it would look dead again.
            (
                Ok(_),
                Change::Step(Step::Remove { class, .. } | Step::Swap { class: Some(class), .. }),
                Some(server),
            ) if class.is_failed() => {
                cx.external.notify_removed(server).await;
            }
            _ => {}
        }
    }

    /// Reports tracked changes that turn out to have completed. Drops those that can no longer take effect.
    pub(crate) async fn resolve(&mut self, cx: &mut Context, view: &ClusterView) {
        for request in std::mem::take(&mut self.unresolved) {
            match (request.has_final_outcome(view), request.change().is_reflected_in(view)) {
                (true, true) => self.finish(cx, request, &Ok(Some(view.configuration_index))).await,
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
            self.in_flight.as_ref().zip(view.as_ref()).filter(|(it, view)| it.change().is_reflected_in(view));
        let outcome = match shown {
            Some(_) if is_transfer => Ok(None),
            Some((request, view)) if request.has_final_outcome(view) => Ok(Some(view.configuration_index)),
            _ => {
                let reason = String::from("this server lost leadership during the change");
                Err(ClusterError::OutcomeUnknown { reason })
            }
        };
        if let Some(request) = self.in_flight.take() {
            self.finish(cx, request, &outcome).await;
        }
        if let Some(view) = view {
            self.resolve(cx, &view).await;
        }
        (is_transfer || outcome.is_ok()).then(|| outcome.map_or_else(Outcome::Failed, Outcome::Performed))
    }

    fn is_transferring(&self) -> bool {
        self.in_flight.as_ref().is_some_and(|request| request.change().is_transfer())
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

pub(crate) async fn finish_joint_change(cx: &mut Context, permit: JointPermit) {
    let started_at = cx.now();
    let index = cx.state().configuration_index;
    tracing::info!(%index, "finishing an abandoned joint configuration");
    if let Err(error) = cx.external.finish_joint_change(permit).await {
        tracing::warn!(%index, %error, "failed to finish the joint configuration");
    }
    cx.record_busy_time(started_at, cx.external.intervals.change);
}
