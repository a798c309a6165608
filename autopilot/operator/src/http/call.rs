//! Reads an HTTP request in full, and rejects cross-origin writes.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use autopilot::Overrides;
use autopilot::overrides::Actor;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{Extensions, HeaderMap, Method, header};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::Body as _;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::error::ApiError;
use super::params::{self, Params};

/// How long a body may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long each [`SMALL_BYTES`] of it may take while others wait for its memory.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How much of a refused body is read and discarded, so that the client sees the response and not a broken pipe.
pub const DRAIN_BYTES_MAX: usize = 16 << 20;
/// A body of up to this size counts as part of its connection's memory.
pub const SMALL_BYTES: usize = 16 << 10;

/// One request, with its body.
#[derive(Clone)]
#[non_exhaustive]
pub struct Call {
    /// The HTTP method that the client used.
    pub method: Method,
    /// The path as it was sent, without the query.
    pub path: String,
    /// The query as it was sent, without the token.
    pub query: String,
    /// The parsed query.
    pub params: Params,
    /// The request headers, which may hold a token.
    pub headers: HeaderMap,
    /// The extensions of the request.
    pub extensions: Extensions,
    /// The body; empty if it is streamed.
    pub body: Bytes,
    /// Whether the client asked for indented JSON.
    pub pretty: bool,
    /// The name of the token that authorized the request. The gateway sets it.
    pub principal: Option<String>,
    /// Whether the caller has the permission `operate`, or no token is required. The gateway sets it.
    pub may_operate: bool,
    /// Whether the caller may write at least one resource. The gateway sets it.
    pub may_write: bool,
    upload: Option<Arc<Mutex<Option<Body>>>>,
}

/// Leaves out headers and parameters, which may hold a token.
impl std::fmt::Debug for Call {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.method, self.path)
    }
}

impl Call {
    /// Creates a call without headers or body.
    ///
    /// # Errors
    /// The query is malformed.
    pub fn new(method: Method, path: &str, query: &str) -> Result<Self, ApiError> {
        let params = Params::parse(query)?;
        Ok(Self {
            method,
            path: path.to_owned(),
            // Errors may show the query.
            query: query_without(query, "token"),
            pretty: params.flag("pretty"),
            params,
            headers: HeaderMap::new(),
            extensions: Extensions::new(),
            body: Bytes::new(),
            principal: None,
            may_operate: false,
            may_write: false,
            upload: None,
        })
    }

    /// Reads a body of at most `limit` bytes into this call. Once it holds more than [`SMALL_BYTES`], it passes the call
    /// to `reserve`, with the declared length or else the limit.
    ///
    /// # Errors
    /// The body is too large, malformed or not complete within 30 s, it stalls for 2 s while `is_short_of_memory`, or
    /// `reserve` fails.
    pub async fn read_body<F: Future<Output = Result<Self, ApiError>>>(
        mut self,
        mut body: Body,
        limit: usize,
        reserve: impl FnOnce(Self, usize) -> F,
        is_short_of_memory: impl Fn() -> bool,
    ) -> Result<Self, ApiError> {
        if body.is_end_stream() {
            return Ok(self);
        }
        let declared = body.size_hint().exact().map(|length| usize::try_from(length).unwrap_or(usize::MAX));
        let read = async {
            let length = declared.unwrap_or(limit);
            if length > limit {
                return Err(ApiError::TooLarge { limit });
            }
            let mut deadline = Instant::now() + BODY_TIMEOUT;
            let mut bytes = BytesMut::new();
            let mut progress = read_more(&mut body, &mut bytes, deadline, limit).await?;
            if progress == Progress::Partial {
                let started = Instant::now();
                self = reserve(self, length).await?;
                deadline += started.elapsed();
                bytes.reserve(declared.unwrap_or(0).min(DRAIN_BYTES_MAX).saturating_sub(bytes.len()));
            }
            while progress != Progress::Complete {
                if Instant::now() >= deadline || (progress == Progress::Stalled && is_short_of_memory()) {
                    return Err(ApiError::Timeout);
                }
                progress = read_more(&mut body, &mut bytes, Instant::now() + STALL_TIMEOUT, limit).await?;
            }
            Ok(Self { body: bytes.freeze(), ..self })
        };
        let result = read.await;
        if result.as_ref().is_err_and(|error| *error != ApiError::Timeout) {
            let _ =
                tokio::time::timeout(BODY_TIMEOUT, drain(body, limit.saturating_add(DRAIN_BYTES_MAX))).await;
        }
        result
    }

    pub(super) fn read_without_body(request: Request) -> Result<Self, ApiError> {
        let (call, body) = Self::split_request(request)?;
        Ok(Self { upload: Some(Arc::new(Mutex::new(Some(body)))), ..call })
    }

    pub(super) fn split_request(request: Request) -> Result<(Self, Body), ApiError> {
        let (parts, body) = request.into_parts();
        reject_cross_origin_write(&parts.method, &parts.headers)?;
        let call = Self::new(parts.method, parts.uri.path(), parts.uri.query().unwrap_or_default())?;
        Ok((Self { headers: parts.headers, extensions: parts.extensions, ..call }, body))
    }

    /// Creates a call from the head of a request that another router will handle.
    ///
    /// # Errors
    /// The query is malformed, or a page of another site sent a write.
    pub fn of_head(request: &Request) -> Result<Self, ApiError> {
        reject_cross_origin_write(request.method(), request.headers())?;
        let call = Self::new(
            request.method().clone(),
            request.uri().path(),
            request.uri().query().unwrap_or_default(),
        )?;
        Ok(Self { headers: request.headers().clone(), extensions: request.extensions().clone(), ..call })
    }

    /// Takes the body of an endpoint without a body limit. Only the first call returns it.
    #[must_use]
    pub fn take_upload(&self) -> Option<Body> {
        self.upload.as_ref()?.lock().take()
    }

    /// Returns a header, if it is present and is text.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns whether the method is `GET` or `HEAD`.
    #[must_use]
    pub fn is_read(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD)
    }

    /// Returns how long the request may block.
    ///
    /// # Errors
    /// `index` or `wait` is malformed.
    pub fn wait(&self) -> Result<Duration, ApiError> {
        let blocking = self.params.blocking()?.map(|blocking| blocking.wait);
        Ok(blocking.or(self.params.wait()?).unwrap_or_default())
    }

    /// Returns the same request with another `wait`.
    ///
    /// # Errors
    /// None.
    pub fn waiting(&self, wait: Duration) -> Result<Self, ApiError> {
        let (mut call, wait) = (self.clone().without("wait"), format!("{}ms", wait.as_millis()));
        call.query = format!("{}&wait={wait}", call.query);
        call.params.push("wait", wait);
        Ok(call)
    }

    /// Returns the same request without a parameter.
    #[must_use]
    pub fn without(mut self, name: &str) -> Self {
        self.query = query_without(&self.query, name);
        self.params.remove(name);
        self
    }

    /// Returns the percent-decoded path after `prefix`.
    ///
    /// # Errors
    /// The encoding is invalid.
    pub fn path_after(&self, prefix: &str) -> Result<String, ApiError> {
        params::decode(self.path.strip_prefix(prefix).unwrap_or_default(), false)
    }

    /// Returns the actor for the audit log: the parameter `by` and the name of the token.
    ///
    /// # Errors
    /// `by` is too long or has control characters.
    pub fn actor(&self) -> Result<Actor, ApiError> {
        Ok(Actor::named(match (&self.principal, self.audited_text("by")?) {
            (None, "") => "operator".to_owned(),
            (None, by) => by.to_owned(),
            (Some(token), "") => token.clone(),
            // Only the token is verified.
            (Some(token), by) => format!("{by} (token {token})"),
        }))
    }

    /// Returns a parameter that is stored and logged, so it must be short and must not forge log lines.
    pub(crate) fn audited_text(&self, name: &str) -> Result<&str, ApiError> {
        let text = self.params.get(name).unwrap_or_default();
        if text.len() > Overrides::TEXT_BYTES_MAX {
            let bytes = text.len();
            let limit = Overrides::TEXT_BYTES_MAX;
            return Err(ApiError::BadRequest(format!(
                "Invalid {name}: it has {bytes} bytes, the limit is {limit}"
            )));
        }
        if text.chars().any(char::is_control) {
            return Err(ApiError::BadRequest(format!("Invalid {name}: it has control characters")));
        }
        Ok(text)
    }
}

fn query_without(query: &str, name: &str) -> String {
    let is_other = |part: &&str| {
        let key = part.split_once('=').map_or(*part, |(key, _)| key);
        !percent_encoding::percent_decode_str(key).eq(name.bytes())
    };
    query.split('&').filter(is_other).collect::<Vec<_>>().join("&")
}

#[derive(PartialEq)]
enum Progress {
    Complete,
    Partial,
    Stalled,
}

/// Reads just over [`SMALL_BYTES`], or the rest of the body.
async fn read_more(
    body: &mut Body,
    bytes: &mut BytesMut,
    deadline: Instant,
    limit: usize,
) -> Result<Progress, ApiError> {
    let target = bytes.len() + SMALL_BYTES;
    while bytes.len() <= target {
        let Ok(frame) = timeout_at(deadline, body.frame()).await else { return Ok(Progress::Stalled) };
        let Some(frame) = frame else { return Ok(Progress::Complete) };
        let frame =
            frame.map_err(|error| ApiError::BadRequest(format!("cannot read the request body: {error}")))?;
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
        if bytes.len() > limit {
            return Err(ApiError::TooLarge { limit });
        }
    }
    Ok(Progress::Partial)
}

/// Discards a body, unless it is longer than `limit`.
async fn drain(mut body: Body, limit: usize) {
    let mut read = 0;
    while body.size_hint().lower().saturating_add(read) <= limit as u64
        && let Some(Ok(frame)) = body.frame().await
    {
        read += frame.data_ref().map_or(0, Bytes::len) as u64;
    }
}

/// Rejects cross-origin writes, based on the origin that browsers send.
fn reject_cross_origin_write(method: &Method, headers: &HeaderMap) -> Result<(), ApiError> {
    if method == Method::GET || method == Method::HEAD {
        return Ok(());
    }
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let Some(origin) = headers.get(header::ORIGIN) else {
        return Ok(());
    };
    let origin = origin.to_str().unwrap_or("null");
    let (scheme, host) = origin.split_once("://").unwrap_or_default();
    // A reverse proxy may rewrite `Host`. Another origin cannot set this header, because no preflight is approved.
    let same_origin = headers.contains_key("x-requested-with");
    let problem = if !same_origin && Some(host) != text(header::HOST) {
        "is not served by this server"
    } else if is_rebinding_safe(host) || (same_origin && scheme == "https") {
        return Ok(());
    } else {
        "may only read; open it with HTTPS, an IP address or localhost"
    };
    Err(ApiError::Forbidden(format!("Permission denied: the page {origin} {problem}")))
}

/// Returns whether only this server's pages can use this host name. Any other name is open to DNS rebinding by its
/// owner.
#[must_use]
pub fn is_rebinding_safe(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(address) => address.split_once(']').map_or(host, |(address, _)| address),
        None => host.rsplit_once(':').map_or(host, |(name, _)| name),
    };
    name.parse::<IpAddr>().is_ok() || name.eq_ignore_ascii_case("localhost")
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(request: Request, limit: usize) -> Result<Call, ApiError> {
        let (call, body) = Call::split_request(request)?;
        call.read_body(body, limit, async |call, _| Ok(call), || false).await
    }

    #[tokio::test]
    async fn only_large_bodies_need_a_reservation() {
        const LIMIT: usize = 4 * SMALL_BYTES;
        let large = SMALL_BYTES + 1;
        for (size, is_declared, reserved) in [
            (SMALL_BYTES, true, None),
            (SMALL_BYTES, false, None),
            (large, true, Some(large)),
            (large, false, Some(LIMIT)),
        ] {
            let body = Body::from(vec![7; size]);
            let body = if is_declared { body } else { Body::from_stream(body.into_data_stream()) };
            let reserve = async |mut call: Call, bytes| {
                call.extensions.insert(bytes);
                Ok(call)
            };
            let call =
                Call::new(Method::PUT, "/", "").expect("valid").read_body(body, LIMIT, reserve, || false);
            let call = call.await.expect("within the limit");
            assert_eq!((call.body.len(), call.extensions.get().copied()), (size, reserved));
        }
    }

    fn request(method: &str, uri: &str) -> axum::http::request::Builder {
        Request::builder().method(method).uri(uri)
    }

    #[tokio::test]
    async fn bodies_are_read_up_to_their_limit() {
        let build = |size: usize| request("PUT", "/v1/kv/a").body(Body::from(vec![7; size])).expect("valid");
        assert_eq!(read(build(10), 10).await.expect("within the limit").body.len(), 10);
        assert_eq!(read(build(11), 10).await.err(), Some(ApiError::TooLarge { limit: 10 }));
    }

    #[tokio::test]
    async fn paths_are_decoded_and_bad_queries_refused() {
        let build = |uri: &str| request("GET", uri).body(Body::empty()).expect("valid");
        let call = read(build("/v1/kv/a%2Fb%20c?raw"), 0).await.expect("valid");
        assert_eq!(call.path_after("/v1/kv/").as_deref(), Ok("a/b c"));
        assert!(call.params.flag("raw"));
        assert!(matches!(read(build("/v1/kv/a?x=%f"), 0).await, Err(ApiError::BadRequest(_))));
    }

    #[tokio::test]
    async fn waiting_replaces_wait_parameter() {
        let build = |uri: &str| request("GET", uri).body(Body::empty()).expect("valid");
        let call = read(build("/v1/kv/a?index=7&w%61it=5m&raw&token=secret"), 0).await.expect("valid");
        let shortened = call.waiting(Duration::from_secs(200)).expect("valid");
        assert_eq!(
            (shortened.wait(), shortened.query.as_str()),
            (Ok(Duration::from_secs(200)), "index=7&raw&wait=200000ms")
        );
        assert_eq!(shortened.params.get("token"), Some("secret"));
    }

    #[tokio::test]
    async fn cross_origin_writes_are_rejected() {
        let request_to = |host: &str, method: &str, origin: &str| {
            let request = request(method, "/v1/kv/a").header("host", host).header("origin", origin);
            request.body(Body::empty()).expect("valid")
        };
        let build = |method: &str, origin: &str| request_to("127.0.0.1:8500", method, origin);
        assert!(matches!(read(build("PUT", "http://evil.example"), 0).await, Err(ApiError::Forbidden(_))));
        assert!(matches!(read(build("DELETE", "null"), 0).await, Err(ApiError::Forbidden(_))));
        assert!(read(build("PUT", "http://127.0.0.1:8500"), 0).await.is_ok());
        assert!(read(build("GET", "http://evil.example"), 0).await.is_ok());
        for host in ["localhost:8500", "localhost", "[::1]:8500", "10.0.0.1"] {
            assert!(read(request_to(host, "PUT", &format!("http://{host}")), 0).await.is_ok(), "{host}");
        }
        // DNS rebinding.
        let rebound = request_to("evil.example:8500", "PUT", "http://evil.example:8500");
        assert!(matches!(read(rebound, 0).await, Err(ApiError::Forbidden(_))));

        for (origin, allowed) in
            [("https://ops.example", true), ("http://10.0.0.9:8080", true), ("http://ops.example", false)]
        {
            let mut proxied = build("PUT", origin);
            proxied.headers_mut().insert("x-requested-with", "autopilot".parse().expect("valid"));
            assert_eq!(read(proxied, 0).await.is_ok(), allowed, "{origin}");
            assert!(read(build("PUT", origin), 0).await.is_err(), "{origin}");
        }
    }
}
