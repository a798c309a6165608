//! Endpoints, and the router that serves them. The router reads each request into a [`Call`] and passes that to a
//! [`Gateway`].
//!
//! `OPTIONS` on an endpoint returns 200 and `Allow`.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use async_trait::async_trait;
use axum::Router;
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use super::call::Call;
use super::error::ApiError;
use super::reply::Reply;

/// The default limit of a request body.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// The routing mode of an endpoint: which server responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Place {
    /// The server that received the request.
    Local,
    /// The leader.
    Leader,
    /// The leader, or the local server if the client asked for `stale`.
    LeaderUnlessStale,
    /// Like [`Place::LeaderUnlessStale`], but the local server also serves `consistent` requests, with a follower read.
    Anywhere,
    /// Like [`Place::Anywhere`], but blocking queries also wait on the local server. They are not retried, so the handler
    /// repeats a read that fails during an election. While that server is not current, it compares their `index` with
    /// the leader's `X-Consul-Index` once a second; see [`Routes::watch_index`]. The leader then responds, and as for any
    /// forwarded request, its handler does not get the client's headers.
    Watch,
}

/// The permission that a caller needs if tokens are required.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Permission {
    /// None: the endpoint shows no data and changes nothing.
    None,
    /// Any valid token.
    View,
    /// Read or write permission for the resources that the function finds in the request.
    Resources(fn(&Call) -> Result<Vec<Access>, ApiError>),
    /// Permission to change the cluster.
    Operate,
    /// [`Permission::Operate`] and write permission for all resources.
    Everything,
    /// The identity of a server.
    Server,
    /// [`Permission::Operate`] or [`Permission::Server`].
    OperateOrServer,
}

/// An access to a named resource, or to all with a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Access {
    /// Whether it is a write.
    pub writes: bool,
    /// The name or prefix.
    pub key: String,
}

impl Access {
    /// Creates an access.
    #[must_use]
    pub const fn new(writes: bool, key: String) -> Self {
        Self { writes, key }
    }
}

type ResponseFuture = Pin<Box<dyn Future<Output = Result<Reply, ApiError>> + Send>>;
type IndexFunction = Arc<dyn Fn(&Call) -> Option<u64> + Send + Sync>;
type Predicate = Arc<dyn Fn(&Call) -> bool + Send + Sync>;

/// A handler with its method, path and requirements.
#[derive(Clone)]
#[non_exhaustive]
pub struct Endpoint {
    /// The method. `GET` includes `HEAD`.
    pub method: Method,
    /// The path, in axum's syntax.
    pub path: &'static str,
    /// Which server responds.
    pub place: Place,
    /// The required permission.
    pub permission: Permission,
    /// `None` if the handler streams the body.
    body_limit: Option<usize>,
    handler: Arc<dyn Fn(Arc<Call>) -> ResponseFuture + Send + Sync>,
    watch_index: Option<IndexFunction>,
    is_large: Option<Predicate>,
}

impl Endpoint {
    /// Calls the function of [`Routes::watch_index`], if there is one.
    #[must_use]
    pub fn watch_index(&self, call: &Call) -> Option<u64> {
        self.watch_index.as_ref()?(call)
    }

    /// Calls the function of [`Routes::large_if`], if there is one.
    #[must_use]
    pub fn is_large(&self, call: &Call) -> bool {
        self.is_large.as_ref().is_some_and(|is_large| is_large(call))
    }

    /// Runs the handler on this server.
    ///
    /// # Errors
    /// Those of the handler.
    pub async fn handle(&self, call: Arc<Call>) -> Result<Reply, ApiError> {
        (self.handler)(call).await
    }

    /// Makes the handler run on this runtime, so that it cannot block the one that serves the connections.
    #[must_use]
    pub fn on_runtime(self, runtime: Handle) -> Self {
        let inner = self.handler;
        let handler = Arc::new(move |call| {
            let (inner, runtime) = (Arc::clone(&inner), runtime.clone());
            Box::pin(async move { run_on(&runtime, async move { inner(call).await }).await? })
                as ResponseFuture
        });
        Self { handler, ..self }
    }

    /// Passes the handler's errors through a function.
    pub(crate) fn map_err(self, map: impl Fn(ApiError) -> ApiError + Clone + Send + Sync + 'static) -> Self {
        let inner = self.handler;
        let handler = Arc::new(move |call| {
            let (response, map) = (inner(call), map.clone());
            Box::pin(async move { response.await.map_err(map) }) as ResponseFuture
        });
        Self { handler, ..self }
    }

    async fn respond(&self, request: Request, gateway: &dyn Gateway) -> Result<Reply, ApiError> {
        let call = match self.body_limit {
            Some(limit) => {
                let (call, body) = Call::split_request(request)?;
                let reserve = |call, bytes| gateway.reserve(call, self, bytes);
                call.read_body(body, limit, reserve, || gateway.is_short_of_memory()).await?
            }
            None => Call::read_without_body(request)?,
        };
        gateway.serve(call, self).await
    }
}

/// Runs a handler as a task of a runtime. Dropping the future cancels it.
///
/// # Errors
/// The handler panicked, or the runtime has shut down.
pub async fn run_on<T: Send + 'static>(
    runtime: &Handle,
    handler: impl Future<Output = T> + Send + 'static,
) -> Result<T, ApiError> {
    let joined = AbortOnDropHandle::new(runtime.spawn(handler)).await;
    joined
        .map_err(|_| ApiError::OutcomeUnknown("the handler did not finish; see the server's log".to_owned()))
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method, self.path)
    }
}

/// Builds endpoints whose handlers share one state.
#[derive(Debug)]
#[must_use]
pub struct Routes<S> {
    state: Arc<S>,
    endpoints: Vec<Endpoint>,
}

impl<S: Send + Sync + 'static> Routes<S> {
    /// Starts an empty list.
    pub const fn new(state: Arc<S>) -> Self {
        Self { state, endpoints: Vec::new() }
    }

    /// Adds an endpoint that accepts bodies of up to 64 KiB.
    pub fn route<F>(
        mut self,
        method: Method,
        path: &'static str,
        place: Place,
        permission: Permission,
        handler: impl Fn(Arc<S>, Arc<Call>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Reply, ApiError>> + Send + 'static,
    {
        let state = Arc::clone(&self.state);
        let handler = Arc::new(move |call| Box::pin(handler(Arc::clone(&state), call)) as ResponseFuture);
        self.endpoints.push(Endpoint {
            method,
            path,
            place,
            permission,
            body_limit: Some(BODY_BYTES_MAX),
            handler,
            watch_index: None,
            is_large: None,
        });
        self
    }

    /// Tells the [`Place::Watch`] endpoint added last how to find its `X-Consul-Index` in the local state. A server that is
    /// not current then asks the leader for all its watches at once, instead of repeating each.
    ///
    /// The function must not block. It gets only the path and the query, and the response must depend on nothing else.
    pub fn watch_index(mut self, index: fn(&S, &Call) -> Option<u64>) -> Self {
        if let Some(last) = self.endpoints.last_mut() {
            let state = Arc::clone(&self.state);
            last.watch_index = Some(Arc::new(move |call| index(&state, call)));
        }
        self
    }

    /// Tells the [`Place::Anywhere`] or [`Place::Watch`] endpoint added last which responses would exceed
    /// 16 KiB, by the local state. A follower serves those itself, like `consistent` requests,
    /// so that they wait for its memory and not for the leader's. The function must not block.
    pub fn large_if(mut self, is_large: fn(&S, &Call) -> bool) -> Self {
        if let Some(last) = self.endpoints.last_mut() {
            let state = Arc::clone(&self.state);
            last.is_large = Some(Arc::new(move |call| is_large(&state, call)));
        }
        self
    }

    /// Sets the body limit of the endpoint added last. With `None` its handler uses [`Call::take_upload`].
    pub fn body_limit(mut self, limit: Option<usize>) -> Self {
        if let Some(last) = self.endpoints.last_mut() {
            last.body_limit = limit;
        }
        self
    }

    /// Returns the endpoints.
    #[must_use]
    pub fn finish(self) -> Vec<Endpoint> {
        self.endpoints
    }
}

/// Middleware that authorizes and forwards requests.
#[async_trait]
pub trait Gateway: Send + Sync + 'static {
    /// Responds to a call, usually with [`Endpoint::handle`] here or on the leader.
    async fn serve(&self, call: Call, endpoint: &Endpoint) -> Result<Reply, ApiError>;

    /// Waits until there is memory for a body of up to `bytes`, before it is read. It is called only for bodies above
    /// 16 KiB. Keep the reservation in the call's extensions.
    ///
    /// # Errors
    /// The request is refused.
    async fn reserve(&self, call: Call, endpoint: &Endpoint, bytes: usize) -> Result<Call, ApiError> {
        let _ = (endpoint, bytes);
        Ok(call)
    }

    /// Returns whether requests wait in [`Gateway::reserve`]. A body that stalls then loses its reservation early.
    fn is_short_of_memory(&self) -> bool {
        false
    }
}

/// The gateway that permits everything and handles it locally.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Direct;

#[async_trait]
impl Gateway for Direct {
    async fn serve(&self, call: Call, endpoint: &Endpoint) -> Result<Reply, ApiError> {
        endpoint.handle(Arc::new(call)).await
    }
}

/// Builds a router without a fallback.
///
/// # Panics
/// If two endpoints have the same method and path, or a method is not a standard one.
pub fn router(endpoints: impl IntoIterator<Item = Endpoint>, gateway: &Arc<impl Gateway>) -> Router {
    let mut router = Router::new();
    for endpoint in endpoints {
        let path = endpoint.path;
        let method = MethodFilter::try_from(endpoint.method.clone()).expect("a standard method");
        let route = Arc::new((endpoint, Arc::clone(gateway) as Arc<dyn Gateway>));
        let handler = async move |request: Request| route.0.respond(request, &*route.1).await;
        router = router.route(path, on(method, handler));
    }
    router.method_not_allowed_fallback(wrong_method)
}

/// The fallback for an unknown path.
pub async fn not_found(request: Request) -> Response {
    if request.method() == Method::OPTIONS && request.uri().path() == "*" {
        return Reply::empty().with_header("allow", "GET,HEAD,PUT,POST,DELETE").into_response();
    }
    ApiError::NotFound(format!("there is no endpoint {}", request.uri().path())).into_response()
}

/// The router adds the `Allow` header.
async fn wrong_method(method: Method) -> Reply {
    if method == Method::OPTIONS {
        return Reply::empty();
    }
    Reply::text(StatusCode::METHOD_NOT_ALLOWED, format!("method {method} not allowed"))
}
