//! The HTTP API: Consul's paths, parameters, statuses and shapes, answered by any server.
//!
//! `router` maps paths to handlers and does no I/O; `serve` runs it on a listener within limits on connections,
//! headers and bodies. Each endpoint says where it is answered: here, at the leader, or at the leader unless the client
//! asked for `stale`. In reading order: `call`, `forward`, then one file per family of endpoints.

mod access;
pub(crate) mod agent;
pub(crate) mod ask;
mod call;
mod caller;
mod door;
mod ends;
mod error;
mod forward;
pub(crate) mod founding;
mod kv;
mod kv_list;
mod metrics;
mod operator;
mod page;
pub(crate) mod params;
mod pieces;
mod read;
mod room;
mod server;
mod snapshot;
mod space;
mod status;
mod txn;
pub(crate) mod witness;

use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use axum::routing::{any, delete, get, post, put};

use crate::app::App;
use crate::kv::command::VALUE_BYTES_MAX;
use crate::membership::lacking;
use access::{Need, admit};
use call::{Call, Handler, Reply, handler};
use error::ApiError;
use operator::{orders, plan, raft, state};
use params::Consistency;
use read::staleness;

pub use crate::duration;

pub(crate) use error::MAY_HAVE_BEEN_MADE;
pub(crate) use server::serve;

/// The largest body of anything but a value.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// Where an endpoint is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    /// By the server that was asked.
    Here,
    /// By the leader.
    Leader,
    /// By the leader, or here when the client asked for `stale`.
    LeaderUnlessStale,
    /// The same, and here too when the client asked for `consistent` and the leader says how fresh the answer has to be.
    Anywhere,
}

/// All paths.
pub(crate) fn router(app: Arc<App>) -> Router {
    use Need::{Everything, Keys, Look, Nothing, Operate, OperateOrServer, Server};
    use Place::{Anywhere, Here, Leader, LeaderUnlessStale};
    let kv = get(at(Anywhere, Keys(kv::touched), kv::read))
        .put(at(Leader, Keys(kv::touched), kv::put).reading(VALUE_BYTES_MAX))
        .delete(at(Leader, Keys(kv::touched), kv::delete));
    orders()
        .merge(page::files())
        .route("/v1/agent/history", get(at(Leader, Look, page::history)))
        .route("/v1/status/leader", get(at(Here, Look, status::leader)))
        .route("/v1/status/peers", get(at(Here, Look, status::peers)))
        .route(
            "/v1/operator/autopilot/configuration",
            get(at(LeaderUnlessStale, Look, state::configuration)).put(at(Leader, Operate, state::configure)),
        )
        .route("/v1/operator/autopilot/health", get(at(Leader, Look, state::health)))
        .route("/v1/operator/autopilot/state", get(at(Leader, Look, state::state)))
        .route("/v1/operator/autopilot/explain", get(at(Leader, Look, plan::explain)))
        .route("/v1/operator/autopilot/inputs", get(at(Leader, Look, plan::inputs)))
        .route(
            "/v1/operator/autopilot/plan",
            get(at(Leader, Look, plan::plan)).put(at(Leader, Operate, plan::apply)),
        )
        .route("/v1/operator/raft/configuration", get(at(LeaderUnlessStale, Look, raft::configuration)))
        .route("/v1/operator/raft/peer", delete(at(Leader, OperateOrServer, raft::remove_peer)))
        .route("/v1/operator/raft/transfer-leader", post(at(Leader, Operate, raft::transfer_leader)))
        .route("/v1/agent/members", get(at(Here, Look, agent::members)))
        .route("/v1/agent/self", get(at(Here, Look, agent::this)))
        .route("/v1/agent/metrics", get(at(Here, Look, metrics::metrics)))
        .route(
            "/v1/agent/founding",
            put(at(Here, Server, founding::founding)).delete(at(Here, Server, founding::founding)),
        )
        .route("/v1/agent/join/{address}", put(at(Here, Operate, agent::join)))
        .route("/v1/agent/leave", put(at(Here, Operate, agent::leave_cluster)))
        .route("/v1/agent/reload", put(at(Here, Operate, agent::reload)))
        .route("/v1/agent/force-leave/{node}", put(at(Here, Operate, agent::force_leave)))
        .route("/v1/agent/autopilot/events", get(at(Leader, Look, agent::events)))
        .route("/v1/agent/autopilot/hears/{id}", get(at(Here, Server, witness::hears)))
        .route("/v1/agent/short-of-room", put(at(Leader, Server, space::short)))
        .route("/v1/agent/certificate-ends", put(at(Leader, Server, ends::note)))
        .route("/v1/agent/autopilot/rounds", get(at(Here, Look, plan::parts)))
        .route("/v1/agent/autopilot/rounds/{name}", get(at(Here, Look, plan::part)))
        .route("/v1/kv", kv.clone())
        .route("/v1/kv/", kv.clone())
        .route("/v1/kv/{*key}", kv)
        .route("/v1/session/{*what}", any(at(Here, Nothing, no_sessions)))
        .route(
            "/v1/snapshot",
            get(at(LeaderUnlessStale, Everything, snapshot::save))
                .put(at(Here, Everything, snapshot::restore).in_pieces()),
        )
        .route("/", get(at(Here, Nothing, index)))
        .route("/v1/txn", put(at(Leader, Keys(txn::touched), txn::run).reading(txn::BODY_BYTES_MAX)))
        .fallback(unknown_path)
        .method_not_allowed_fallback(wrong_method)
        .with_state(app)
}

/// The operator's hand, all answered by the leader.
fn orders() -> Router<Arc<App>> {
    use Need::{Look, Operate};
    use Place::Leader;
    let path = |name: &str| format!("/v1/operator/autopilot/{name}");
    Router::new()
        .route(&path("orders"), get(at(Leader, Look, orders::orders)))
        .route(
            &path("cordon"),
            put(at(Leader, Operate, orders::cordon)).delete(at(Leader, Operate, orders::uncordon)),
        )
        .route(
            &path("drain"),
            put(at(Leader, Operate, orders::drain)).delete(at(Leader, Operate, orders::undrain)),
        )
        .route(
            &path("pause"),
            put(at(Leader, Operate, orders::pause)).delete(at(Leader, Operate, orders::resume)),
        )
        .route(
            &path("maintenance"),
            put(at(Leader, Operate, orders::schedule)).delete(at(Leader, Operate, orders::unschedule)),
        )
        .route(&path("safe-to-stop"), put(at(Leader, Operate, orders::safe_to_stop)))
        .route(
            &path("tombstones"),
            get(at(Leader, Look, orders::tombstones)).delete(at(Leader, Operate, orders::readmit)),
        )
}

/// Whoever opens the address of a server in a browser, or checks it without a path, as HAProxy does, finds it alive.
async fn index(_: Arc<App>, _: Arc<Call>) -> Result<Reply, ApiError> {
    let text =
        concat!("This is the HTTP API of an autopilot server, version ", env!("CARGO_PKG_VERSION"), ".\n");
    Ok(Reply::new(StatusCode::OK, "text/plain; charset=utf-8", text))
}

/// With 404 Consul's client libraries let every candidate believe that it leads.
async fn no_sessions(_: Arc<App>, _: Arc<Call>) -> Result<Reply, ApiError> {
    Err(ApiError::no_sessions())
}

async fn unknown_path(request: Request) -> Response {
    if request.method() == Method::OPTIONS && request.uri().path() == "*" {
        return Reply::empty().with_header("allow", "GET,HEAD,PUT,POST,DELETE").into_response();
    }
    Reply::of_error(ApiError::NotFound(format!("there is no endpoint {}", request.uri().path())))
        .into_response()
}

/// The router adds `Allow` to either.
async fn wrong_method(method: Method) -> Response {
    if method == Method::OPTIONS {
        return Reply::empty().into_response();
    }
    let text = format!("method {method} not allowed");
    Reply::new(StatusCode::METHOD_NOT_ALLOWED, "text/plain; charset=utf-8", text).into_response()
}

/// That nobody leads, and as far as it shows why, and what to do.
fn no_leader(app: &App) -> String {
    let bare = ApiError::NoLeader.text();
    lacking::why(app).map_or_else(|| bare.clone(), |why| format!("{bare}: {why}"))
}

/// What the router takes: a handler that reads small bodies, where it is answered, and what that needs.
fn at<F, Fut>(place: Place, need: Need, answers: F) -> Endpoint
where
    F: Fn(Arc<App>, Arc<Call>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<Reply, ApiError>> + Send + 'static,
{
    Endpoint { place, need, body_limit: Some(BODY_BYTES_MAX), handler: handler(answers) }
}

/// A handler, where it is answered, for whom, and how many bytes it reads.
#[derive(Clone)]
struct Endpoint {
    place: Place,
    need: Need,
    /// `None` where the handler takes the body piece by piece.
    body_limit: Option<usize>,
    handler: Handler,
}

impl Endpoint {
    /// The same for bodies up to another size.
    fn reading(self, body_limit: usize) -> Self {
        Self { body_limit: Some(body_limit), ..self }
    }

    /// The same for a body of any size: see [`Call::upload`].
    fn in_pieces(self) -> Self {
        Self { body_limit: None, ..self }
    }
}

impl axum::handler::Handler<(), Arc<App>> for Endpoint {
    type Future = Pin<Box<dyn Future<Output = Response> + Send>>;

    /// Reads the request, finds the place, turns errors into texts.
    fn call(self, request: Request, app: Arc<App>) -> Self::Future {
        Box::pin(async move {
            let read = match self.body_limit {
                Some(limit) => Call::read(request, limit).await,
                None => Call::read_without_body(request),
            };
            let admitted = read.and_then(|mut call| admit(&app, &mut call, self.need).map(|()| call));
            let answer = match admitted {
                Ok(call) => {
                    let call = Arc::new(call);
                    let reply = answer(&app, &call, self.place, &self.handler);
                    let blocks = matches!(call.method, Method::GET | Method::HEAD)
                        && call.wait().is_ok_and(|wait| !wait.is_zero());
                    let reply = match blocks {
                        true => access::while_permitted(&app, &call, self.need, reply).await,
                        false => reply.await,
                    };
                    // Only whoever asked first reads it; a server that handed the request on knows the bare words.
                    let reply = reply.map_err(|error| match error {
                        ApiError::NoLeader if call.hops == 0 => ApiError::NotNow(no_leader(&app)),
                        ApiError::Unknown(text) if call.method == Method::GET => ApiError::NotNow(text),
                        error => error,
                    });
                    // A change is answered whatever it takes.
                    let counts = call.method == Method::GET;
                    reply.and_then(|reply| if counts { reply.counted(&app.answers) } else { Ok(reply) })
                }
                Err(error) => Err(error),
            };
            answer.unwrap_or_else(Reply::of_error).into_response()
        })
    }
}

async fn answer(
    app: &Arc<App>,
    call: &Arc<Call>,
    place: Place,
    handler: &Handler,
) -> Result<Reply, ApiError> {
    forward::refuse_other_clusters(app, call)?;
    if let Some(wanted) = call.params.get("dc").filter(|dc| !dc.is_empty() && *dc != app.config.datacenter) {
        return Err(ApiError::Failed(format!(
            "No path to datacenter: {wanted:?}; this is {:?}",
            app.config.datacenter
        )));
    }
    let here = match place {
        Place::Here => true,
        Place::Leader => false,
        Place::LeaderUnlessStale | Place::Anywhere => {
            call.params.consistency()? == Consistency::Stale
                && call.params.max_stale()?.is_none_or(|limit| staleness(app) <= limit)
        }
    };
    // A blocking query may wait for minutes; one that then found no leader would have to wait again elsewhere.
    let reads_here =
        place == Place::Anywhere && call.params.flag("consistent") && call.params.blocking()?.is_none();
    if reads_here {
        match handler(Arc::clone(app), Arc::clone(call)).await {
            Err(error) if error.may_be_retried() => {}
            answer => return answer,
        }
    }
    if here {
        handler(Arc::clone(app), Arc::clone(call)).await
    } else {
        forward::at_leader(app, call, handler).await
    }
}
