//! Handles operator overrides and related queries.

use std::sync::Arc;
use std::time::Duration;

use raft_types::ServerId;

use crate::core::{Mode, Probe, Purpose, safe_to_stop};
use crate::driver::handle::autopilot::Autopilot;
use crate::driver::handle::command::Command;
use crate::driver::handle::error::{OverrideError, RequestError};
use crate::driver::state::context::Task;
use crate::model::{
    Actor, ClusterError, Event, EventKind, Ledger, OverrideRequest, Overrides, Reason, StopResponse,
    Tombstone,
};

impl Autopilot {
    /// Returns a handle whose requests are attributed to `by` in events and overrides. The default actor is
    /// [`Actor::REQUESTER`]. The name is not verified; authentication is up to the caller.
    #[must_use]
    pub fn acting_as(&self, by: Actor) -> Self {
        Self { by, ..self.clone() }
    }

    /// Applies an operator override. It lasts until it is lifted or expires, and survives failover if the
    /// application stores the ledger. Returns the active overrides once they are stored.
    ///
    /// Repeating a cordon or drain leaves the original in place. Repeating a pause or window restarts it.
    ///
    /// # Errors
    /// See [`OverrideError`]. Dropping the future does not undo anything.
    pub async fn apply_override(&self, request: OverrideRequest) -> Result<Arc<Overrides>, OverrideError> {
        self.call(|reply| Command::Override { request, reply }).await
    }

    /// [Cordons](crate::overrides::OverrideRequest::Cordon) a server.
    ///
    /// # Errors
    /// As for [`Autopilot::apply_override`].
    pub async fn cordon(
        &self,
        server: impl Into<ServerId>,
        why: impl Into<String>,
    ) -> Result<Arc<Overrides>, OverrideError> {
        self.apply_override(OverrideRequest::Cordon { server: server.into(), why: why.into() }).await
    }

    /// Lifts [`Autopilot::cordon`].
    ///
    /// # Errors
    /// As for [`Autopilot::apply_override`].
    pub async fn uncordon(&self, server: impl Into<ServerId>) -> Result<Arc<Overrides>, OverrideError> {
        self.apply_override(OverrideRequest::Uncordon { server: server.into() }).await
    }

    /// [Drains](crate::overrides::OverrideRequest::Drain) a server. [`EventKind::DrainDone`] reports completion; until
    /// then, use [`Autopilot::safe_to_stop`].
    ///
    /// # Errors
    /// As for [`Autopilot::apply_override`].
    pub async fn drain(
        &self,
        server: impl Into<ServerId>,
        why: impl Into<String>,
    ) -> Result<Arc<Overrides>, OverrideError> {
        self.apply_override(OverrideRequest::Drain { server: server.into(), why: why.into() }).await
    }

    /// Lifts [`Autopilot::drain`], which makes the server eligible for promotion again.
    ///
    /// # Errors
    /// As for [`Autopilot::apply_override`].
    pub async fn undrain(&self, server: impl Into<ServerId>) -> Result<Arc<Overrides>, OverrideError> {
        self.apply_override(OverrideRequest::Undrain { server: server.into() }).await
    }

    /// Suspends automatic changes for `lasts`, then resumes them. Explicit requests are still served.
    ///
    /// # Errors
    /// As for [`Autopilot::apply_override`].
    pub async fn pause(
        &self,
        lasts: Duration,
        why: impl Into<String>,
    ) -> Result<Arc<Overrides>, OverrideError> {
        self.apply_override(OverrideRequest::Pause { lasts, why: why.into() }).await
    }

    /// Ends [`Autopilot::pause`].
    ///
    /// # Errors
    /// As for [`Autopilot::apply_override`].
    pub async fn resume(&self) -> Result<Arc<Overrides>, OverrideError> {
        self.apply_override(OverrideRequest::Resume).await
    }

    /// Returns the active operator overrides, including those that earlier leaders stored.
    ///
    /// # Errors
    /// See [`RequestError`]; [`RequestError::LedgerUnread`] until the ledger is loaded. Cancel safe.
    pub async fn overrides(&self) -> Result<Arc<Overrides>, RequestError> {
        self.call(|reply| Command::Overrides { reply }).await
    }

    /// Returns the active operator overrides as last published, without blocking. Empty after a stop, and
    /// after a failover until the ledger is loaded: see [`Autopilot::overrides`].
    #[must_use]
    pub fn last_overrides(&self) -> Arc<Overrides> {
        self.shared.overrides.borrow().clone()
    }

    /// Returns whether this server may be stopped now. The remaining voters must persist a test write, so the
    /// call can take as long as [`Config::stall_timeout`](crate::Config::stall_timeout).
    ///
    /// A positive result places a hold, which is stored before the call returns: the server counts as down until it has
    /// restarted and is healthy, or at most for the duration [`Overrides::LEAVING`]. Two concurrent callers cannot
    /// break the quorum.
    ///
    /// # Errors
    /// See [`RequestError`]. Fails on a follower. Dropping the future does not undo anything.
    pub async fn safe_to_stop(&self, server: impl Into<ServerId>) -> Result<StopResponse, RequestError> {
        let id = server.into();
        self.call(|reply| Command::SafeToStop { id, reply }).await
    }

    /// Returns the records of removed servers, each with the actor and the reason: at most
    /// [`History::TOMBSTONES_MAX`](crate::core::History::TOMBSTONES_MAX).
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn tombstones(&self) -> Result<Vec<Tombstone>, RequestError> {
        self.call(|reply| Command::Tombstones { reply }).await
    }

    /// Returns the audit log of this leader: the last [`Autopilot::AUDIT_MAX`] changes and overrides, oldest first.
    /// [`Autopilot::inherited_audit`] has those of earlier leaders.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn audit(&self) -> Result<Vec<Arc<Event>>, RequestError> {
        self.call(|reply| Command::Audit { reply }).await
    }

    /// How many entries [`Autopilot::audit`] keeps.
    pub const AUDIT_MAX: usize = 1_024;

    /// Returns the current ledger. The application receives the same ledger to store after every reconcile.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn ledger(&self) -> Result<Ledger, RequestError> {
        self.call(|reply| Command::Ledger { reply }).await
    }
}

impl Task {
    pub(crate) async fn apply_override(
        &mut self,
        request: OverrideRequest,
        by: &Actor,
    ) -> Result<Arc<Overrides>, OverrideError> {
        self.ensure_ready().await?;
        if let OverrideRequest::Drain { server, .. } = &request {
            self.check_drain(server).map_err(RequestError::from)?;
        }
        let (kind, reason) = (request.event(), request.reason(by));
        let subject = request.server().cloned();
        self.expire_overrides();
        if self.overrides.apply(request, by, self.now())? {
            let server = subject.unwrap_or_else(|| self.leader());
            self.emit(Event { actor: by.clone(), ..self.new_event(kind, server, reason) });
            // A drain or a lifted override may make a step possible.
            self.reconcile_soon();
            self.publish_overrides();
            self.overrides_dirty = true;
        }
        self.store_overrides().await?;
        Ok(Arc::new(self.overrides.clone()))
    }

    /// Refuses a drain that the Raft implementation could never complete.
    fn check_drain(&self, server: &ServerId) -> Result<(), ClusterError> {
        let Some(inputs) = self.recent_rounds.newest().map(|record| &record.inputs) else { return Ok(()) };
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

    pub(crate) async fn safe_to_stop(
        &mut self,
        server: ServerId,
        by: &Actor,
    ) -> Result<StopResponse, RequestError> {
        self.ensure_ready().await?;
        self.run_round_and_notify(Mode::Watch).await?;
        self.expire_overrides();
        let response = self.check_stop(&server).await?;
        if response.safe {
            self.place_stop_hold(server, by).await?;
        }
        Ok(response)
    }

    /// Decides from the latest state, and confirms a positive result with a probe.
    async fn check_stop(&mut self, server: &ServerId) -> Result<StopResponse, RequestError> {
        let shared = self.shared.clone();
        let state = shared.state.borrow().clone();
        let mut response = safe_to_stop(&state, &self.overrides, server, self.now());
        let Some(member) = state.server(server) else { return Ok(response) };
        // In a joint configuration, a non-voter may still be one of the outgoing voters.
        let joint =
            self.recent_rounds.newest().is_some_and(|record| record.inputs.view.configuration.is_joint());
        if response.safe
            && (member.is_voter() || joint)
            && let Some(probe) = self.run_probe(Purpose::Stop(server.clone())).await
        {
            if self.now().since(state.at) > Probe::SLOW {
                self.run_round_and_notify(Mode::Watch).await?;
            }
            response = probe.safe_to_stop(&shared.state.borrow(), &self.overrides, server, self.now());
        }
        // No server may stop while an alarm says that the cluster cannot take writes.
        if let Some(alarm) = self.conditions.alarm() {
            response.reasons.push(alarm);
            (response.safe, response.failure_tolerance) = (false, 0);
        }
        Ok(response)
    }

    pub(crate) async fn place_stop_hold(&mut self, server: ServerId, by: &Actor) -> Result<(), RequestError> {
        let until = self.now() + Overrides::LEAVING;
        self.overrides.leaving.insert(server.clone(), until);
        let state = self.shared.state.borrow().clone();
        self.end_stop_holds(&state);
        let released = self.new_event(EventKind::Released, server, Reason::Requested);
        self.emit(Event { actor: by.clone(), ..released });
        self.publish_overrides();
        // The next leader must know of the hold, or it could let a second server stop.
        self.overrides_dirty = true;
        self.store_overrides().await
    }
}
