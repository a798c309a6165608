//! One request, read whole within its limits, and one answer.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::body::HttpBody;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use raft::ClusterId;
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::caller::Caller;
use super::error::ApiError;
use super::params::{self, Params};
use super::pieces::{HELD_KIB, Rest, Source};
use crate::app::{ANSWERS_KIB_MAX, App};
use crate::peers::CLUSTER;

/// Says how many servers a request has passed already, so that two servers that each take the other for the leader do
/// not play it back and forth.
pub(super) const HOPS: &str = "x-autopilot-hops";
/// Marks an error after which certainly nothing was changed, so that the asking server may try again.
pub(super) const NOT_APPLIED: &str = "x-autopilot-not-applied";
/// Has the value `unknown` if a write may or may not have been made.
pub(super) const OUTCOME: &str = "x-autopilot-outcome";
/// Consul's name for how a read was asked for: `leader`, `consistent` or `stale`.
pub(super) const EFFECTIVE_CONSISTENCY: &str = "x-consul-effective-consistency";
/// How a read was answered: `lease`, `read-index`, `log` or `local`.
pub(super) const READ_BY: &str = "x-autopilot-read-by";

/// How long a body may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Read and thrown away behind the limit, so that the client gets to read the refusal instead of a broken pipe.
pub(super) const DRAIN_BYTES_MAX: usize = 16 << 20;

/// Answers from this size on are counted.
const LARGE_BYTES: usize = 64 * 1024;

/// One request.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) method: Method,
    /// The path as it came, without the query.
    pub(super) path: String,
    /// The query as it came.
    pub(super) query: String,
    pub(super) params: Params,
    pub(super) body: Bytes,
    /// A body that is too long to be read at once, until somebody takes it.
    pub(super) upload: Arc<Mutex<Option<Body>>>,
    /// How many servers it has passed.
    pub(super) hops: u32,
    /// The cluster of the server that handed it on.
    pub(super) cluster: Option<ClusterId>,
    /// Whether the client prefers lines and indentation.
    pub(super) pretty: bool,
    /// The kinds of answers that it takes, as it says.
    pub(super) accept: String,
    pub(super) caller: Caller,
}

impl Call {
    /// A request that this server makes to the cluster by itself.
    pub(super) fn internal(method: Method, path: &str, query: &str) -> Self {
        Self {
            method,
            path: path.to_owned(),
            query: query.to_owned(),
            params: Params::parse(query).expect("an own query is well formed"),
            body: Bytes::new(),
            upload: Arc::default(),
            hops: 0,
            cluster: None,
            pretty: false,
            accept: String::new(),
            caller: Caller::own(),
        }
    }

    /// Reads a request, its body up to `limit` bytes.
    pub(super) async fn read(request: Request, limit: usize) -> Result<Self, ApiError> {
        let (call, body) = Self::begin(request)?;
        let body = tokio::time::timeout(BODY_TIMEOUT, read_body(body, limit))
            .await
            .map_err(|_| ApiError::Slow)??;
        Ok(Self { body, ..call })
    }

    /// Reads a request but for its body, which its handler takes piece by piece.
    pub(super) fn read_without_body(request: Request) -> Result<Self, ApiError> {
        let (call, body) = Self::begin(request)?;
        Ok(Self { upload: Arc::new(Mutex::new(Some(body))), ..call })
    }

    fn begin(request: Request) -> Result<(Self, Body), ApiError> {
        let (mut parts, body) = request.into_parts();
        refuse_foreign_pages(&parts.method, &parts.headers)?;
        let query = parts.uri.query().unwrap_or_default();
        let params = Params::parse(query)?;
        let caller = Caller::read(&params, &parts.headers, parts.extensions.remove());
        // It is handed on beside the query, which errors may show.
        let others = query.split('&').filter(|part| !part.starts_with("token="));
        let query = others.collect::<Vec<_>>().join("&");
        let header = |name| parts.headers.get(name).and_then(|value| value.to_str().ok());
        let hops = header(HOPS).and_then(|value| value.parse().ok()).unwrap_or(0);
        let cluster = header(CLUSTER).and_then(ClusterId::parse);
        let pretty = params.flag("pretty");
        let accept = header("accept").unwrap_or_default().to_owned();
        let call = Self {
            method: parts.method,
            path: parts.uri.path().to_owned(),
            query,
            params,
            body: Bytes::new(),
            upload: Arc::default(),
            hops,
            cluster,
            pretty,
            accept,
            caller,
        };
        Ok((call, body))
    }

    /// How long it may wait for news before it is answered.
    pub(super) fn wait(&self) -> Result<Duration, ApiError> {
        let blocking = self.params.blocking()?.map(|blocking| blocking.wait);
        Ok(blocking.or(self.params.wait()?).unwrap_or_default())
    }

    /// The same request with another wait.
    pub(super) fn waiting(&self, wait: Duration) -> Result<Self, ApiError> {
        let others = self.query.split('&').filter(|part| !part.starts_with("wait="));
        let query =
            others.chain([format!("wait={}ms", wait.as_millis()).as_str()]).collect::<Vec<_>>().join("&");
        Ok(Self { params: Params::parse(&query)?, query, ..self.clone() })
    }

    /// What follows `prefix` in the path, with percent-encoding undone.
    pub(super) fn path_after(&self, prefix: &str) -> Result<String, ApiError> {
        params::decode(self.path.strip_prefix(prefix).unwrap_or_default(), false)
    }
}

async fn read_body(mut body: Body, limit: usize) -> Result<Bytes, ApiError> {
    // Announced to be so large that not even throwing it away is worth the while.
    if body.size_hint().lower() > (limit + DRAIN_BYTES_MAX) as u64 {
        return Err(ApiError::TooLarge { limit });
    }
    let mut bytes = BytesMut::new();
    let mut read = 0;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| ApiError::Bad(format!("cannot read the request body: {error}")))?;
        let Some(data) = frame.data_ref() else { continue };
        read += data.len();
        if read <= limit {
            bytes.extend_from_slice(data);
        } else if read > limit + DRAIN_BYTES_MAX {
            break;
        }
    }
    if read > limit { Err(ApiError::TooLarge { limit }) } else { Ok(bytes.freeze()) }
}

/// A browser says which page a request comes from. Pages of other sites may not change anything.
fn refuse_foreign_pages(method: &Method, headers: &HeaderMap) -> Result<(), ApiError> {
    if method == Method::GET || method == Method::HEAD {
        return Ok(());
    }
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let Some(origin) = headers.get(header::ORIGIN) else {
        return Ok(());
    };
    let origin = origin.to_str().unwrap_or("null");
    let page = origin.split_once("://").map(|(_, host)| host);
    if page.is_some_and(is_own_name) && page == text(header::HOST) {
        return Ok(());
    }
    Err(ApiError::Forbidden(format!("Permission denied: the page {origin} is not from this server")))
}

/// Whether only this server's own pages can name it like that. Whoever owns another name can let it stand for this server's
/// address after a browser has loaded a page from there.
fn is_own_name(host: &str) -> bool {
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    host.parse::<SocketAddr>().is_ok() || name.parse::<IpAddr>().is_ok() || name == "localhost"
}

/// What answers a request. Its type is forgotten, so that what surrounds it is compiled once and not for each.
pub(super) type Handler = Arc<dyn Fn(Arc<App>, Arc<Call>) -> Answering + Send + Sync>;
type Answering = Pin<Box<dyn Future<Output = Result<Reply, ApiError>> + Send>>;

pub(super) fn handler<F, Fut>(handler: F) -> Handler
where
    F: Fn(Arc<App>, Arc<Call>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<Reply, ApiError>> + Send + 'static,
{
    Arc::new(move |app, call| Box::pin(handler(app, call)))
}

/// A large body, counted until it is sent.
struct Counted {
    body: Bytes,
    _room: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// An answer before it becomes bytes on a connection.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) status: StatusCode,
    pub(super) content_type: Option<HeaderValue>,
    /// Headers for clients that wait or judge how fresh the answer is.
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: Bytes,
    /// What follows the body, where that is only the beginning.
    pub(super) rest: Option<Rest>,
    /// Its share of the room for large answers.
    room: Option<OwnedSemaphorePermit>,
}

impl Reply {
    pub(super) fn new(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Self {
        let content_type = Some(HeaderValue::from_static(content_type));
        Self { status, content_type, body: body.into(), ..Self::empty() }
    }

    /// 200 without a body.
    pub(super) const fn empty() -> Self {
        Self {
            status: StatusCode::OK,
            content_type: None,
            headers: Vec::new(),
            body: Bytes::new(),
            rest: None,
            room: None,
        }
    }

    pub(super) fn json(call: &Call, value: &impl Serialize) -> Self {
        let body = if call.pretty { serde_json::to_vec_pretty(value) } else { serde_json::to_vec(value) };
        let body = body.expect("the answers hold nothing that JSON cannot");
        Self::new(StatusCode::OK, "application/json", body)
    }

    /// One that is made while it is sent, but for its beginning: what is short is made at once.
    pub(super) fn in_pieces(content_type: &'static str, mut source: impl Source) -> Result<Self, ApiError> {
        let mut beginning = Vec::new();
        let more = source.write(&mut beginning).map_err(|error| ApiError::Failed(error.to_string()))?;
        let rest = more.then(|| Rest::of(source));
        Ok(Self { rest, ..Self::new(StatusCode::OK, content_type, beginning) })
    }

    pub(super) fn with_status(mut self, status: StatusCode) -> Self {
        self.status = status;
        self
    }

    pub(super) fn with_header(mut self, name: &'static str, value: impl Display) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }

    /// The same, counted until the client has taken it if it is large, so that slow clients cannot fill the memory. One that is made
    /// while it is sent never holds much.
    ///
    /// # Errors
    /// There is no room for it now.
    pub(super) fn counted(mut self, room: &Arc<Semaphore>) -> Result<Self, ApiError> {
        let kib = match &self.rest {
            Some(_) => HELD_KIB,
            None if self.body.len() >= LARGE_BYTES => {
                u32::try_from((self.body.len() >> 10).min(ANSWERS_KIB_MAX)).expect("less than 4 TiB")
            }
            None => return Ok(self),
        };
        let room = Arc::clone(room).try_acquire_many_owned(kib).map_err(|_| {
            ApiError::Busy(
                "too many large answers are on their way to slow clients; retry later or ask another server"
                    .to_owned(),
            )
        })?;
        self.room = Some(room);
        Ok(self)
    }

    pub(super) fn of_error(error: ApiError) -> Self {
        let (retry, unknown) = (error.may_be_retried(), matches!(error, ApiError::Unknown(_)));
        let reply = Self::new(error.status(), "text/plain; charset=utf-8", error.text());
        let reply = if unknown { reply.with_header(OUTCOME, "unknown") } else { reply };
        if retry { reply.with_header(NOT_APPLIED, 1) } else { reply }
    }

    pub(super) fn into_response(self) -> Response {
        let body = match (self.rest, self.room) {
            (Some(rest), room) => rest.after(self.body, room),
            (None, Some(room)) => Body::from(Bytes::from_owner(Counted { body: self.body, _room: room })),
            (None, None) => Body::from(self.body),
        };
        let mut response = Response::new(body);
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        if let Some(content_type) = self.content_type {
            headers.insert(header::CONTENT_TYPE, content_type);
        }
        for (name, value) in self.headers {
            if let Ok(value) = HeaderValue::from_str(&value) {
                headers.insert(name, value);
            }
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(request: Request, limit: usize) -> Result<Call, ApiError> {
        Call::read(request, limit).await
    }

    fn request(method: &str, uri: &str) -> axum::http::request::Builder {
        Request::builder().method(method).uri(uri)
    }

    #[tokio::test]
    async fn bodies_are_read_up_to_their_limit() {
        let of = |size: usize| request("PUT", "/v1/kv/a").body(Body::from(vec![7; size])).expect("valid");
        assert_eq!(read(of(10), 10).await.expect("fits").body.len(), 10);
        assert_eq!(read(of(11), 10).await.err(), Some(ApiError::TooLarge { limit: 10 }));
    }

    #[test]
    fn a_large_answer_counts_until_it_is_sent() {
        let room = Arc::new(Semaphore::new(1000));
        let answer =
            |kib: usize| Reply::new(StatusCode::OK, "text/plain", vec![7_u8; kib << 10]).counted(&room);
        let first = answer(600).expect("there is room");
        assert_eq!(first.body.len(), 600 << 10);
        assert!(matches!(answer(600), Err(ApiError::Busy(_))));
        assert!(answer(1).is_ok(), "small ones always fit");
        let response = first.into_response();
        assert!(answer(600).is_err());
        drop(response);
        assert!(answer(600).is_ok());
    }

    #[tokio::test]
    async fn paths_are_decoded_and_bad_queries_refused() {
        let of = |uri: &str| request("GET", uri).body(Body::empty()).expect("valid");
        let call = read(of("/v1/kv/a%2Fb%20c?raw"), 0).await.expect("valid");
        assert_eq!(call.path_after("/v1/kv/").as_deref(), Ok("a/b c"));
        assert!(call.params.flag("raw"));
        assert!(matches!(read(of("/v1/kv/a?x=%f"), 0).await, Err(ApiError::Bad(_))));
    }

    #[tokio::test]
    async fn what_is_left_of_a_wait_takes_the_place_of_all_of_it() {
        let of = |uri: &str| request("GET", uri).body(Body::empty()).expect("valid");
        let call = read(of("/v1/kv/a?index=7&wait=5m&raw"), 0).await.expect("valid");
        let left = call.waiting(Duration::from_secs(200)).expect("valid");
        assert_eq!(
            (left.wait(), left.query.as_str()),
            (Ok(Duration::from_secs(200)), "index=7&raw&wait=200000ms")
        );
        assert!(left.params.flag("raw"));
    }

    #[tokio::test]
    async fn pages_of_other_sites_may_not_change_anything() {
        let at = |host: &str, method: &str, origin: &str| {
            let request = request(method, "/v1/kv/a").header("host", host).header("origin", origin);
            request.body(Body::empty()).expect("valid")
        };
        let of = |method: &str, origin: &str| at("127.0.0.1:8500", method, origin);
        assert!(matches!(read(of("PUT", "http://evil.example"), 0).await, Err(ApiError::Forbidden(_))));
        assert!(matches!(read(of("DELETE", "null"), 0).await, Err(ApiError::Forbidden(_))));
        assert!(read(of("PUT", "http://127.0.0.1:8500"), 0).await.is_ok());
        assert!(read(of("GET", "http://evil.example"), 0).await.is_ok());
        for own in ["localhost:8500", "localhost", "[::1]:8500", "10.0.0.1"] {
            assert!(read(at(own, "PUT", &format!("http://{own}")), 0).await.is_ok(), "{own}");
        }
        // Its name was made to stand for this server's address.
        let rebound = at("evil.example:8500", "PUT", "http://evil.example:8500");
        assert!(matches!(read(rebound, 0).await, Err(ApiError::Forbidden(_))));
    }
}
