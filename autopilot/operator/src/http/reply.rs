//! Builds HTTP responses, and bounds the memory of those that are still unsent.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::body::Incoming;
use serde::Serialize;
use tokio::sync::Semaphore;

use super::call::Call;
use super::error::ApiError;
use super::streaming::{Reservation, Rest, STREAM_BUFFER_KIB, Source};

/// The header that says that nothing was changed and a retry is safe.
pub const NOT_APPLIED: &str = "x-autopilot-not-applied";
/// The header that has the value `unknown` if a write may or may not have been applied.
pub const OUTCOME: &str = "x-autopilot-outcome";

/// Responses of at least this size count against the [`ResponseBudget`].
const LARGE_BYTES: usize = 64 * 1024;

/// Bounds the memory of large responses that clients have not read yet.
#[derive(Debug)]
pub struct ResponseBudget {
    kib: Arc<Semaphore>,
    kib_max: u32,
}

impl ResponseBudget {
    /// Creates a budget of this many KiB.
    #[must_use]
    pub fn new(kib_max: u32) -> Self {
        Self { kib: Arc::new(Semaphore::new(kib_max as usize)), kib_max }
    }
}

/// A body that holds its share of the budget until it is sent.
struct BudgetedBody {
    body: Bytes,
    _permit: Box<dyn Reservation>,
}

impl AsRef<[u8]> for BudgetedBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// An HTTP response before it is sent.
#[derive(Debug)]
#[non_exhaustive]
#[must_use]
pub struct Reply {
    /// The HTTP status to send.
    pub status: StatusCode,
    /// The value of the `Content-Type` header, if any.
    pub content_type: Option<HeaderValue>,
    /// The body, or its prefix if the rest is streamed.
    pub body: Bytes,
    headers: Vec<(&'static str, String)>,
    /// The streamed remainder of the body.
    rest: Option<Rest>,
    permit: Option<Box<dyn Reservation>>,
    is_shared: bool,
}

/// A response that many clients get, and whose body is in memory once.
#[derive(Clone, Debug)]
pub struct SharedReply {
    status: StatusCode,
    content_type: Option<HeaderValue>,
    body: Bytes,
    headers: Vec<(&'static str, String)>,
}

impl From<SharedReply> for Reply {
    fn from(SharedReply { status, content_type, body, headers }: SharedReply) -> Self {
        Self { status, content_type, body, headers, is_shared: true, ..Self::empty() }
    }
}

impl Reply {
    /// Creates a response with a body.
    pub fn new(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Self {
        let content_type = Some(HeaderValue::from_static(content_type));
        Self { status, content_type, body: body.into(), ..Self::empty() }
    }

    /// Creates a plain text response.
    pub fn text(status: StatusCode, body: impl Into<Bytes>) -> Self {
        Self::new(status, "text/plain; charset=utf-8", body)
    }

    /// Creates a 200 response without a body.
    pub const fn empty() -> Self {
        Self {
            status: StatusCode::OK,
            content_type: None,
            headers: Vec::new(),
            body: Bytes::new(),
            rest: None,
            permit: None,
            is_shared: false,
        }
    }

    /// Creates a 200 response with JSON.
    ///
    /// # Panics
    /// If the value has no JSON form.
    pub fn json(request: &Call, value: &impl Serialize) -> Self {
        let body = if request.pretty { serde_json::to_vec_pretty(value) } else { serde_json::to_vec(value) };
        Self::new(StatusCode::OK, "application/json", body.expect("the value has a JSON form"))
    }

    /// Creates a streaming 200 response.
    ///
    /// # Errors
    /// The source fails on its first chunk.
    pub fn streamed(content_type: &'static str, mut source: impl Source) -> Result<Self, ApiError> {
        let mut first_chunk = Vec::new();
        let more = source.write(&mut first_chunk).map_err(|error| ApiError::Failed(error.to_string()))?;
        let rest = more.then(|| Rest::from_source(source));
        Ok(Self { rest, ..Self::new(StatusCode::OK, content_type, first_chunk) })
    }

    /// Appends a body streamed from another server, with an idle timeout of `idle_max`.
    pub fn followed_by(self, rest: Incoming, idle_max: Duration) -> Self {
        Self { rest: Some(Rest::relayed(rest, idle_max)), ..self }
    }

    /// Sets the status.
    pub fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Adds a header.
    pub fn with_header(mut self, name: &'static str, value: impl Display) -> Self {
        self.headers.retain(|(key, _)| !key.eq_ignore_ascii_case(name));
        self.headers.push((name, value.to_string()));
        self
    }

    /// Returns a header that [`Reply::with_header`] has added.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }

    /// Returns how much memory the response holds until the client has read it.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let buffers = STREAM_BUFFER_KIB << 10;
        if self.is_shared {
            return self.body.len().min(buffers);
        }
        self.body.len() + if self.is_streamed() { buffers } else { 0 }
    }

    /// Returns whether it was made from a [`SharedReply`]. It then takes no memory of its own until it is sent.
    #[must_use]
    pub const fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// Reads the whole body, unless it fails or exceeds `limit`. `hold` gets its size, and returns a value to keep until
    /// the last client has read it.
    pub async fn into_shared<T: std::fmt::Debug + Send + Sync + 'static>(
        self,
        limit: usize,
        hold: impl FnOnce(usize) -> T,
    ) -> Option<SharedReply> {
        let Self { status, content_type, mut body, headers, rest, permit, .. } = self;
        if let Some(rest) = rest {
            body = axum::body::to_bytes(rest.into_body(body, permit), limit).await.ok()?;
        }
        (body.len() <= limit).then(|| {
            let body = Bytes::from_owner(BudgetedBody { _permit: Box::new(hold(body.len())), body });
            SharedReply { status, content_type, body, headers }
        })
    }

    /// Returns whether more follows [`Reply::body`].
    #[must_use]
    pub const fn is_streamed(&self) -> bool {
        self.rest.is_some()
    }

    /// Keeps a value until the client has read the response.
    pub fn holding(self, reservation: impl std::fmt::Debug + Send + Sync + 'static) -> Self {
        Self { permit: Some(Box::new((self.permit, reservation))), ..self }
    }

    /// Charges a large response to the budget until the client has read it.
    ///
    /// # Errors
    /// The budget is used up.
    pub fn counted(self, budget: &ResponseBudget) -> Result<Self, ApiError> {
        if self.memory_bytes() < LARGE_BYTES {
            return Ok(self);
        }
        let kib = u32::try_from(self.memory_bytes() >> 10).unwrap_or(u32::MAX);
        let permit = Arc::clone(&budget.kib).try_acquire_many_owned(kib.min(budget.kib_max)).map_err(|_| {
            ApiError::Busy(
                "too many large responses are being sent to slow clients; retry later or use another server".to_owned(),
            )
        })?;
        Ok(self.holding(permit))
    }
}

impl IntoResponse for Reply {
    fn into_response(self) -> Response {
        let body = match (self.rest, self.permit) {
            (Some(rest), permit) => rest.into_body(self.body, permit),
            (None, Some(permit)) => {
                Body::from(Bytes::from_owner(BudgetedBody { body: self.body, _permit: permit }))
            }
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

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let reply = Reply::text(self.status(), self.to_string());
        match self {
            Self::OutcomeUnknown(_) => reply.with_header(OUTCOME, "unknown"),
            Self::NoLeader | Self::Unavailable(_) | Self::Busy(_) => {
                reply.with_header(NOT_APPLIED, 1).with_header("retry-after", 1)
            }
            _ => reply,
        }
        .into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_response_holds_budget_until_sent() {
        let budget = ResponseBudget::new(1000);
        let reply =
            |kib: usize| Reply::new(StatusCode::OK, "text/plain", vec![7_u8; kib << 10]).counted(&budget);
        let first = reply(600).expect("the budget is unused");
        assert_eq!(first.body.len(), 600 << 10);
        assert!(matches!(reply(600), Err(ApiError::Busy(_))));
        assert!(reply(1).is_ok(), "small responses are not charged");
        let response = first.into_response();
        assert!(reply(600).is_err());
        drop(response);
        assert!(reply(600).is_ok());
    }
}
