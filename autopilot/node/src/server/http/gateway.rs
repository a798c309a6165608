//! Authorizes each request, and serves it on this server or on the leader.
//!
//! A server without a link to the leader forwards through another server. A fenced server does not wait for a leader.
//!
//! Reads of keys and sessions are local if they are `stale`, `consistent` or large. A `consistent` read gets a read index
//! from the leader, and goes to the leader itself if that fails. A `stale` read is served only from a state of the
//! cluster, however old: a restarted member has one once it has replayed what it knew to be committed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use autopilot_operator::http::params::Consistency;
use autopilot_operator::http::{self, Access, ApiError, Call, Endpoint, Gateway, Permission, Place, Reply};
use autopilot_operator::internals::{not_found, run_on};
use axum::Router;
use axum::extract::Request;
use axum::http::Method;
use axum::response::IntoResponse;
use tokio::runtime::Handle;
use tower_service::Service;

use super::access::{admit, if_permitted};
use super::admission::Admission;
use super::unsupported;
use super::watches::{LAG_MAX, Watch, Watches};
use crate::cluster::client::ClusterClient;
use crate::cluster::membership::Membership;
use crate::cluster::peer_client::{hops, without_wait};
use crate::cluster::read::{LAST_CONTACT, check_sound, is_only_fenced, staleness};
use crate::cluster::status::Status;
use crate::machine::work;
use crate::network::security::Security;

/// With `stale`, these describe the server itself, so they need no state.
const ABOUT_THE_SERVER: [&str; 2] = [work::PATH, "/v1/operator/raft/configuration"];
/// How long a stale watch waits for a state on this server, before the leader responds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const OUTSIDE: &str = "this server is not a cluster member, so it sees no changes; use another server";

pub(crate) struct NodeGateway {
    security: Arc<Security>,
    membership: Arc<Membership>,
    pub(crate) watches: Arc<Watches>,
}

impl NodeGateway {
    pub(crate) fn new(security: Arc<Security>, membership: Arc<Membership>, endpoints: &[Endpoint]) -> Self {
        let watches =
            Arc::new(Watches::new(Arc::clone(&membership.replica), Arc::clone(&security), endpoints));
        Self { security, membership, watches }
    }

    fn admission(&self) -> Admission<'_> {
        Admission { memory: &self.membership.replica.memory, capacity: &self.security.capacity }
    }

    /// Whether the handler is ours, and not an application's.
    fn is_own(&self, call: &Call) -> bool {
        self.membership.replica.application.is_builtin_kv_store() || unsupported::is_built_in(call)
    }

    /// Builds the router. The application's own routes get every path that no endpoint has, and run on its
    /// runtime.
    pub(crate) fn router(self, mut endpoints: Vec<Endpoint>, app_routes: Option<(Router, Handle)>) -> Router {
        endpoints.push(self.watches.indexes.clone());
        let gateway = Arc::new(self);
        let router = http::router(endpoints, &gateway).merge(autopilot_operator::web_ui());
        let Some((app_routes, runtime)) = app_routes else { return router.fallback(not_found) };
        router.fallback(async move |request: Request| {
            let mut call = Call::of_head(&request)?;
            admit(&gateway.security, &mut call, Permission::Resources(path_access))?;
            let serve = |request: Request| {
                let mut routes = app_routes.clone();
                run_on(&runtime, async move { routes.call(request).await.into_response() })
            };
            gateway.admission().route(call, request, serve).await
        })
    }

    async fn dispatch(&self, call: Arc<Call>, endpoint: &Endpoint) -> Result<Reply, ApiError> {
        let call = &call;
        let config = &self.membership.replica.config;
        let leader = &self.membership.cluster.leader;
        leader.refuse_other_clusters(call)?;
        // Consul's parameters are checked only on built-in paths. An application's paths may use them freely.
        let is_consul_api = self.is_own(call);
        if is_consul_api {
            unsupported::refuse(call)?;
        }
        let mut datacenters =
            call.params.all("dc").chain(call.params.all("datacenter").filter(|_| is_consul_api));
        if let Some(requested) = datacenters.find(|dc| !dc.is_empty() && *dc != config.datacenter) {
            return Err(ApiError::Failed(format!(
                "No path to datacenter: {requested:?}; this is {:?}",
                config.datacenter
            )));
        }
        match endpoint.place {
            Place::Local => endpoint.handle(Arc::clone(call)).await,
            Place::LeaderUnlessStale | Place::Anywhere | Place::Watch => match call.params.consistency()? {
                Consistency::Stale => self.read_stale(call, endpoint).await,
                consistency => self.read_current(call, endpoint, consistency).await,
            },
            _ => self.at_leader(call, endpoint).await,
        }
    }

    /// A long poll does not delay a stop.
    async fn at_leader(&self, call: &Arc<Call>, endpoint: &Endpoint) -> Result<Reply, ApiError> {
        let reply = self.membership.cluster.leader.at_leader(call, endpoint);
        tokio::select! {
            biased;
            reply = reply => reply,
            () = self.membership.replica.closing.cancelled(), if is_long_poll(call) => {
                Err(ApiError::Unavailable("this server is shutting down".to_owned()))
            }
        }
    }

    async fn read_current(
        &self,
        call: &Arc<Call>,
        endpoint: &Endpoint,
        consistency: Consistency,
    ) -> Result<Reply, ApiError> {
        let raft = &self.membership.cluster.raft;
        if let Some(watch) = Watch::of(call) {
            return self.watches.serve(watch, call, endpoint).await;
        }
        // At the leader, a large read would queue where this server cannot see it. The leader's staleness is zero.
        let is_large =
            || (Duration::from_nanos(1)..LAG_MAX).contains(&staleness(raft)) && endpoint.is_large(call);
        if endpoint.place != Place::LeaderUnlessStale
            && call.params.blocking()?.is_none()
            && (consistency == Consistency::Consistent || is_large())
        {
            match endpoint.handle(Arc::clone(call)).await {
                Err(error) if error.may_be_retried() => {}
                // It is as current as the leader's response, and its size must not change what clients see.
                Ok(reply) if consistency == Consistency::Default => {
                    return Ok(reply.with_header(LAST_CONTACT, 0));
                }
                reply => return reply,
            }
        }
        self.at_leader(call, endpoint).await
    }

    async fn read_stale(&self, call: &Arc<Call>, endpoint: &Endpoint) -> Result<Reply, ApiError> {
        let ClusterClient { leader, raft, .. } = &*self.membership.cluster;
        let max_stale = call.params.max_stale()?;
        let is_recent = || max_stale.is_none_or(|limit| staleness(raft) <= limit);
        let is_sound = check_sound(raft).is_ok() || (call.path == "/v1/snapshot" && is_only_fenced(raft));
        if !is_sound || !is_recent() {
            return leader.at_leader(call, endpoint).await;
        }
        if !raft.current_metrics().has_cluster_state && !ABOUT_THE_SERVER.contains(&&*call.path) {
            // Boxed, or every watch would keep the room for it.
            return Box::pin(self.read_without_state(call, endpoint)).await;
        }
        let reply = if Watch::of(call).is_some() {
            let mut is_outside = self.membership.diagnostics.is_outside.subscribe();
            // The flag lags behind an admission.
            let is_removed = |is_outside: &bool| *is_outside && self.membership.status() == Status::NotMember;
            tokio::select! {
                biased;
                reply = endpoint.handle(Arc::clone(call)) => reply,
                _ = is_outside.wait_for(is_removed) => return Err(ApiError::Unavailable(OUTSIDE.to_owned())),
            }
        } else {
            endpoint.handle(Arc::clone(call)).await
        };
        // The state may have become too old during a wait.
        if endpoint.place != Place::Watch || is_recent() {
            return reply;
        }
        drop(reply);
        leader.at_leader(&without_wait(call), endpoint).await
    }

    /// Asks the leader, unless the local state arrives first: a restarted server replays its log without one.
    async fn read_without_state(&self, call: &Arc<Call>, endpoint: &Endpoint) -> Result<Reply, ApiError> {
        let ClusterClient { leader, raft, .. } = &*self.membership.cluster;
        let (started, wait, mut changes) = (Instant::now(), call.wait()?, raft.status_changes());
        let ask_leader = async {
            // A watch polls, because each that waited at the leader would hold a connection to it.
            if !wait.is_zero() {
                tokio::time::sleep(wait.min(POLL_INTERVAL)).await;
            }
            // This server may become the leader, and the leader may be replaying its own log.
            leader.at_leader(&without_wait(&Call::clone(call).without("stale")), endpoint).await
        };
        tokio::select! {
            biased;
            true = async { changes.wait_for(|it| it.has_cluster_state).await.is_ok() } => {}
            reply = ask_leader => return reply,
        }
        if wait.is_zero() {
            return self.read_stale(call, endpoint).await;
        }
        self.read_stale(&Arc::new(call.waiting(wait.saturating_sub(started.elapsed()))?), endpoint).await
    }
}

#[async_trait]
impl Gateway for NodeGateway {
    async fn serve(&self, mut call: Call, endpoint: &Endpoint) -> Result<Reply, ApiError> {
        if endpoint.place == Place::Watch {
            self.watches.groups.join(&mut call, endpoint.path);
        }
        let (is_forwarded, is_get) = (hops(&call) > 0, call.method == Method::GET);
        let serve = |call: Arc<Call>| async move {
            // The contract of a watch is that its read may be repeated.
            let is_repeatable = endpoint.place == Place::Watch || self.is_own(&call);
            self.admission().endpoint(&call, is_repeatable, |call| self.dispatch(call, endpoint)).await
        };
        match if_permitted(&self.security, Arc::new(call), endpoint.permission, serve).await {
            // A forwarding server retries on the plain "no leader" message, so only the server that the client called
            // adds an explanation.
            Err(ApiError::NoLeader) if !is_forwarded => Err(self.membership.no_leader()),
            Err(ApiError::OutcomeUnknown(text)) if is_get => Err(ApiError::Unavailable(text)),
            reply => reply,
        }
    }

    async fn reserve(&self, mut call: Call, endpoint: &Endpoint, bytes: usize) -> Result<Call, ApiError> {
        // A caller without a token must not hold the budget. The body may name the resources, so they are checked later.
        let permission = match endpoint.permission {
            Permission::Resources(_) => Permission::View,
            other => other,
        };
        admit(&self.security, &mut call, permission)?;
        self.admission().body(call, bytes).await
    }

    fn is_short_of_memory(&self) -> bool {
        self.membership.replica.memory.is_contended()
    }
}

fn is_long_poll(call: &Call) -> bool {
    call.method == Method::GET && call.wait().is_ok_and(|wait| !wait.is_zero())
}

/// A token's `read` and `write` prefixes apply to the path without its leading slash.
#[allow(clippy::unnecessary_wraps, reason = "the signature of `Permission::Resources`")]
fn path_access(call: &Call) -> Result<Vec<Access>, ApiError> {
    Ok(vec![Access::new(!call.is_read(), call.path.strip_prefix('/').unwrap_or(&call.path).to_owned())])
}
