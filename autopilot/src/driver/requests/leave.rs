//! Handles a server's request to leave the cluster gracefully, or to stop.

use raft_types::ServerId;

use super::membership::Observation;
use crate::core::{Departure, Leave, Purpose, plan_leave};
use crate::driver::handle::autopilot::Autopilot;
use crate::driver::handle::command::Command;
use crate::driver::handle::error::RequestError;
use crate::driver::state::context::Task;
use crate::model::{Actor, LeaveResponse, Reason, Step, StopResponse};

impl Autopilot {
    /// Gracefully removes a member, if the cluster can continue without it. If its vote is needed, a healthy
    /// non-voter is promoted first, without the stabilization time, or voters that have stopped are demoted. The leader
    /// is not removed: after [`LeaveResponse::Leads`], transfer leadership and call this on the new leader.
    ///
    /// # Errors
    /// See [`RequestError`]. A retry is safe. Dropping the future does not undo anything.
    pub async fn leave(&self, server: impl Into<ServerId>) -> Result<LeaveResponse, RequestError> {
        let id = server.into();
        self.call(|reply| Command::Leave { id, reply }).await
    }

    /// Like [`Autopilot::safe_to_stop`], for a server that must stop soon. If the quorum needs it, this first makes room
    /// as [`Autopilot::leave`] does. The server stays a member, because it may return.
    ///
    /// # Errors
    /// See [`RequestError`]. A retry is safe. Dropping the future does not undo anything.
    pub async fn prepare_stop(&self, server: impl Into<ServerId>) -> Result<StopResponse, RequestError> {
        let id = server.into();
        self.call(|reply| Command::PrepareStop { id, reply }).await
    }

    /// Cancels a server's pending leave or its stop hold. The server then counts as available again, and may be
    /// promoted or made leader.
    ///
    /// # Errors
    /// See [`RequestError`]. A retry is safe. Dropping the future does not undo anything.
    pub async fn cancel_leave(&self, server: impl Into<ServerId>) -> Result<(), RequestError> {
        let id = server.into();
        self.call(|reply| Command::CancelLeave { id, reply }).await
    }
}

impl Task {
    pub(crate) async fn leave(&mut self, id: ServerId, by: &Actor) -> Result<LeaveResponse, RequestError> {
        // The previous leader may have approved other servers to stop.
        self.ensure_ready().await?;
        let observation = self.observe_as_leader().await?;
        let observation = self.make_room(observation, &id, Departure::Removal, by).await?;
        match plan_leave(&observation.record.inputs, &observation.evidence, &observation.state, &id) {
            Leave::Gone => {
                // If it was removed for silence, it must no longer be readmitted.
                let _ = self.make_removal_permanent(id, &observation, by).await;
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
            self.leader_view().await?;
            return Ok(LeaveResponse::Needed { reason, soon: true });
        }
        if observation.leads(&id) {
            // The hold keeps the next leader from transferring leadership back to this server.
            self.place_stop_hold(id, by).await?;
            return Ok(LeaveResponse::Leads);
        }
        self.remove_member(id, &observation, by).await?;
        Ok(LeaveResponse::Left)
    }

    pub(crate) async fn prepare_stop(
        &mut self,
        id: ServerId,
        by: &Actor,
    ) -> Result<StopResponse, RequestError> {
        self.ensure_ready().await?;
        let observation = self.observe_as_leader().await?;
        self.make_room(observation, &id, Departure::Stop, by).await?;
        self.safe_to_stop(id, by).await
    }

    pub(crate) async fn cancel_leave(&mut self, id: &ServerId) -> Result<(), RequestError> {
        self.ensure_ready().await?;
        if self.overrides.release_stop_hold(id) {
            self.publish_overrides();
            self.overrides_dirty = true;
        }
        self.store_overrides().await
    }
}

impl Observation {
    fn leads(&self, id: &ServerId) -> bool {
        self.record.inputs.view.leader.as_ref() == Some(id)
    }
}
