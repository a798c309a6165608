//! Calls the engine, the application and the promoter. Each call has a timeout and is isolated from the task.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft_types::{LogIndex, ServerId, Time};

use super::change::Change;
use super::faults::Faults;
use super::intervals::Intervals;
use super::isolate::{CallError, CallSlot};
use crate::core::{Gathered, KnownServers, Run, expected};
use crate::model::{
    Capabilities, ClusterError, ClusterView, Config, Event, Finding, KnownServer, Latency, Ledger, Links,
    NodeStatus, Overrides, ServerStats, State, Step, Witnesses,
};
use crate::ports::{ApplicationError, ApplicationIntegration, Cluster, StoredLedger};
use crate::promoter::Promoter;

/// The engine, the application and their timeouts.
pub(super) struct Ports {
    pub(super) cluster: Arc<dyn Cluster>,
    pub(super) application: Arc<dyn ApplicationIntegration>,
    /// The policy to use if the application provides none.
    pub(super) promoter: Arc<dyn Promoter>,
    pub(super) intervals: Intervals,
    pub(super) fast_repair: bool,
    pub(super) slots: Arc<CallSlots>,
    pub(super) faults: Faults,
}

/// One slot for each kind of call.
#[derive(Debug, Default)]
pub(super) struct CallSlots {
    view: CallSlot,
    catch_up: CallSlot,
    change: CallSlot,
    noop: CallSlot,
    reachability: CallSlot,
    links: CallSlot,
    config: CallSlot,
    policy: CallSlot,
    known: CallSlot,
    fetch: CallSlot,
    witnesses: CallSlot,
    load: CallSlot,
    store: CallSlot,
    state: CallSlot,
    events: CallSlot,
    forget: CallSlot,
    promoter: CallSlot,
}

/// What the engine reports for a round.
struct EngineReport {
    view: ClusterView,
    capabilities: Capabilities,
    alarms: Vec<Finding>,
    latencies: BTreeMap<ServerId, Latency>,
}

impl Ports {
    pub(super) async fn view(&self) -> Result<ClusterView, ClusterError> {
        let cluster = self.cluster.clone();
        let answer = self.slots.view.call(self.intervals.query, async move { cluster.view().await });
        answer.await.unwrap_or_else(|error| Err(ClusterError::Unavailable { reason: error.to_string() }))
    }

    async fn engine(&self) -> Result<EngineReport, ClusterError> {
        let cluster = self.cluster.clone();
        let shown = async move {
            let (view, alarms) = (cluster.view().await?, cluster.alarms().await?);
            Ok(EngineReport {
                view,
                alarms,
                capabilities: cluster.capabilities(),
                latencies: cluster.latencies().await,
            })
        };
        let answer = self.slots.view.call(self.intervals.query, shown);
        answer.await.unwrap_or_else(|error| Err(ClusterError::Unavailable { reason: error.to_string() }))
    }

    pub(super) fn write_noop(
        &self,
        timeout: Duration,
    ) -> impl Future<Output = Result<(), ClusterError>> + use<> {
        let (cluster, slots) = (self.cluster.clone(), self.slots.clone());
        async move {
            let answer = slots.noop.call(timeout, async move { cluster.write_noop().await });
            answer
                .await
                .unwrap_or_else(|error| Err(ClusterError::OutcomeUnknown { reason: error.to_string() }))
        }
    }

    pub(super) async fn noop_is_disruptive(&self) -> bool {
        let cluster = self.cluster.clone();
        let answer = self.slots.view.call(self.intervals.query, async move { cluster.noop_is_disruptive() });
        answer.await.unwrap_or(true)
    }

    pub(super) async fn finish_joint_change(&self) -> Result<(), ClusterError> {
        self.change(|cluster| async move { cluster.finish_joint_change().await }).await
    }

    async fn leader_reachability(&self) -> Option<Witnesses> {
        let application = self.application.clone();
        let asked = async move { application.leader_reachability().await };
        let answer = self.slots.reachability.call(self.intervals.query, asked).await;
        self.faults.record("leader_reachability", answer).ok().flatten()
    }

    async fn links(&self) -> Links {
        let application = self.application.clone();
        let answer = self.slots.links.call(self.intervals.query, async move { application.links().await });
        self.faults.record("links", answer.await).unwrap_or_default()
    }

    pub(super) async fn caught_up(&self, timeout: Duration) -> Result<(), ClusterError> {
        let cluster = self.cluster.clone();
        let answer = self.slots.catch_up.call(timeout, async move { cluster.caught_up().await });
        answer.await.unwrap_or_else(|error| Err(ClusterError::Unavailable { reason: error.to_string() }))
    }

    /// Gathers the inputs from the engine and the application, and the engine's alarms. The task adds the
    /// overrides.
    pub(super) async fn gather(
        &self,
        now: Time,
        run: &mut Run,
    ) -> Result<(Gathered, Vec<Finding>), ClusterError> {
        let (engine, config, known, reachability, links) = tokio::join!(
            self.engine(),
            self.config(),
            self.known(),
            self.leader_reachability(),
            self.links()
        );
        let EngineReport { view, capabilities, alarms, latencies } = engine?;
        run.measured(latencies, links);
        run.record_responses(now, config, known);
        let asked = run.config().is_some_and(|config| config.health.witnesses > 0);
        let known = run.known();
        let (fetched, mut witnesses) = tokio::join!(self.fetch(known), self.witnesses(asked, &view, known));
        witnesses.extend(reachability.filter(|_| view.is_leader).map(|counts| (view.id.clone(), counts)));
        let (hand, reconciliation_enabled) = (Overrides::default(), false);
        Ok((Gathered { view, capabilities, fetched, witnesses, hand, reconciliation_enabled }, alarms))
    }

    /// Queries witnesses about the members that the application does not report as alive.
    async fn witnesses(
        &self,
        asked: bool,
        view: &ClusterView,
        known: &KnownServers,
    ) -> BTreeMap<ServerId, Witnesses> {
        let alive = |id: &ServerId| {
            known.servers.get(id).is_some_and(|server| server.node_status == NodeStatus::Alive)
        };
        let members = view.configuration.servers().iter().filter(|_| asked);
        let silent: Vec<ServerId> = members.map(|m| m.id.clone()).filter(|id| !alive(id)).collect();
        if silent.is_empty() {
            self.faults.clear("witnesses");
            return BTreeMap::new();
        }
        let application = self.application.clone();
        let answer = self
            .slots
            .witnesses
            .call(self.intervals.query, async move { application.witnesses(&silent).await });
        self.faults.record("witnesses", answer.await).unwrap_or_default()
    }

    pub(super) async fn load_ledger(&self) -> Result<Option<StoredLedger>, String> {
        let application = self.application.clone();
        let answer =
            self.slots.load.call(self.intervals.query, async move { application.load_ledger().await });
        self.faults.record("load_ledger", flattened(answer.await))
    }

    /// Returns false if the application does not implement `store_ledger`.
    pub(super) async fn store_ledger(&self, ledger: Arc<Ledger>, timeout: Duration) -> Result<bool, String> {
        let application = self.application.clone();
        let answer = self.slots.store.call(timeout, async move {
            application.store_ledger(&ledger).await.map(|()| !ledger.local.discarded.load(Ordering::Relaxed))
        });
        self.faults.record("store_ledger", flattened(answer.await))
    }

    /// Returns `None` if the call fails or the result is invalid, so that the previous configuration stays in use.
    async fn config(&self) -> Option<Option<Config>> {
        let application = self.application.clone();
        let answer = self.slots.config.call(self.intervals.query, async move { application.config().await });
        let config = self.faults.record("config", answer.await).ok()?;
        if let Some(Err(error)) = config.as_ref().map(Config::validate) {
            let text =
                format!("the configuration is invalid, so the previous one, if any, stays in use: {error}");
            self.faults.set("config", "invalid-config", text);
            return None;
        }
        Some(config)
    }

    /// Returns the application's current policy.
    pub(super) async fn policy(&self) -> Result<Arc<dyn Promoter>, CallError> {
        let application = self.application.clone();
        let answer =
            self.slots.policy.call(self.intervals.query, async move { application.promoter().await });
        Ok(self.faults.record("promoter", answer.await)?.unwrap_or_else(|| self.promoter.clone()))
    }

    async fn known(&self) -> Result<Vec<KnownServer>, String> {
        let application = self.application.clone();
        let answer =
            self.slots.known.call(self.intervals.query, async move { application.known_servers().await });
        self.faults.record("known_servers", flattened(answer.await))
    }

    /// Fetches the application's server statistics. A failure yields an empty map.
    pub(super) async fn fetch(&self, known: &KnownServers) -> Option<BTreeMap<ServerId, ServerStats>> {
        let there = |server: &&KnownServer| server.node_status != NodeStatus::Left;
        let servers: Vec<KnownServer> = known.servers.values().filter(there).cloned().collect();
        let application = self.application.clone();
        let answer = self
            .slots
            .fetch
            .call(self.intervals.query, async move { application.fetch_server_stats(&servers).await });
        self.faults.record("fetch_server_stats", answer.await).unwrap_or_else(|_| Some(BTreeMap::new()))
    }

    /// Delivers a new state and the events concurrently, so that both fit in one timeout.
    pub(super) async fn notify(&self, state: Arc<State>, events: Vec<Event>) {
        let application = self.application.clone();
        let told = self
            .slots
            .state
            .call(self.intervals.query, async move { application.notify_state(&state).await });
        let application = self.application.clone();
        let quiet = events.is_empty();
        let noticed = self.slots.events.call(self.intervals.query, async move {
            if !quiet {
                application.notify_events(&events).await;
            }
        });
        let (told, noticed) = tokio::join!(told, noticed);
        let _ = self.faults.record("notify_state", told);
        let _ = self.faults.record("notify_events", noticed);
    }

    pub(super) async fn forget(&self, server: KnownServer) {
        let application = self.application.clone();
        let id = server.id.clone();
        let told = self
            .slots
            .forget
            .call(self.intervals.query, async move { application.remove_failed_server(&server).await });
        if let Err(error) = told.await {
            tracing::warn!(%error, server = %id, "failed to notify the application of a removal");
        }
    }

    /// Executes a change. Returns `None` for a leadership transfer, which creates no configuration entry.
    pub(super) async fn perform(
        &self,
        change: Change,
        decided_on: LogIndex,
    ) -> Result<Option<LogIndex>, ClusterError> {
        self.change(move |cluster| async move {
            let capabilities = cluster.capabilities();
            let expected = expected(decided_on, capabilities);
            let index = match change {
                Change::Step(Step::Promote { id, address }) => cluster.add_voter(id, address, expected).await,
                Change::Step(Step::Demote { id }) => cluster.demote_voter(id, expected).await,
                Change::Step(Step::Remove { id, .. }) | Change::Remove { id, .. } => {
                    cluster.remove_server(id, expected).await
                }
                Change::Step(step @ Step::Swap { .. }) => {
                    cluster.change_members(step.changes(), expected).await
                }
                Change::Step(Step::Transfer { id }) | Change::Transfer(id) => {
                    return cluster.transfer_leadership(id).await.map(|()| None);
                }
                Change::Add { id, address, as_voter: true } => cluster.add_voter(id, address, expected).await,
                Change::Add { .. } if !capabilities.nonvoters => {
                    Err(ClusterError::Unsupported { what: "add non-voters" })
                }
                Change::Add { id, address, as_voter: false } => {
                    cluster.add_nonvoter(id, address, expected).await
                }
            };
            index.map(Some)
        })
        .await
    }

    /// Runs a change. If it times out or panics, its outcome is unknown.
    async fn change<T: Send + 'static, F>(
        &self,
        change: impl FnOnce(Arc<dyn Cluster>) -> F,
    ) -> Result<T, ClusterError>
    where
        F: Future<Output = Result<T, ClusterError>> + Send + 'static,
    {
        let answer = self.slots.change.call(self.intervals.change, change(self.cluster.clone()));
        answer.await.unwrap_or_else(|error| {
            let reason = error.to_string();
            match error {
                CallError::Blocked => Err(ClusterError::Unavailable { reason }),
                CallError::TimedOut(_) | CallError::Panicked(_) => {
                    Err(ClusterError::OutcomeUnknown { reason })
                }
            }
        })
    }

    /// Runs `question`, a core function that calls the promoter.
    pub(super) async fn call_promoter<T: Send + 'static>(
        &self,
        promoter: Arc<dyn Promoter>,
        question: impl FnOnce(&dyn Promoter) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        self.slots.promoter.call(self.intervals.query, async move { question(&*promoter) }).await
    }
}

fn flattened<T>(answer: Result<Result<T, ApplicationError>, CallError>) -> Result<T, String> {
    answer.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
