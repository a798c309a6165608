//! The handle's methods for operators: overrides, planned stops, events and the audit log.

use std::sync::Arc;
use std::time::Duration;

use raft_types::ServerId;
use tokio::sync::broadcast;

use super::autopilot::{Autopilot, decide};
use super::command::Command;
use crate::core::requests::{Request, Response};
use crate::model::{
    Actor, AuditEntry, Event, Ledger, OverrideError, OverrideRequest, Overrides, RequestError, StopResponse,
};

/// # Stop a server safely
impl Autopilot {
    /// Returns whether this server may be stopped now. The remaining voters must persist a test write, so the
    /// call can take as long as [`Config::stall_timeout`](crate::Config::stall_timeout).
    ///
    /// A positive result places a hold, which is stored before the call returns: the server counts as down until it has
    /// restarted and is healthy, or at most for the duration [`Overrides::LEAVING`]. Two concurrent callers cannot
    /// break the quorum. If the server itself does not respond during the call, its hold lasts for that whole duration. A
    /// server that is no member may stop, but see [`Autopilot::refuse_unknown_ids`].
    ///
    /// Use this for a restart that can wait, [`Autopilot::prepare_stop`] for one that cannot, and
    /// [`Autopilot::leave`] for a server that will not return.
    ///
    /// # Errors
    /// See [`RequestError`]. Fails on a follower. Dropping the future does not undo anything.
    pub async fn safe_to_stop(&self, server: impl Into<ServerId>) -> Result<StopResponse, RequestError> {
        let id = server.into();
        Ok(decide!(self, Request::SafeToStop(id), Stop))
    }

    /// Like [`Autopilot::safe_to_stop`], for a server that must stop soon. If the quorum needs it, this first makes room
    /// as [`Autopilot::leave`] does. The server stays a member, because it may return.
    ///
    /// # Errors
    /// See [`RequestError`]. A retry is safe. Dropping the future does not undo anything.
    pub async fn prepare_stop(&self, server: impl Into<ServerId>) -> Result<StopResponse, RequestError> {
        let id = server.into();
        Ok(decide!(self, Request::PrepareStop(id), Stop))
    }

    /// Cancels a server's pending leave or its stop hold. The server then counts as available again, and may be
    /// promoted or made leader.
    ///
    /// # Errors
    /// See [`RequestError`]. A retry is safe. Dropping the future does not undo anything.
    pub async fn cancel_leave(&self, server: impl Into<ServerId>) -> Result<(), RequestError> {
        let id = server.into();
        self.request(Request::CancelLeave(id)).await.map(drop)
    }
}

/// # Override decisions
impl Autopilot {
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

    /// [Drains](crate::overrides::OverrideRequest::Drain) a server. [`DrainDone`](crate::EventKind::DrainDone) reports
    /// completion; until then, use [`Autopilot::safe_to_stop`].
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

    /// Applies an operator override. It lasts until it is lifted or expires, and survives failover if the
    /// application stores the ledger. Returns the active overrides once they are stored.
    ///
    /// Repeating a cordon or drain leaves the original in place. Repeating a pause or window restarts it.
    ///
    /// # Errors
    /// See [`OverrideError`]. Dropping the future does not undo anything.
    pub async fn apply_override(&self, request: OverrideRequest) -> Result<Arc<Overrides>, OverrideError> {
        Ok(Arc::new(decide!(self, Request::ApplyOverride(request), Overrides)?))
    }

    /// Returns the active operator overrides, including those that earlier leaders stored.
    ///
    /// Use this to base a decision on, and [`Autopilot::last_overrides`] for a display that must not wait.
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
}

/// # Follow events and the audit log
impl Autopilot {
    /// Subscribes to new events. A receiver that lags by more than [`Autopilot::EVENTS_MAX`] events loses the
    /// oldest and gets an error with their count.
    #[must_use]
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.shared.events.subscribe()
    }

    /// How many events are buffered for slow receivers.
    pub const EVENTS_MAX: usize = 256;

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

    /// Returns up to [`AuditEntry::KEPT_MAX`] entries of the audit log that earlier leaders stored in the ledger,
    /// oldest first. Empty until the ledger is loaded.
    #[must_use]
    pub fn inherited_audit(&self) -> Arc<[AuditEntry]> {
        self.shared.inherited_audit.lock().clone()
    }

    /// Returns a handle whose requests are attributed to `by` in events and overrides. The default actor is
    /// [`Actor::REQUESTER`]. The name is not verified; authentication is up to the caller.
    #[must_use]
    pub fn acting_as(&self, by: Actor) -> Self {
        Self { by, ..self.clone() }
    }

    /// Adds a note to the audit log that the next leader inherits. A note records an action of the application, such as
    /// a change of the configuration. It does not wait until the entry is stored.
    ///
    /// # Errors
    /// If autopilot is stopped or overloaded. The entry was not added.
    pub fn add_audit_note(
        &self,
        kind: impl Into<String>,
        text: impl Into<String>,
    ) -> Result<(), RequestError> {
        self.send(Command::AddAuditEntry {
            by: self.by.clone(),
            kind: kind.into(),
            subject: None,
            text: text.into(),
        })
    }

    /// Like [`Autopilot::add_audit_note`], for something that happened to a server without a request, such as a repair.
    /// `code` names the reason.
    ///
    /// # Errors
    /// As for [`Autopilot::add_audit_note`].
    pub fn add_server_note(
        &self,
        kind: impl Into<String>,
        server: ServerId,
        code: impl Into<String>,
        text: impl Into<String>,
    ) -> Result<(), RequestError> {
        self.send(Command::AddAuditEntry {
            by: self.by.clone(),
            kind: kind.into(),
            subject: Some((server, code.into())),
            text: text.into(),
        })
    }

    /// Returns the current ledger. The application receives the same ledger to store after every reconcile.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn ledger(&self) -> Result<Ledger, RequestError> {
        self.call(|reply| Command::Ledger { reply }).await
    }
}
