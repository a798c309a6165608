//! Operator overrides, and the end of a hold.

use raft_types::ServerId;

use super::handler::{Flow, Handler, Leader};
use crate::core::safety::checklist::Origin;
use crate::model::{ClusterError, InvalidOverride, OverrideRequest, Overrides};

impl Handler<'_, '_> {
    pub(super) fn apply_override(
        &mut self,
        request: &OverrideRequest,
    ) -> Flow<Result<Overrides, InvalidOverride>> {
        self.observe_members()?;
        self.check(Origin::Override)?;
        let Leader { now, inputs, state, .. } = *self.leader;
        // The engine could never complete these drains.
        if let OverrideRequest::Drain { server, .. } = request {
            if !inputs.capabilities.demotion && state.voters.contains(server) {
                return Err(ClusterError::Unsupported { what: "demote voters" }.into());
            }
            if !inputs.capabilities.transfer && inputs.view.id == *server {
                return Err(ClusterError::Unsupported { what: "transfer leadership" }.into());
            }
        }
        Ok(self.leader.overrides.apply(request.clone(), &self.caller.by, now).map(|has_changed| {
            if has_changed {
                self.report(
                    request.event(),
                    request.server().unwrap_or(&inputs.view.id),
                    request.reason(&self.caller.by),
                );
                // A drain or a lifted override may make a step possible.
                self.leader.run.reconcile_soon(now);
            }
            self.promise(has_changed);
            self.leader.overrides.clone()
        }))
    }

    pub(super) fn cancel_leave(&mut self, id: &ServerId) -> Flow<Overrides> {
        self.observe_members()?;
        self.check(Origin::Override)?;
        let was_held = self.leader.overrides.release_stop_hold(id);
        self.promise(was_held);
        Ok(self.leader.overrides.clone())
    }
}
