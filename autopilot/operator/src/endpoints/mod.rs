//! The handlers of the operator API.

pub(crate) mod capacity;
pub(crate) mod events;
pub(crate) mod metrics;
pub(crate) mod overrides;
pub(crate) mod plan;
pub(crate) mod preview;
pub(crate) mod restart;
pub(crate) mod standalone;
pub(crate) mod state;
pub(crate) mod target;
pub(crate) mod ui;

use std::path::PathBuf;
use std::sync::Arc;

use autopilot::overrides::Actor;
use autopilot::{Autopilot, State};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio_util::sync::CancellationToken;

use crate::api::Reason;
use crate::api::capacity::Capacity;
use crate::capacity::CapacityIndex;
use crate::events::EventLog;
use crate::history::History;
use crate::host::Host;
use crate::http::{ApiError, Call};
use crate::metrics::Metrics;

/// The state shared by the handlers.
pub(crate) struct Context {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) events: EventLog,
    pub(crate) capacity_index: CapacityIndex,
    pub(crate) history: History,
    pub(crate) metrics: Metrics,
    /// The directory of the journal, if it is enabled.
    pub(crate) journal: Option<PathBuf>,
    /// Permits for blocking queries.
    pub(crate) blocking_queries: Arc<Semaphore>,
    /// Serializes the requests by which rolling restarts claim a server.
    pub(crate) restart_claim_lock: Mutex<()>,
    pub(crate) stopping: CancellationToken,
}

impl Context {
    /// Returns the running autopilot. Only the leader has one.
    pub(crate) fn autopilot(&self) -> Result<Autopilot, ApiError> {
        self.host.runs().borrow().clone().ok_or(ApiError::NoLeader)
    }

    /// Returns the running autopilot for a change, acting in the name of the caller.
    pub(crate) fn autopilot_for_write(&self, request: &Call) -> Result<Autopilot, ApiError> {
        let autopilot = self.autopilot()?;
        match self.host.read_only(&autopilot) {
            Some(reason) => Err(ApiError::Conflict(format!("nothing was changed: {reason}"))),
            None => Ok(autopilot.acting_as(request.actor()?)),
        }
    }

    /// Returns the state if this server leads and has one.
    pub(crate) fn state(&self) -> Option<Arc<State>> {
        Some(self.host.state(&self.autopilot().ok()?)).filter(|state| !state.is_empty())
    }

    /// Returns the capacity if this server leads and knows it.
    pub(crate) fn capacity(&self) -> Option<Capacity> {
        crate::capacity::current(&*self.host, &self.autopilot().ok()?)
    }

    /// Admits a blocking query.
    pub(crate) fn blocking_permit(&self) -> Result<SemaphorePermit<'_>, ApiError> {
        self.blocking_queries.try_acquire().map_err(|_| {
            ApiError::Busy("too many blocking queries; retry later or use another server".to_owned())
        })
    }

    /// Adds an operator's action to the audit log, both locally and in the ledger.
    pub(crate) fn audit(&self, kind: &str, by: &Actor, text: &str) {
        let state = self.autopilot().map(|autopilot| autopilot.state()).unwrap_or_default();
        let leader = state.leader.as_ref().map(ToString::to_string).unwrap_or_default();
        let reason = Reason::new(autopilot::Reason::Requested.code(), &text);
        self.events.record_change(state.term.0, kind, &leader, by, reason);
        if let Ok(autopilot) = self.autopilot()
            && let Err(error) = autopilot.acting_as(by.clone()).add_audit_note(kind, text)
        {
            tracing::warn!(%error, kind, "the next leader will lack this audit entry");
        }
    }
}
