//! Handles a server's request to leave the cluster gracefully, or to stop.

use raft_types::ServerId;

use super::handler::Handler;
use crate::core::{Departure, Leave, Purpose, plan_leave};
use crate::model::RequestError;
use crate::model::{LeaveResponse, Reason, Step, StopResponse};

impl Handler<'_> {
    pub(super) async fn leave(&mut self, id: ServerId) -> Result<LeaveResponse, RequestError> {
        // The previous leader may have approved other servers to stop.
        self.ensure_ready().await?;
        let observation = self.observe_as_leader().await?;
        let observation = self.make_room(observation, &id, Departure::Removal).await?;
        match plan_leave(&observation.record.inputs, &observation.evidence, &observation.state, &id) {
            Leave::Gone => {
                // If it was removed for silence, it must no longer be readmitted.
                let _ = self.make_removal_permanent(id, &observation).await;
                return Ok(LeaveResponse::Left);
            }
            Leave::Last => return Ok(LeaveResponse::Last),
            Leave::Needed { reason, soon } => return Ok(LeaveResponse::Needed { reason, soon }),
            // The gate has just refused this promotion.
            Leave::Replace { id, .. } => {
                return Ok(LeaveResponse::Needed {
                    reason: Reason::Unproven { servers: vec![id] },
                    soon: true,
                });
            }
            Leave::Free => {}
        }
        // For the quorum, a voter that leaves is the same as one that is demoted.
        let demotion = Purpose::Step(Step::Demote { id: id.clone() });
        if observation.state.voters.contains(&id)
            && let Err(reason) = self.check_safety(&observation.state, demotion).await
        {
            self.task.cx.leader_view().await?;
            return Ok(LeaveResponse::Needed { reason, soon: true });
        }
        if observation.leads(&id) {
            // The hold keeps the next leader from transferring leadership back to this server.
            self.place_stop_hold(id).await?;
            return Ok(LeaveResponse::Leads);
        }
        self.remove_member(id, &observation).await?;
        Ok(LeaveResponse::Left)
    }

    pub(super) async fn prepare_stop(&mut self, id: ServerId) -> Result<StopResponse, RequestError> {
        self.ensure_ready().await?;
        let observation = self.observe_as_leader().await?;
        self.make_room(observation, &id, Departure::Stop).await?;
        self.safe_to_stop(id).await
    }

    pub(super) async fn cancel_leave(&mut self, id: &ServerId) -> Result<(), RequestError> {
        self.ensure_ready().await?;
        if self.task.cx.overrides.active.release_stop_hold(id) {
            self.task.cx.overrides.changed(&self.task.cx.publisher);
        }
        self.store_overrides().await
    }
}
