//! Leadership transfers.

use raft_types::ServerId;

use super::handler::{Flow, Handler, Leader};
use super::operation::Question;
use crate::core::reconcile::faulty_leader;
use crate::core::safety::checklist::Origin;
use crate::model::{Change, ClusterError, Reason, RequestError};

impl Handler<'_, '_> {
    pub(super) fn transfer<T>(&mut self, to: Option<&ServerId>) -> Flow<T> {
        self.observe()?;
        let Leader { inputs, state, .. } = *self.leader;
        if !inputs.capabilities.transfer {
            return Err(ClusterError::Unsupported { what: "transfer leadership" }.into());
        }
        // A leader that has failed to read the ledger in time cannot serve either, and any successor is better.
        let cannot_serve = faulty_leader::cause(state).is_some() || (self.caller.has_waited && to.is_none());
        let origin = if cannot_serve { Origin::Handover } else { Origin::Transfer };
        self.check(origin)?;
        let refuse = |reason: Reason| match to {
            Some(id) => Err(RequestError::refused(
                &reason,
                format!("leadership was not transferred to {id}: {reason}"),
            )
            .into()),
            None => Err(RequestError::refused(&reason, &reason).into()),
        };
        let targets = match to.map(|id| state.server(id)) {
            None => self.successors()?,
            Some(None) => return refuse(Reason::NotMember),
            Some(Some(server)) if server.is_leader() => return refuse(Reason::IsLeader),
            Some(Some(server)) if !server.is_voter() => return refuse(Reason::NotVoter),
            Some(Some(server)) => vec![server.id.clone()],
        };
        let mut last = Reason::NoSuccessor;
        for id in targets {
            last = match self.permit(origin, Change::Transfer(id.clone()), self.reason())? {
                Ok(permit) => return self.perform(permit),
                Err(reason) => reason,
            };
            // If only the target has failed the probe, the next best may do.
            if last != (Reason::Unproven { servers: vec![id] }) {
                break;
            }
        }
        refuse(last)
    }

    fn successors(&mut self) -> Flow<Vec<ServerId>> {
        self.ask(Question::Successors)?.map_err(|obstacles| {
            let name = |id| self.leader.state.server(id).map_or("", |server| server.label());
            let details: String =
                obstacles.iter().map(|(id, reason)| format!("; {}: {reason}", name(id))).collect();
            RequestError::refused(&Reason::NoSuccessor, format!("{}{details}", Reason::NoSuccessor)).into()
        })
    }
}
