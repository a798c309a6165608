//! The entry point: the routes and background tasks that the operator API adds to its host.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use autopilot::ServerId;
use autopilot::overrides::Actor;
use axum::Router;
use axum::http::Method;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::api::Reason;
use crate::capacity::CapacityIndex;
use crate::endpoints::{
    Context, capacity, events, metrics, overrides, plan, preview, restart, standalone, state, target, ui,
};
use crate::events::EventLog;
use crate::history::{self, History};
use crate::host::Host;
use crate::http::{self, ApiError, Direct, Endpoint, Permission, Place, Routes};
use crate::journal;
use crate::metrics::Metrics;

/// How often histograms are drained when no scraper does it.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Serves the operator API for one server.
pub struct Operator(Arc<Context>);

impl Operator {
    /// How many blocking queries of the operator API may wait on one server.
    pub const WAITING_MAX: usize = 1024;

    /// Creates an operator with its own metrics and no journal.
    pub fn new(host: Arc<impl Host>) -> Self {
        Self::with(host, Metrics::new(), None)
    }

    /// Creates an operator with these metrics. With a directory, it records rounds there for replay.
    pub fn with(host: Arc<impl Host>, metrics: Metrics, journal: Option<PathBuf>) -> Self {
        Self(Arc::new(Context {
            host,
            events: EventLog::default(),
            capacity_index: CapacityIndex::default(),
            history: History::default(),
            metrics,
            journal,
            blocking_queries: Arc::new(Semaphore::new(Self::WAITING_MAX)),
            restart_claim_lock: tokio::sync::Mutex::default(),
            stopping: CancellationToken::new(),
        }))
    }

    /// Records events, history, metrics and rounds until [`Operator::stop`] is called.
    pub async fn run(self: Arc<Self>) {
        let Context { host, events, history, metrics, journal, stopping, .. } = &*self.0;
        let sample = async {
            loop {
                history.record(self.0.state().as_deref(), host.progress());
                tokio::time::sleep(history::INTERVAL).await;
            }
        };
        let upkeep = async {
            loop {
                tokio::time::sleep(UPKEEP_INTERVAL).await;
                metrics.upkeep();
            }
        };
        let rounds = async {
            if let Some(directory) = journal {
                journal::record(directory, host.runs()).await;
            }
        };
        let all = async {
            let decisions = crate::metrics::count_decisions(host.runs());
            tokio::join!(crate::events::record(host.runs(), events), decisions, sample, upkeep, rounds)
        };
        stopping.run_until_cancelled(metrics.scope(all)).await;
    }

    /// Ends [`Operator::run`] and all event streams.
    pub fn stop(&self) {
        self.0.stopping.cancel();
    }

    /// Returns the API and the web UI, without authentication or forwarding.
    pub fn router(&self) -> Router {
        http::router(self.standalone_endpoints(), &Arc::new(Direct)).merge(ui::web_ui())
    }

    /// Returns [`Operator::endpoints`], plus endpoints for a host that lacks its own: the liveness and readiness
    /// probes, the leader's address, the member list and leadership transfer.
    #[must_use]
    pub fn standalone_endpoints(&self) -> Vec<Endpoint> {
        let standalone_routes = Routes::new(Arc::clone(&self.0))
            .route(Method::GET, "/livez", Place::Local, Permission::None, standalone::livez)
            .route(Method::GET, "/readyz", Place::Local, Permission::None, standalone::readyz)
            .route(Method::GET, "/v1/status/leader", Place::Local, Permission::None, standalone::leader)
            .route(
                Method::GET,
                "/v1/operator/raft/configuration",
                Place::Leader,
                Permission::View,
                standalone::configuration,
            )
            .route(Method::GET, "/v1/agent/members", Place::Local, Permission::View, standalone::members)
            .route(
                Method::POST,
                "/v1/operator/raft/transfer-leader",
                Place::Leader,
                Permission::Operate,
                standalone::transfer_leader,
            );
        [self.endpoints(), self.with_names(standalone_routes.finish())].concat()
    }

    /// Returns the endpoints of the API.
    #[must_use]
    pub fn endpoints(&self) -> Vec<Endpoint> {
        use Permission::{Operate, OperateOrServer, View};
        use Place::{Leader, LeaderUnlessStale, Local};
        let (get, put, delete) = (|| Method::GET, || Method::PUT, || Method::DELETE);
        let routes = Routes::new(Arc::clone(&self.0))
            .route(
                get(),
                "/v1/operator/autopilot/configuration",
                LeaderUnlessStale,
                View,
                state::configuration,
            )
            .route(put(), "/v1/operator/autopilot/configuration", Leader, Operate, state::configure)
            .route(get(), "/v1/operator/autopilot/health", Leader, View, state::health)
            .route(get(), "/v1/operator/autopilot/state", Leader, View, state::state)
            .route(get(), "/v1/operator/autopilot/capacity", Leader, View, capacity::capacity)
            .route(get(), "/v1/operator/autopilot/explain", Leader, View, plan::explain)
            .route(get(), "/v1/operator/autopilot/inputs", Leader, View, plan::inputs)
            .route(get(), "/v1/operator/autopilot/plan", Leader, View, plan::plan)
            .route(put(), "/v1/operator/autopilot/plan", Leader, Operate, plan::apply)
            .route(put(), "/v1/operator/autopilot/prune", Leader, OperateOrServer, plan::prune)
            .route(get(), "/v1/operator/autopilot/orders", Leader, View, overrides::list)
            .route(put(), "/v1/operator/autopilot/cordon", Leader, Operate, overrides::cordon)
            .route(delete(), "/v1/operator/autopilot/cordon", Leader, Operate, overrides::uncordon)
            .route(put(), "/v1/operator/autopilot/drain", Leader, Operate, overrides::drain)
            .route(delete(), "/v1/operator/autopilot/drain", Leader, Operate, overrides::undrain)
            .route(put(), "/v1/operator/autopilot/pause", Leader, Operate, overrides::pause)
            .route(delete(), "/v1/operator/autopilot/pause", Leader, Operate, overrides::resume)
            .route(put(), "/v1/operator/autopilot/maintenance", Leader, Operate, overrides::schedule)
            .route(delete(), "/v1/operator/autopilot/maintenance", Leader, Operate, overrides::unschedule)
            .route(
                put(),
                "/v1/operator/autopilot/safe-to-stop",
                Leader,
                OperateOrServer,
                overrides::safe_to_stop,
            )
            .route(put(), "/v1/operator/autopilot/preview", Leader, View, preview::preview)
            .route(get(), "/v1/operator/autopilot/restart", Leader, View, restart::status)
            .route(put(), "/v1/operator/autopilot/restart", Leader, Operate, restart::claim)
            .route(delete(), "/v1/operator/autopilot/restart", Leader, Operate, restart::release)
            .route(get(), "/v1/operator/autopilot/tombstones", Leader, View, overrides::tombstones)
            .route(get(), "/v1/agent/autopilot/events", Leader, View, events::events)
            .route(get(), "/v1/agent/autopilot/rounds", Local, View, plan::journal_files)
            .route(get(), "/v1/agent/autopilot/rounds/{name}", Local, View, plan::journal_file)
            .route(get(), "/v1/agent/history", Leader, View, ui::history)
            .route(get(), "/v1/agent/metrics", Local, View, metrics::metrics);
        self.with_names(routes.finish())
    }

    /// Makes the refusals of these endpoints name servers by their [names](crate::Names) instead of their ids.
    #[must_use]
    pub fn with_names(&self, endpoints: Vec<Endpoint>) -> Vec<Endpoint> {
        let context = Arc::clone(&self.0);
        let name = move |mut error| {
            use ApiError::{Conflict, Failed, OutcomeUnknown, Refused, Unavailable};
            // The other errors repeat the request, or list the ids of an ambiguous name.
            if let Conflict(text) | Failed(text) | OutcomeUnknown(text) | Refused(text) | Unavailable(text) =
                &mut error
            {
                *text = target::names(&context).in_text(text);
            }
            error
        };
        endpoints.into_iter().map(|endpoint| endpoint.map_err(name.clone())).collect()
    }

    /// Returns the permits for blocking queries, which the host's own endpoints may share.
    #[must_use]
    pub fn blocking_queries(&self) -> &Semaphore {
        &self.0.blocking_queries
    }

    /// Adds a change that did not pass through autopilot to the audit log.
    pub fn audit(&self, kind: &str, by: &Actor, text: &str) {
        self.0.audit(kind, by, text);
    }

    /// Adds something that happened to a server, such as a repair, to the audit log.
    ///
    /// # Errors
    /// Autopilot does not run here, or is overloaded. Nothing was added.
    pub fn audit_server(
        &self,
        kind: &str,
        server: &ServerId,
        by: &Actor,
        reason: Reason,
    ) -> Result<(), ApiError> {
        let autopilot = self.0.autopilot()?.acting_as(by.clone());
        let term = self.0.state().ok_or(ApiError::NoLeader)?.term.0;
        autopilot.add_server_note(kind, server.clone(), &reason.code, &reason.text)?;
        self.0.events.record_change(term, kind, server.as_str(), by, reason);
        Ok(())
    }

    /// Finds a server by id, or else by name.
    ///
    /// # Errors
    /// No server has that id or name, or several have the name.
    pub fn find_server(&self, id_or_name: &str) -> Result<ServerId, ApiError> {
        target::find(&self.0, self.0.autopilot().ok().as_ref(), id_or_name)
    }
}

impl fmt::Debug for Operator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Operator").finish_non_exhaustive()
    }
}
