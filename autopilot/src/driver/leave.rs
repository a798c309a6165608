//! Handles a server's request to leave the cluster gracefully.

use raft_types::ServerId;

use super::change::{Change, ChangeRequest};
use super::command::Command;
use super::error::RequestError;
use super::handle::Autopilot;
use super::membership::Observation;
use super::state::Task;
use crate::core::{Leave, Purpose, plan_leave};
use crate::model::{Actor, ClusterError, LeaveResponse, Reason, Step};

/// An upper bound on the steps of one leave, which takes up to three promotions, then the removal.
const STEPS_MAX: usize = 5;

impl Autopilot {
    /// Gracefully removes a member, if the cluster can continue without it. If its vote is needed, a healthy
    /// non-voter is promoted first, without the stabilization time. The leader is not removed: after
    /// [`LeaveResponse::Leads`], transfer leadership and call this on the new leader.
    ///
    /// # Errors
    /// See [`RequestError`]. A retry is safe. Dropping the future does not undo anything.
    pub async fn leave(&self, server: impl Into<ServerId>) -> Result<LeaveResponse, RequestError> {
        let id = server.into();
        self.call(|reply| Command::Leave { id, reply }).await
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
    pub(super) async fn leave(&mut self, id: ServerId, by: &Actor) -> Result<LeaveResponse, RequestError> {
        // The previous leader may have approved other servers to stop.
        self.ensure_ready().await?;
        for _ in 0..STEPS_MAX {
            let observation = self.observe_as_leader().await?;
            let next = plan_leave(&observation.record.inputs, &observation.evidence, &observation.state, &id);
            let change = match next.clone() {
                Leave::Replace { id, address } => Some(Step::Promote { id, address }),
                // For the quorum, a voter that leaves is the same as one that is demoted.
                Leave::Free if observation.state.voters.contains(&id) => {
                    Some(Step::Demote { id: id.clone() })
                }
                _ => None,
            };
            if let Some(step) = change
                && let Err(reason) = self.check_safety(&observation.state, Purpose::Step(step)).await
            {
                self.leader_view().await?;
                return Ok(LeaveResponse::Needed { reason, soon: true });
            }
            match next {
                Leave::Gone => return Ok(LeaveResponse::Left),
                Leave::Last => return Ok(LeaveResponse::Last),
                Leave::Needed { reason, soon } => return Ok(LeaveResponse::Needed { reason, soon }),
                Leave::Replace { id: replacement, address } => {
                    let step = Step::Promote { id: replacement, address };
                    let reason = Reason::Replaces { server: id.clone(), why: String::from("it is leaving") };
                    let precondition = observation.precondition()?;
                    self.submit_change(ChangeRequest {
                        change: Change::Step(step),
                        reason,
                        by: by.clone(),
                        precondition,
                    })
                    .await?;
                }
                Leave::Free if observation.leads(&id) => {
                    // The hold keeps the next leader from transferring leadership back to this server.
                    self.place_stop_hold(id, by).await?;
                    return Ok(LeaveResponse::Leads);
                }
                Leave::Free => {
                    self.remove_member(id, &observation, by).await?;
                    return Ok(LeaveResponse::Left);
                }
            }
        }
        Err(ClusterError::NotReady.into())
    }

    pub(super) async fn cancel_leave(&mut self, id: &ServerId) -> Result<(), RequestError> {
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
