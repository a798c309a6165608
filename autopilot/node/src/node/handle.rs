//! The handle of a running server.

use std::any::Any;
use std::fmt;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;

use autopilot::Autopilot;
use autopilot_operator::api::autopilot::{Health, Pruned};
use autopilot_operator::api::repair::Verification;
use autopilot_operator::http::params::{decode, encode};
use autopilot_operator::http::{ApiError, Call};
use autopilot_operator::{Metrics, Operator};
use axum::http::{Method, StatusCode};
use bytes::Bytes;
use parking_lot::RwLock;
use raft::{LeadershipWatch, Raft, ReloadError, Role, ServerId};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use crate::config::application::Application;
use crate::config::{AgentConfig, Setup};
use crate::network::address::Addresses;
use crate::network::gossip::Members;

use crate::cluster::formats;
use crate::cluster::membership::departure::Stage;
use crate::cluster::membership::no_leader;
use crate::cluster::proposer::{Fence, Proposer};
use crate::machine::{Controlled, Raw};
use crate::maintenance::recovery::duplicate_id;
use crate::server::Server;
use crate::server::http::Admission;
use crate::server::reload::log_refusal;

/// One running server. Cheap to clone. Dropping it does not stop the server: call [`Node::stop`] or [`Node::leave`].
pub struct Node<S> {
    pub(crate) server: Arc<Server>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) state: Arc<RwLock<S>>,
    /// The encoder of a typed state's commands.
    pub(crate) encoder: Arc<dyn Any + Send + Sync>,
    /// Set in the handle of a leader task.
    pub(crate) fence: Option<Fence>,
}

/// Why a server stopped by itself. It must be started again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// The log, a snapshot or the storage of a byte-level state machine failed in this data directory.
    #[error("the storage in {} failed; see the log, free or repair the disk, and start this server again", .0.display())]
    StorageFailed(PathBuf),
    /// Another running server has the same id and was there first.
    #[error("{0}")]
    DuplicateId(String),
    /// The application panicked in `apply`, or this version cannot read what the cluster has stored. The text names the
    /// log index and the remedy.
    #[error("{0}")]
    ApplicationFailed(String),
}

impl<R> Node<Raw<R>> {
    /// Replicates a command and returns the state machine's response, with the guarantees of the typed `propose`.
    ///
    /// # Errors
    /// The same as for the typed `propose`.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Bytes, ApiError> {
        self.propose_bytes(command.into()).await
    }

    /// Returns the handle that reads the state machine. Call [`Node::linearizable_read`] before a read that must be
    /// current.
    #[must_use]
    pub fn reader(&self) -> R
    where
        R: Clone,
    {
        self.state.read().0.clone()
    }
}

impl<R: Clone> Node<Controlled<R>> {
    /// Returns the handle that reads the state machine.
    #[must_use]
    pub fn store(&self) -> R {
        self.state.read().0.clone()
    }
}

/// Operations on the cluster.
impl<S> Node<S> {
    pub(super) async fn propose_bytes(&self, command: Bytes) -> Result<Bytes, ApiError> {
        let _call = self.server.replica.calls.read().await;
        self.proposer.propose(command, self.fence).await.map_err(|error| self.explain_failed_write(error))
    }

    pub(super) fn explain_failed_write(&self, error: ApiError) -> ApiError {
        match self.explain_error(error) {
            ApiError::Unavailable(text) if !text.contains("nothing was changed") => {
                ApiError::Unavailable(format!("{text}; nothing was changed"))
            }
            error => error,
        }
    }

    /// Adds the likely cause to the error of a request that has run out of retries.
    pub(super) fn explain_error(&self, error: ApiError) -> ApiError {
        let fault = self.server.replica.explain_fault();
        if error == ApiError::NoLeader {
            return ApiError::Unavailable(match (no_leader::cause(&self.server.membership), fault) {
                (Some(cause), Some(fault)) => format!("{error}: {cause}; {fault}"),
                (Some(cause), None) | (None, Some(cause)) => format!("{error}: {cause}"),
                (None, None) => format!(
                    "{error} responded to this server, although most voters are alive; check its network and disk, or ask another server"
                ),
            });
        }
        let Some(fault) = fault else { return error };
        match error {
            // Raft quarantines a blocked server too.
            _ if error == raft::ReadError::Quarantined.into() => ApiError::Unavailable(fault),
            ApiError::Unavailable(text) => ApiError::Unavailable(format!("{text}; {fault}")),
            ApiError::OutcomeUnknown(text) => ApiError::OutcomeUnknown(format!("{text}; {fault}")),
            error => error,
        }
    }

    /// Returns the health of the cluster and of each server, as the leader sees it. It works on any server.
    ///
    /// # Errors
    /// No leader responded. A retry is safe.
    pub async fn health(&self) -> Result<Health, ApiError> {
        self.request_json(Method::GET, "/v1/operator/autopilot/health", "").await
    }

    /// Has the leader remove the dead servers that it may remove, and returns the reason for each that stays. It works
    /// on any server.
    ///
    /// # Errors
    /// No leader responded, or a removal failed. A retry is safe.
    pub async fn remove_dead_servers(&self) -> Result<Pruned, ApiError> {
        let query = format!("by={}", encode(&self.config().node_name));
        self.request_json(Method::PUT, "/v1/operator/autopilot/prune", &query).await
    }

    /// Has the leader compare the states of all members now, as it does every five minutes. A server that differs from
    /// a majority is rebuilt from the majority's snapshot, unless a build has changed since the last agreement. It
    /// works on any server.
    ///
    /// # Errors
    /// No leader responded, or the state machine cannot hash its state. A retry is safe.
    pub async fn verify(&self) -> Result<Verification, ApiError> {
        self.request_json(Method::POST, crate::maintenance::repair::verify::PATH, "").await
    }

    async fn request_json<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        query: &str,
    ) -> Result<T, ApiError> {
        let reply = self
            .server
            .cluster
            .leader
            .call(method, path, query)
            .await
            .map_err(|error| self.explain_error(error))?;
        // Health is 429 while a server is unhealthy.
        let body = [StatusCode::OK, StatusCode::TOO_MANY_REQUESTS]
            .contains(&reply.status)
            .then(|| serde_json::from_slice(&reply.body).ok());
        body.flatten().ok_or_else(|| ApiError::Failed(String::from_utf8_lossy(&reply.body).into_owned()))
    }

    /// Follows whether this server leads. [`Builder::leader_task`](crate::Builder::leader_task) runs work only while it
    /// does.
    #[must_use]
    pub fn leadership(&self) -> LeadershipWatch {
        self.raft().leadership()
    }

    /// Returns whether this server leads at the moment.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.raft().current_metrics().role == Role::Leader
    }

    /// Checks on the leader that the cluster has disk space for more data. `propose` does this by itself.
    ///
    /// # Errors
    /// [`ApiError::DiskFull`].
    pub fn check_disk_space(&self) -> Result<(), ApiError> {
        self.server.disk.check()
    }

    /// Waits until the memory budget has room for a handler to build a large response. Call it once, before proposing
    /// anything, and keep the result until the handler returns.
    ///
    /// # Errors
    /// [`ApiError::Unavailable`] after 5 s without room; a retry is safe.
    pub async fn reserve_memory(&self, call: &Call, bytes: usize) -> Result<impl Send + use<S>, ApiError> {
        let capacity = &self.server.monitor.security.capacity;
        Admission { memory: &self.server.replica.memory, capacity }.result(call, bytes).await
    }
}

/// The parts of this server.
impl<S> Node<S> {
    /// Returns this server's permanent id in the Raft configuration.
    #[must_use]
    pub fn id(&self) -> &ServerId {
        &self.server.cluster.id
    }

    /// Returns the advertised addresses.
    #[must_use]
    pub fn addresses(&self) -> Addresses {
        self.server.replica.addresses
    }

    /// Returns the application's name and version.
    #[must_use]
    pub fn application(&self) -> &Application {
        &self.server.replica.application
    }

    /// Returns the configuration that the server started with.
    #[must_use]
    pub fn config(&self) -> &AgentConfig {
        &self.server.replica.config
    }

    /// Returns the Raft handle. Commands that are proposed through it are neither checked nor deduplicated.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.server.cluster.raft
    }

    /// Returns the running autopilot; `None` unless this server leads.
    #[must_use]
    pub fn autopilot(&self) -> Option<Autopilot> {
        self.server.membership.supervisor.current()
    }

    /// Returns the gossip handle.
    #[must_use]
    pub fn members(&self) -> &Members {
        &self.server.cluster.members
    }

    /// Returns the operator API.
    #[must_use]
    pub fn operator(&self) -> &Operator {
        &self.server.operator
    }

    /// Returns the registry behind `/v1/agent/metrics`, to which the application may add its own metrics.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.server.metrics
    }
}

/// Reloading and stopping.
impl<S> Node<S> {
    /// Applies the settings that can change while the server runs, and logs those that need a restart.
    ///
    /// # Errors
    /// A setting is invalid, a certificate is unusable, or security would be weaker. Nothing was changed.
    pub async fn reload(&self, setup: Setup) -> Result<(), ReloadError> {
        self.server.reloader.apply(&setup.config, Some(setup.resolve())).await
    }

    /// Like [`Node::reload`], but leaves tokens, limits, keys and certificates as they are.
    ///
    /// # Errors
    /// A setting is invalid. Nothing was changed.
    pub async fn reload_config(&self, config: &AgentConfig) -> Result<(), ReloadError> {
        self.server.reloader.apply(config, None).await
    }

    /// Stops the server, which stays a member of its cluster. It turns unready, transfers leadership, closes its HTTP port,
    /// and waits up to 10 s for the requests, proposals and reads that it has accepted. Long polls end with an error that is
    /// safe to retry. A state in memory is then stored in a snapshot.
    pub async fn stop(&self) {
        self.server.stop().await;
    }

    /// Leaves the cluster and stops. If the quorum still needs this server, or it is held back as the last one with its state,
    /// the others remove it as soon as that is safe.
    pub async fn leave(&self) {
        self.leave_until(std::future::pending()).await;
    }

    /// Like [`Node::leave`], but stops waiting for the removal once `cancel_wait` resolves.
    pub async fn leave_until(&self, cancel_wait: impl Future<Output = ()>) {
        self.server.leave(cancel_wait).await;
    }

    /// Returns whether the server is leaving or has left.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.server.membership.departure.stage() != Stage::Staying
    }

    /// Resolves once the server accepts no further connections, because it stops. Cancel safe.
    pub async fn stopping(&self) {
        self.server.replica.closing.cancelled().await;
    }

    /// Resolves once the server has left at an operator's request. Call [`Node::leave`] then. Cancel safe.
    pub async fn leave_requested(&self) {
        self.server.membership.departure.left().await;
    }

    /// Resolves once the storage or the state machine has failed. The server then stays inactive until it is restarted.
    /// Cancel safe.
    pub async fn storage_failed(&self) {
        if self.raft().status_changes().wait_for(|metrics| metrics.storage_failed).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Resolves with advice for the operator once another running server turns out to be the member with this id. Call
    /// [`Node::stop`] then. Cancel safe.
    pub async fn duplicate_id(&self) -> String {
        duplicate_id::detect(&self.server.replica).await
    }

    /// Checks that every member supports the [format](crate::Builder::format) of this program. Call it on the leader of
    /// a byte-level state machine, before the first command in that format.
    ///
    /// # Errors
    /// Names the members that must be upgraded. One that is down counts with the format that it last advertised.
    pub async fn check_format(&self) -> Result<(), String> {
        self.check_support(self.application().format).await
    }

    /// Like [`Node::check_format`], for this or an earlier format.
    ///
    /// # Errors
    /// The same as for [`Node::check_format`].
    pub async fn check_support(&self, format: u32) -> Result<(), String> {
        formats::incompatibility(&self.server.replica, format).await.map_or(Ok(()), Err)
    }

    /// Returns the highest format that every member has advertised. Unlike [`Node::check_support`], it asks no server.
    #[must_use]
    pub fn advertised_format(&self) -> u32 {
        formats::highest_advertised(&self.server.replica)
    }

    /// Returns the name of the server to which the client sent this request. A client can forge it.
    #[must_use]
    pub fn receiver(&self, call: &Call) -> String {
        self.members()
            .name(self.receiver_id(call).as_str())
            .unwrap_or_else(|| self.config().node_name.clone())
    }

    /// Like [`Node::receiver`], and returns the server's id.
    #[must_use]
    pub fn receiver_id(&self, call: &Call) -> ServerId {
        let via = call.header(crate::network::headers::VIA).and_then(|id| decode(id, false).ok());
        via.map_or_else(|| self.id().clone(), ServerId::from)
    }

    /// Waits up to `limit` until stopping this server keeps the quorum. Call it before [`Node::stop`].
    ///
    /// It transfers leadership and asks the leader for approval. If too many voters stop at once, it leaves the
    /// cluster instead, and joins again at its next start.
    pub async fn wait_until_safe_to_stop(&self, limit: std::time::Duration) {
        crate::cluster::membership::shutdown::wait_until_safe(&self.server.membership, limit).await;
    }

    /// Runs until `shutdown` resolves, the server has left at an operator's request, or it must stop. Then stops it.
    /// After `shutdown`, it first waits as the setting `shutdown_wait` says.
    ///
    /// # Errors
    /// See [`RunError`].
    pub async fn run_until(&self, shutdown: impl Future<Output = ()>) -> Result<(), RunError> {
        self.run_with_reloads(shutdown, mpsc::channel(1).1).await
    }

    /// Like [`Node::run_until`], and reloads each setup that arrives.
    ///
    /// # Errors
    /// See [`RunError`].
    pub async fn run_with_reloads(
        &self,
        shutdown: impl Future<Output = ()>,
        mut reloads: mpsc::Receiver<Setup>,
    ) -> Result<(), RunError> {
        let mut shutdown = pin!(async {
            shutdown.await;
            let limit = *self.server.reloader.shutdown_wait.lock();
            if let Some(limit) = limit {
                self.wait_until_safe_to_stop(limit).await;
            }
        });
        loop {
            tokio::select! {
                () = &mut shutdown => {
                    if self.is_leaving() { self.leave_until(async {}).await } else { self.stop().await }
                    return Ok(());
                }
                () = self.stopping() => {
                    self.stop().await;
                    return Ok(());
                }
                () = self.leave_requested() => {
                    self.leave_until(shutdown).await;
                    return Ok(());
                }
                () = self.storage_failed() => break,
                advice = self.duplicate_id() => {
                    self.stop().await;
                    return Err(RunError::DuplicateId(advice));
                }
                Some(setup) = reloads.recv() => {
                    if let Err(error) = self.reload(setup).await {
                        log_refusal(&error);
                    }
                }
            }
        }
        // Nothing remains to be written, so a signal need not wait.
        tokio::select! {
            () = self.stop() => {}
            () = shutdown => {}
        }
        let failure = self.server.replica.progress.failure.get().cloned();
        Err(failure.map_or_else(
            || RunError::StorageFailed(self.config().data_dir.clone()),
            RunError::ApplicationFailed,
        ))
    }
}

impl<S> Clone for Node<S> {
    fn clone(&self) -> Self {
        Self {
            server: Arc::clone(&self.server),
            proposer: Arc::clone(&self.proposer),
            state: Arc::clone(&self.state),
            encoder: Arc::clone(&self.encoder),
            fence: self.fence,
        }
    }
}

impl<S> fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("id", self.id())
            .field("addresses", &self.addresses())
            .finish_non_exhaustive()
    }
}
