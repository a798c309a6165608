//! Authorizes each request, and serves it on this server or on the leader.

use std::sync::Arc;

use async_trait::async_trait;
use autopilot_operator::http::params::Consistency;
use autopilot_operator::http::{self, Access, ApiError, Call, Endpoint, Gateway, Permission, Place, Reply};
use axum::Router;
use axum::extract::Request;
use axum::http::Method;
use axum::response::IntoResponse;
use tokio::runtime::Handle;
use tower_service::Service;

use super::access::{admit, if_permitted};
use super::admission::Admission;
use super::unsupported;
use super::watches::{Watch, Watches};
use crate::cluster::client::ClusterClient;
use crate::cluster::membership::Membership;
use crate::cluster::peer_client::{hops, without_wait};
use crate::cluster::read::staleness;
use crate::cluster::replica::Replica;
use crate::network::security::Security;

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
        let Some((app_routes, runtime)) = app_routes else { return router.fallback(http::not_found) };
        router.fallback(async move |request: Request| {
            let mut call = Call::of_head(&request)?;
            admit(&gateway.security, &mut call, Permission::Resources(path_access))?;
            let serve = |request: Request| {
                let mut routes = app_routes.clone();
                http::run_on(&runtime, async move { routes.call(request).await.into_response() })
            };
            gateway.admission().route(call, request, serve).await
        })
    }

    async fn dispatch(&self, call: Arc<Call>, endpoint: &Endpoint) -> Result<Reply, ApiError> {
        let call = &call;
        let Replica { application, config, .. } = &*self.membership.replica;
        let ClusterClient { leader, raft, .. } = &*self.membership.cluster;
        leader.refuse_other_clusters(call)?;
        // Consul's parameters are checked only on built-in paths. An application's paths may use them freely.
        let is_consul_api = application.is_builtin_kv_store() || unsupported::is_built_in(call);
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
        let is_recent =
            || call.params.max_stale().map(|limit| limit.is_none_or(|limit| staleness(raft) <= limit));
        let serves_locally = match endpoint.place {
            Place::Local => true,
            Place::LeaderUnlessStale | Place::Anywhere | Place::Watch => {
                let is_backup_of_fenced =
                    call.path == "/v1/snapshot" && crate::cluster::read::is_only_fenced(raft);
                call.params.consistency()? == Consistency::Stale
                    && (crate::cluster::read::check_sound(raft).is_ok() || is_backup_of_fenced)
                    && is_recent()?
            }
            _ => false,
        };
        if matches!(endpoint.place, Place::Anywhere | Place::Watch)
            && call.params.flag("consistent")
            && call.params.blocking()?.is_none()
        {
            match endpoint.handle(Arc::clone(call)).await {
                Err(error) if error.may_be_retried() => {}
                response => return response,
            }
        }
        if serves_locally {
            let reply = endpoint.handle(Arc::clone(call)).await;
            // The state may have become too old during a wait.
            if endpoint.place != Place::Watch || is_recent()? {
                return reply;
            }
            drop(reply);
            leader.at_leader(&without_wait(call), endpoint).await
        } else if let Some(watch) = Watch::of(call).filter(|_| !call.params.flag("stale")) {
            self.watches.serve(watch, call, endpoint).await
        } else {
            leader.at_leader(call, endpoint).await
        }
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

/// A token's `read` and `write` prefixes apply to the path without its leading slash.
#[allow(clippy::unnecessary_wraps, reason = "the signature of `Permission::Resources`")]
fn path_access(call: &Call) -> Result<Vec<Access>, ApiError> {
    Ok(vec![Access::new(!call.is_read(), call.path.strip_prefix('/').unwrap_or(&call.path).to_owned())])
}
