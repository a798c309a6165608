//! Handles operator overrides and the safe-to-stop check.

use std::sync::Arc;

use raft_types::ServerId;

use super::handler::Handler;
use crate::core::{Probe, Purpose, safe_to_stop};
use crate::model::{ClusterError, EventKind, OverrideRequest, Overrides, Reason, StopResponse};
use crate::model::{OverrideError, RequestError};

impl Handler<'_> {
    pub(super) async fn apply_override(
        &mut self,
        request: OverrideRequest,
    ) -> Result<Arc<Overrides>, OverrideError> {
        self.ensure_ready().await?;
        if let OverrideRequest::Drain { server, .. } = &request {
            self.check_drain(server).map_err(RequestError::from)?;
        }
        let cx = &mut self.task.cx;
        cx.expire_overrides();
        if cx.overrides.apply(request, &self.caller.by, cx.now(), &mut cx.publisher)? {
            // A drain or a lifted override may make a step possible.
            cx.reconcile_soon();
        }
        self.store_overrides().await?;
        Ok(Arc::new(self.task.cx.overrides.active.clone()))
    }

    /// Refuses a drain that the Raft implementation could never complete.
    fn check_drain(&self, server: &ServerId) -> Result<(), ClusterError> {
        let Some(inputs) = self.task.cx.recent_rounds.newest().map(|record| &record.inputs) else {
            return Ok(());
        };
        if !inputs.capabilities.demotion
            && inputs.view.configuration.voters().any(|voter| voter.id == *server)
        {
            return Err(ClusterError::Unsupported { what: "demote voters" });
        }
        if !inputs.capabilities.transfer && inputs.view.leader.as_ref() == Some(server) {
            return Err(ClusterError::Unsupported { what: "transfer leadership" });
        }
        Ok(())
    }

    pub(super) async fn safe_to_stop(&mut self, server: ServerId) -> Result<StopResponse, RequestError> {
        self.ensure_ready().await?;
        self.observe().await?;
        self.task.cx.expire_overrides();
        let response = self.check_stop(&server).await?;
        if response.safe {
            self.place_stop_hold(server).await?;
        }
        Ok(response)
    }

    /// Decides from the latest state, and confirms a positive result with a probe.
    async fn check_stop(&mut self, server: &ServerId) -> Result<StopResponse, RequestError> {
        let state = self.task.cx.state();
        let mut response = safe_to_stop(&state, &self.task.cx.overrides.active, server, self.task.cx.now());
        let Some(member) = state.server(server) else { return Ok(response) };
        let newest = self.task.cx.recent_rounds.newest();
        // In a joint configuration, a non-voter may still be one of the outgoing voters.
        let joint = newest.is_some_and(|record| record.inputs.view.configuration.is_joint());
        if response.safe
            && (member.is_voter() || joint)
            && let Some(probe) = self.task.prober.run(&mut self.task.cx, Purpose::Stop(server.clone())).await
        {
            if self.task.cx.now().since(state.at) > Probe::SLOW {
                self.observe().await?;
            }
            let cx = &self.task.cx;
            response = probe.safe_to_stop(&cx.state(), &cx.overrides.active, server, cx.now());
        }
        // No server may stop while an alarm says that the cluster cannot take writes.
        if let Some(alarm) = self.task.cx.conditions.alarm() {
            response.reasons.push(alarm);
            response.safe = false;
            response.failure_tolerance = 0;
        }
        Ok(response)
    }

    pub(super) async fn place_stop_hold(&mut self, server: ServerId) -> Result<(), RequestError> {
        let cx = &mut self.task.cx;
        let until = cx.now() + Overrides::LEAVING;
        cx.overrides.active.leaving.insert(server.clone(), until);
        cx.end_stop_holds(&cx.state());
        cx.publisher.emit_as(&self.caller.by, EventKind::Released, server, Reason::Requested);
        // The next leader must know of the hold, or it could let a second server stop.
        cx.overrides.changed(&cx.publisher);
        self.store_overrides().await
    }
}
