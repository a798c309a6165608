//! Members that leave because they want to.

use raft_types::ServerId;

use super::changes::{Asked, Change};
use super::error::RequestError;
use super::handle::Autopilot;
use super::task::Task;
use super::{command::Command, request::Decided};
use crate::core::{Leave, leave};
use crate::model::{Actor, ClusterError, LeaveAnswer, Reason, Step};

/// More steps than one leave takes: up to three promotions, then the removal.
const STEPS_MAX: usize = 5;

impl Autopilot {
    /// Takes a member out that wants to leave, if the others go on without it. Where its vote would be
    /// missed, a healthy member gets one first, without a probation. A leader is not taken out: hand
    /// leadership over after [`LeaveAnswer::Leads`], and ask the next one.
    ///
    /// # Errors
    /// See [`RequestError`]. A retry is safe. Dropping the future does not undo anything.
    pub async fn leave(&self, server: impl Into<ServerId>) -> Result<LeaveAnswer, RequestError> {
        let id = server.into();
        self.ask(|reply| Command::Leave { id, reply }).await
    }

    /// A server that wanted to leave, or was told that it may stop, stays: it may vote and lead, and others
    /// count on it.
    ///
    /// # Errors
    /// See [`RequestError`]. A retry is safe. Dropping the future does not undo anything.
    pub async fn stay(&self, server: impl Into<ServerId>) -> Result<(), RequestError> {
        let id = server.into();
        self.ask(|reply| Command::Stay { id, reply }).await
    }
}

impl Task {
    pub(super) async fn leave(&mut self, id: ServerId, by: &Actor) -> Result<LeaveAnswer, RequestError> {
        // Others may have been told that they may stop.
        self.ready().await?;
        for _ in 0..STEPS_MAX {
            let decided = self.decide().await?;
            let next = leave(&decided.record.inputs, &decided.state, &id);
            let change = match next.clone() {
                Leave::Replace { id, address } => Some(Step::Promote { id, address }),
                // For the quorum, a voter that leaves is the same as one that is demoted.
                Leave::Free if decided.state.voters.contains(&id) => Some(Step::Demote { id: id.clone() }),
                _ => None,
            };
            if let Some(step) = change
                && let Err(reason) = self.confirm(&decided.state, &step).await
            {
                self.leading_view().await?;
                return Ok(LeaveAnswer::Needed { reason, soon: true });
            }
            match next {
                Leave::Gone => return Ok(LeaveAnswer::Left),
                Leave::Last => return Ok(LeaveAnswer::Last),
                Leave::Needed { reason, soon } => return Ok(LeaveAnswer::Needed { reason, soon }),
                Leave::Replace { id: heir, address } => {
                    let step = Step::Promote { id: heir, address };
                    let reason = Reason::Replaces { server: id.clone(), why: String::from("it leaves") };
                    let basis = decided.basis()?;
                    self.change(Asked { change: Change::Step(step), reason, by: by.clone(), basis }).await?;
                }
                Leave::Free if decided.leads(&id) => {
                    // The next leader must not give leadership back.
                    self.release(id, by).await?;
                    return Ok(LeaveAnswer::Leads);
                }
                Leave::Free => {
                    self.take_out(id, &decided, by).await?;
                    return Ok(LeaveAnswer::Left);
                }
            }
        }
        Err(ClusterError::NotReady.into())
    }

    pub(super) async fn stay(&mut self, id: &ServerId) -> Result<(), RequestError> {
        self.ready().await?;
        if self.hand.stays(id) {
            self.show_hand();
            self.unstored = true;
        }
        self.keep_orders().await
    }
}

impl Decided {
    fn leads(&self, id: &ServerId) -> bool {
        self.record.inputs.view.leader.as_ref() == Some(id)
    }
}
