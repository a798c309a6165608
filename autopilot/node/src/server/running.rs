//! A running server: its tasks, and how it stops.
//!
//! An `async fn` is compiled again in each crate that awaits it. So the large futures are boxed here, which keeps them out
//! of an application's build.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use autopilot::overrides::Actor;
use autopilot_operator::http::Endpoint;
use autopilot_operator::{Metrics, Operator};
use axum::Router;
use parking_lot::Mutex;
use raft::Role;
use raft::transport::TcpTransport;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio_util::task::TaskTracker;

use super::maintenance::Maintenance;
use super::reload::Reloader;
use super::report::Reporter;
use super::{drain, routes};
use crate::cluster::client::ClusterClient;
use crate::cluster::disk_guard::{self, DiskGuard};
use crate::cluster::membership::{
    Membership, bootstrap, gossip_sync, leader, leave, removed, stopping, transfer, watchdog,
};
use crate::cluster::proposer::{Proposer, ServerParts};
use crate::cluster::replica::Replica;
use crate::cluster::{agreement, doubts};
use crate::config::ConfigError;
use crate::machine::CommandCheck;
use crate::server::http::{self, NodeGateway};
use crate::server::integration::ledger_age::LedgerArrival;
use crate::server::integration::{canary, ignored_settings};
use crate::server::monitor::{SecurityMonitor, certificates};
use crate::system::runtime::Runtimes;
use crate::system::tasks::spawn_blocking;

/// How long a leadership transfer may delay a stop.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a stop waits to catch up with the leader, and then for its snapshot.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

/// Stops a server that is still running when it is dropped.
struct StopOnDrop(Arc<Server>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        let server = Arc::clone(&self.0);
        if !server.replica.stopping.is_cancelled() {
            self.0.runtimes.node.handle.spawn(async move { server.stop_immediately().await }.boxed());
        }
    }
}

pub(crate) struct Server {
    pub(crate) replica: Arc<Replica>,
    pub(crate) cluster: Arc<ClusterClient>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) operator: Arc<Operator>,
    pub(crate) metrics: Metrics,
    pub(crate) disk: Arc<DiskGuard>,
    pub(crate) reloader: Arc<Reloader>,
    pub(super) maintenance: Maintenance,
    pub(crate) monitor: Arc<SecurityMonitor>,
    pub(super) reporter: Arc<Reporter>,
    pub(super) ledger_arrival: Arc<LedgerArrival>,
    pub(super) started: Instant,
    pub(super) transport: Arc<TcpTransport>,
    pub(super) tasks: TaskTracker,
    /// It outlasts the other tasks, because the state machine needs it until Raft stops.
    pub(super) agreement: Mutex<Option<JoinHandle<()>>>,
    pub(super) http_stop: http::Stop,
    pub(crate) runtimes: Runtimes,
}

impl Server {
    pub(crate) fn start_proposer(&self, check: CommandCheck) -> (Arc<Proposer>, Vec<Endpoint>) {
        let parts = ServerParts {
            replica: &self.replica,
            formats: &self.membership.formats,
            disk: &self.disk,
            runtimes: &self.runtimes,
            spawn: &|task| self.spawn(task),
        };
        Proposer::start(&parts, check)
    }

    /// Serves HTTP, with the application's endpoints and routes, and starts the background tasks.
    pub(crate) async fn launch(
        self: &Arc<Self>,
        listener: TcpListener,
        mut endpoints: Vec<Endpoint>,
        routes: Option<Router>,
    ) -> Result<(), ConfigError> {
        endpoints.extend(self.endpoints(routes.is_none()));
        if let Err(error) = routes::check(&endpoints, routes.as_ref()).await {
            self.stop_immediately().await;
            return Err(error);
        }
        self.start_tasks(listener, endpoints, routes);
        Ok(())
    }

    fn start_tasks(
        self: &Arc<Self>,
        listener: TcpListener,
        endpoints: Vec<Endpoint>,
        routes: Option<Router>,
    ) {
        let Self { replica, cluster, membership, monitor, tasks, runtimes, .. } = &**self;
        // The server ends with the application's runtime, as a task of that runtime would.
        let guard = StopOnDrop(Arc::clone(self));
        runtimes.application.spawn(
            async move {
                let guard = guard;
                guard.0.replica.stopping.cancelled().await;
            }
            .boxed(),
        );
        let _entered = runtimes.node.handle.enter();
        monitor.posture().record(&replica.config.data_dir);
        cluster.leader.set_local(endpoints.clone());
        let routes = routes.map(|routes| (routes, runtimes.application.clone()));
        let gateway = NodeGateway::new(Arc::clone(&monitor.security), Arc::clone(membership), &endpoints);
        self.spawn(Arc::clone(&gateway.watches).run());
        let router = gateway.router(endpoints, routes);
        tasks.spawn(
            http::serve(listener, router, Arc::clone(&monitor.security), self.http_stop.clone()).boxed(),
        );
        tasks.spawn(Arc::clone(&self.operator).run().boxed());
        tasks.spawn(bootstrap::run(Arc::clone(membership)).boxed());
        tasks.spawn(leader::run(Arc::clone(membership)).boxed());
        tasks.spawn(gossip_sync::run(Arc::clone(membership)).boxed());
        tasks.spawn(removed::watch(Arc::clone(membership)).boxed());
        *self.agreement.lock() = Some(tokio::spawn(agreement::run(Arc::clone(replica)).boxed()));
        self.spawn(halt_on_failure(Arc::clone(replica)));
        self.spawn(watchdog::run(Arc::clone(replica), runtimes.application.clone()));
        self.spawn(canary::run(replica.control.clone(), membership.supervisor.changes()));
        self.spawn(ignored_settings::warn_if_ignored(Arc::clone(membership)));
        self.spawn(disk_guard::run(Arc::clone(&self.disk)));
        self.spawn(certificates::run(Arc::clone(monitor)));
        self.spawn(Arc::clone(&replica.memory).resize_cache(replica.raft.clone()));
        self.spawn(Arc::clone(&self.reporter).run());
        self.spawn(Arc::clone(&self.ledger_arrival).track(replica.control.clone()));
        self.maintenance
            .tasks(Arc::clone(&membership.supervisor))
            .into_iter()
            .for_each(|task| self.spawn(task));
        for files in monitor.security.all_certificates() {
            self.spawn(certificates::reload_changed_files(Arc::clone(monitor), Arc::clone(files)));
        }
        let name = &replica.config.node_name;
        let addresses = replica.addresses;
        tracing::info!(id = %cluster.id, %name, http = %addresses.http, raft = %addresses.raft, gossip = %addresses.gossip, version = replica.application.version, "started");
    }

    /// Runs a task that is cancelled when the server stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn_on(
            self.replica.stopping.clone().run_until_cancelled_owned(task.boxed()),
            &self.runtimes.node.handle,
        );
    }

    pub(crate) fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.finish_serving().await;
            self.stop_immediately().await;
        })
    }

    fn stop_immediately(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.cluster.members.stop().await;
            self.shut_down().await;
        })
    }

    pub(crate) async fn leave(&self, cancel_wait: impl Future<Output = ()>) {
        tokio::select! {
            () = self.request_removal() => {}
            () = cancel_wait => tracing::warn!("stopping now; the leader removes this server once gossip reports it as left"),
        }
        self.finish_leaving().await;
    }

    fn request_removal(&self) -> BoxFuture<'_, ()> {
        // A failure has been logged.
        leave::leave(&self.membership, false).map(drop).boxed()
    }

    fn finish_leaving(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            // It still leads if it is the last server, or was not allowed to leave.
            self.finish_serving().await;
            self.cluster.members.leave().await;
            self.shut_down().await;
        })
    }

    /// The port stays open during the hand-over, because the other servers ask for the results through it.
    async fn finish_serving(&self) {
        self.replica.is_stop_requested.store(true, Ordering::Relaxed);
        self.hand_over().await;
        stopping::tell_leader(&self.cluster).await;
        tokio::select! {
            () = stopping::keep_telling(&self.cluster) => {}
            () = drain::run(&self.replica, &self.http_stop.requests) => {}
            () = self.decline_leadership() => {}
        }
    }

    /// Passes leadership on if this server gains it with its port closed, because no write could be forwarded to it. Never
    /// resolves.
    async fn decline_leadership(&self) {
        let mut changes = self.cluster.raft.status_changes();
        // The hand-over has already tried to end this term.
        let metrics = self.cluster.raft.current_metrics();
        let mut term = (metrics.role == Role::Leader).then_some(metrics.term);
        while let Ok(gained) = changes
            .wait_for(|it| it.role == Role::Leader && it.ready && Some(it.term) != term)
            .await
            .map(|it| it.term)
        {
            term = Some(gained);
            tracing::info!("passing leadership on, because this server is stopping");
            self.transfer_leadership().await;
        }
        std::future::pending::<()>().await;
    }

    /// Gives up leadership, and the results that only this server knows.
    async fn hand_over(&self) {
        let raft = &self.cluster.raft;
        // A successor that lags behind gives leadership back, and this server then has further results.
        for _ in 0..2 {
            self.transfer_leadership().await;
            let term = raft.current_metrics().term;
            doubts::hand_over_results(&self.replica).await;
            let metrics = raft.current_metrics();
            if metrics.role != Role::Leader || metrics.term == term {
                return;
            }
        }
    }

    async fn transfer_leadership(&self) {
        let raft = &self.cluster.raft;
        let Replica { config, stopping, .. } = &*self.replica;
        let supervisor = &self.membership.supervisor;
        let metrics = raft.current_metrics();
        if metrics.role != Role::Leader || metrics.configuration.voters_count() < 2 || stopping.is_cancelled()
        {
            return;
        }
        let autopilot =
            supervisor.current().map(|autopilot| autopilot.acting_as(Actor::named(config.node_name.clone())));
        tokio::select! {
            result = transfer::to_best_candidate(raft, autopilot.as_ref()) => {
                if let Err(error) = result {
                    tracing::warn!(%error, "leadership transfer failed");
                }
            }
            () = transfer::quorum_gone(raft) => tracing::info!("too few voters are running to transfer leadership"),
            () = tokio::time::sleep(TRANSFER_TIMEOUT) => tracing::warn!("leadership transfer timed out"),
        }
    }

    /// Takes a snapshot so that the next start has no commands to replay: a newer version may apply them differently.
    async fn take_last_snapshot(&self) {
        let Replica { application, progress, .. } = &*self.replica;
        let raft = &self.cluster.raft;
        if !application.is_typed_in_memory() || raft.current_metrics().storage_failed {
            return;
        }
        let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, raft.linearizable_read()).await;
        let limit = if progress.stall_reason.lock().is_some() { CATCH_UP_TIMEOUT } else { SNAPSHOT_TIMEOUT };
        // Raft logs a failed snapshot.
        if tokio::time::timeout(limit, raft.snapshot()).await.is_err() {
            tracing::warn!("stopping without a snapshot after {limit:?}; the next start replays the log");
        }
        let record = crate::maintenance::repair::task::store_final_record(
            &self.replica,
            &self.maintenance.conditions.repairer,
        );
        let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, record).await;
    }

    async fn shut_down(&self) {
        let ClusterClient { raft, leader, .. } = &*self.cluster;
        let supervisor = &self.membership.supervisor;
        let stopping = &self.replica.stopping;
        stopping.cancel();
        supervisor.stop().await;
        self.operator.stop();
        self.tasks.close();
        self.tasks.wait().await;
        leader.set_local(Vec::new());
        self.take_last_snapshot().await;
        raft.shutdown().await;
        let agreement = self.agreement.lock().take();
        if let Some(task) = agreement {
            task.abort();
            let _ = task.await;
        }
        // The state machine does that itself, unless a command outlasts the stop.
        let progress = Arc::clone(&self.replica.progress);
        let _ = spawn_blocking(move || progress.end_run()).await;
        self.transport.stopped().await;
        tracing::info!("stopped");
        if let Some(logger) = self.reloader.logger.clone() {
            let _ = spawn_blocking(move || logger.flush()).await;
        }
    }
}

/// Cancels `halted` once storage has failed or Raft has stopped.
async fn halt_on_failure(replica: Arc<Replica>) {
    // An error means that Raft has stopped.
    let _ = replica.raft.status_changes().wait_for(|metrics| metrics.storage_failed).await;
    replica.halted.cancel();
}
