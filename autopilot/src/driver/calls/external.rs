//! Calls the Raft engine, the application and the promoter. Each call has a timeout and is isolated from the autopilot
//! task.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft_types::{ServerId, Time};

use super::faults::Faults;
use super::intervals::Intervals;
use super::isolate::{CallError, CallSlot};
use crate::core::explain::conditions::heartbeat_conflict;
use crate::core::{Gathered, KnownServers, Run};
use crate::model::{
    Capabilities, CapacityConfig, ChosenModes, ClusterError, ClusterView, Config, Event, Finding,
    KnownServer, Latency, Ledger, Machine, MemberReport, NodeStatus, Overrides, ServerStats, State,
    Witnesses,
};
use crate::notes;
use crate::ports::{ApplicationError, ApplicationIntegration, Cluster, StoredLedger};
use crate::promoter::Promoter;

/// Member reports that do not come from the application.
pub(crate) type Collected = tokio::sync::watch::Receiver<BTreeMap<ServerId, MemberReport>>;

/// Everything outside autopilot that the task calls, with the timeouts and other options from the builder.
pub(crate) struct ExternalCalls {
    pub(crate) cluster: Arc<dyn Cluster>,
    pub(crate) application: Arc<dyn ApplicationIntegration>,
    /// The promoter to use if the application provides none.
    pub(crate) promoter: Arc<dyn Promoter>,
    pub(crate) collected: Option<Collected>,
    pub(crate) intervals: Intervals,
    /// Whether a failed voter is replaced without waiting for the reconcile interval.
    pub(crate) fast_repair: bool,
    pub(crate) modes: ChosenModes,
    pub(crate) slots: Arc<CallSlots>,
    /// The failing calls to the application, which are reported to the operator.
    pub(crate) faults: Faults,
}

/// One slot for each kind of call. A slot admits one call at a time.
#[derive(Debug, Default)]
pub(crate) struct CallSlots {
    view: CallSlot,
    catch_up: CallSlot,
    pub(super) change: CallSlot,
    noop: CallSlot,
    reachability: CallSlot,
    reports: CallSlot,
    config: CallSlot,
    capacity: CallSlot,
    current_promoter: CallSlot,
    known_servers: CallSlot,
    fetch_stats: CallSlot,
    witnesses: CallSlot,
    load: CallSlot,
    store: CallSlot,
    state: CallSlot,
    events: CallSlot,
    notify_removed: CallSlot,
    promoter: CallSlot,
    previewed_promoter: CallSlot,
    removed: [CallSlot; Run::CALLS_MAX],
}

/// The result of a call to a removed server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RemovedServer {
    Silent,
    /// The engine does not recognize it, as when it has no data.
    Unrecognized,
    /// It responds, and the application allows its readmission.
    Welcome,
    /// It responds, and the application does not.
    Unwelcome,
    /// The engine does not support such calls.
    CannotBeCalled,
}

/// What the engine reports in one round.
struct EngineReport {
    view: ClusterView,
    capabilities: Capabilities,
    alarms: Vec<Finding>,
    latencies: BTreeMap<ServerId, Latency>,
    heartbeat_interval: Option<Duration>,
}

impl ExternalCalls {
    /// Calls the application in `slot`, with the timeout of a query.
    fn ask_application<F: Future<Output: Send + 'static> + Send + 'static>(
        &self,
        slot: &CallSlot,
        call: impl FnOnce(Arc<dyn ApplicationIntegration>) -> F,
    ) -> impl Future<Output = Result<F::Output, CallError>> {
        slot.call(self.intervals.query, call(self.application.clone()))
    }

    pub(crate) async fn view(&self) -> Result<ClusterView, ClusterError> {
        let cluster = self.cluster.clone();
        let result = self.slots.view.call(self.intervals.query, async move { cluster.view().await });
        result.await.unwrap_or_else(|error| Err(ClusterError::Unavailable { reason: error.to_string() }))
    }

    async fn engine_report(&self) -> Result<EngineReport, ClusterError> {
        let cluster = self.cluster.clone();
        let query = async move {
            let (view, alarms) = (cluster.view().await?, cluster.alarms().await?);
            Ok(EngineReport {
                view,
                alarms,
                capabilities: cluster.capabilities(),
                latencies: cluster.latencies().await,
                heartbeat_interval: cluster.heartbeat_interval(),
            })
        };
        let result = self.slots.view.call(self.intervals.query, query);
        result.await.unwrap_or_else(|error| Err(ClusterError::Unavailable { reason: error.to_string() }))
    }

    pub(crate) fn write_noop(
        &self,
        timeout: Duration,
    ) -> impl Future<Output = Result<(), ClusterError>> + use<> {
        let (cluster, slots) = (self.cluster.clone(), self.slots.clone());
        async move {
            let result = slots.noop.call(timeout, async move { cluster.write_noop().await });
            result
                .await
                .unwrap_or_else(|error| Err(ClusterError::OutcomeUnknown { reason: error.to_string() }))
        }
    }

    /// Calls a removed server. If it responds, asks the application about its readmission.
    pub(crate) fn call_removed(
        &self,
        slot: usize,
        server: Machine,
    ) -> impl Future<Output = RemovedServer> + use<> {
        /// Enough for a TLS handshake with a distant server.
        const TIMEOUT: Duration = Duration::from_secs(3);
        let (cluster, application, slots) =
            (self.cluster.clone(), self.application.clone(), self.slots.clone());
        let call = async move {
            match cluster.identify(server.id.clone(), server.address).await {
                Ok(true) if application.may_readmit(&server.id).await => RemovedServer::Welcome,
                Ok(true) => RemovedServer::Unwelcome,
                Err(ClusterError::Unsupported { .. }) => RemovedServer::CannotBeCalled,
                Ok(false) => RemovedServer::Unrecognized,
                Err(_) => RemovedServer::Silent,
            }
        };
        async move { slots.removed[slot].call(TIMEOUT, call).await.unwrap_or(RemovedServer::Silent) }
    }

    pub(crate) async fn noop_is_disruptive(&self) -> bool {
        let cluster = self.cluster.clone();
        let result = self.slots.view.call(self.intervals.query, async move { cluster.noop_is_disruptive() });
        result.await.unwrap_or(true)
    }

    async fn leader_reachability(&self) -> Option<Witnesses> {
        let result = self
            .ask_application(&self.slots.reachability, |it| async move { it.leader_reachability().await });
        self.faults.record("leader_reachability", result.await).ok().flatten()
    }

    /// Returns `None` if the call fails.
    async fn member_reports(&self) -> Option<BTreeMap<ServerId, MemberReport>> {
        let result = self.ask_application(&self.slots.reports, |it| async move { it.member_reports().await });
        let mut reports = self.faults.record("member_reports", result.await).ok()?;
        for (id, collected) in self.collected.iter().flat_map(|it| it.borrow().clone()) {
            let report = reports.entry(id).or_default();
            report.not_ready = report.not_ready.take().or(collected.not_ready);
            if report.round_trips.is_empty() {
                report.round_trips = collected.round_trips;
            }
        }
        Some(reports)
    }

    pub(crate) async fn caught_up(&self, timeout: Duration) -> Result<(), ClusterError> {
        let cluster = self.cluster.clone();
        let result = self.slots.catch_up.call(timeout, async move { cluster.caught_up().await });
        result.await.unwrap_or_else(|error| Err(ClusterError::Unavailable { reason: error.to_string() }))
    }

    /// Gathers the inputs from the engine and the application, and the engine's alarms. The task adds the operator
    /// overrides.
    pub(crate) async fn gather(
        &self,
        now: Time,
        run: &mut Run,
    ) -> Result<(Gathered, Vec<Finding>), ClusterError> {
        let (engine, config, capacity, known, reachability, reports) = tokio::join!(
            self.engine_report(),
            self.config(),
            self.capacity_config(),
            self.known_servers(),
            self.leader_reachability(),
            self.member_reports()
        );
        let EngineReport { view, capabilities, alarms, latencies, heartbeat_interval } = engine?;
        // A failing application must not make a member look ready again.
        let reports = reports.unwrap_or_else(|| run.reports().clone());
        run.reported(latencies, reports);
        run.record_responses(now, config, known);
        run.record_capacity_config(capacity);
        match heartbeat_interval.and_then(|it| heartbeat_conflict(it, &run.settings())) {
            Some(text) => self.faults.set("settings", notes::CONFLICTING_SETTINGS, text),
            None => self.faults.clear("settings"),
        }
        let enabled = run.config().is_some_and(|config| config.health.witnesses > 0);
        let known = run.known();
        let (fetched, mut witnesses) =
            tokio::join!(self.fetch_server_stats(known), self.witnesses(enabled, &view, known));
        witnesses.extend(reachability.filter(|_| view.is_leader).map(|counts| (view.id.clone(), counts)));
        // The task replaces both values.
        let overrides = Overrides::default();
        let reconciliation_enabled = false;
        Ok((Gathered { view, capabilities, fetched, witnesses, overrides, reconciliation_enabled }, alarms))
    }

    /// Asks the witnesses about the members that the application does not report as alive.
    async fn witnesses(
        &self,
        enabled: bool,
        view: &ClusterView,
        known: &KnownServers,
    ) -> BTreeMap<ServerId, Witnesses> {
        let members = view.configuration.servers().iter().filter(|_| enabled);
        let suspects: Vec<ServerId> =
            members.map(|m| m.id.clone()).filter(|id| !known.is_alive(id)).collect();
        if suspects.is_empty() {
            self.faults.clear("witnesses");
            return BTreeMap::new();
        }
        let result =
            self.ask_application(&self.slots.witnesses, |it| async move { it.witnesses(&suspects).await });
        self.faults.record("witnesses", result.await).unwrap_or_default()
    }

    pub(crate) async fn load_ledger(&self) -> Result<Option<StoredLedger>, String> {
        let result = self.ask_application(&self.slots.load, |it| async move { it.load_ledger().await });
        self.faults.record("load_ledger", flatten_error(result.await))
    }

    /// Returns false if the application does not implement `store_ledger`.
    pub(crate) async fn store_ledger(&self, ledger: Arc<Ledger>, timeout: Duration) -> Result<bool, String> {
        let application = self.application.clone();
        let result = self.slots.store.call(timeout, async move {
            application.store_ledger(&ledger).await.map(|()| !ledger.local.discarded.load(Ordering::Relaxed))
        });
        self.faults.record("store_ledger", flatten_error(result.await))
    }

    /// Returns `None` if the call fails or the result is invalid, so that the previous configuration stays in use.
    async fn config(&self) -> Option<Option<Config>> {
        let result = self.ask_application(&self.slots.config, |it| async move { it.config().await });
        let config = self.faults.record("config", result.await).ok()?;
        if let Some(Err(error)) = config.as_ref().map(Config::validate) {
            let text =
                format!("the configuration is invalid, so the previous one, if any, stays in use: {error}");
            self.faults.set("config", notes::INVALID_CONFIG, text);
            return None;
        }
        Some(config)
    }

    async fn capacity_config(&self) -> Option<CapacityConfig> {
        let result =
            self.ask_application(&self.slots.capacity, |it| async move { it.capacity_config().await });
        let valid = result.await.map_err(|error| error.to_string()).and_then(|it| it.validate().map(|()| it));
        self.faults.record("capacity_config", valid).ok()
    }

    /// Returns the application's current promoter.
    pub(crate) async fn current_promoter(&self) -> Result<Arc<dyn Promoter>, CallError> {
        let result =
            self.ask_application(&self.slots.current_promoter, |it| async move { it.promoter().await });
        Ok(self.faults.record("promoter", result.await)?.unwrap_or_else(|| self.promoter.clone()))
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, String> {
        let result =
            self.ask_application(&self.slots.known_servers, |it| async move { it.known_servers().await });
        self.faults.record("known_servers", flatten_error(result.await))
    }

    /// Fetches the application's server statistics. A failure yields an empty map.
    pub(crate) async fn fetch_server_stats(
        &self,
        known: &KnownServers,
    ) -> Option<BTreeMap<ServerId, ServerStats>> {
        let is_present = |server: &&KnownServer| server.node_status != NodeStatus::Left;
        let servers: Vec<KnownServer> = known.servers.values().filter(is_present).cloned().collect();
        let result = self.ask_application(&self.slots.fetch_stats, |it| async move {
            it.fetch_server_stats(&servers).await
        });
        self.faults.record("fetch_server_stats", result.await).unwrap_or_else(|_| Some(BTreeMap::new()))
    }

    /// Delivers a new state and the events concurrently, so that both fit in one timeout.
    pub(crate) async fn notify(&self, state: Arc<State>, events: Vec<Event>) {
        let state_result =
            self.ask_application(&self.slots.state, |it| async move { it.notify_state(&state).await });
        let events_result = self.ask_application(&self.slots.events, |it| async move {
            if !events.is_empty() {
                it.notify_events(&events).await;
            }
        });
        let (state_result, events_result) = tokio::join!(state_result, events_result);
        let _ = self.faults.record("notify_state", state_result);
        let _ = self.faults.record("notify_events", events_result);
    }

    pub(crate) async fn notify_removed(&self, server: KnownServer) {
        let id = server.id.clone();
        let result = self.ask_application(&self.slots.notify_removed, |it| async move {
            it.remove_failed_server(&server).await;
        });
        if let Err(error) = result.await {
            tracing::warn!(%error, server = %id, "failed to notify the application of a removal");
        }
    }

    /// Runs `call`, a core function that calls the promoter.
    pub(crate) async fn call_promoter<T: Send + 'static>(
        &self,
        promoter: Arc<dyn Promoter>,
        call: impl FnOnce(&dyn Promoter) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        self.slots.promoter.call(self.intervals.query, async move { call(&*promoter) }).await
    }

    /// Like [`ExternalCalls::call_promoter`], for one that is only tried. If it hangs, the one in use still runs.
    pub(crate) async fn try_promoter<T: Send + 'static>(
        &self,
        promoter: Arc<dyn Promoter>,
        call: impl FnOnce(&dyn Promoter) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        self.slots.previewed_promoter.call(self.intervals.query, async move { call(&*promoter) }).await
    }
}

fn flatten_error<T>(result: Result<Result<T, ApplicationError>, CallError>) -> Result<T, String> {
    result.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
