//! Charges large requests and responses to the memory budget. Session renewals never wait.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Reply, SMALL_BYTES};
use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;

use super::connection_limit::is_for_operators;
use crate::network::security::caller::client_address;
use crate::system::memory::{Account, Holder, MemoryBudget, Reservation};

/// What axum's extractors accept by default. A route that takes more may stream it.
const ROUTE_BODY_BYTES_MAX: usize = 2 << 20;
const EXHAUSTED: &str = "too many large requests and responses are in progress; retry later, use another server, or raise memory_budget_mib";

fn account_of(call: &Call) -> Account {
    // Forwarded commands are those of clients.
    if is_for_operators(&call.path) && call.path != "/v1/agent/propose" {
        return Account::Operator;
    }
    Account::Client(client_address(call))
}

fn exhausted() -> ApiError {
    ApiError::Unavailable(EXHAUSTED.to_owned())
}

/// Reserves the memory for a body, until the call is dropped.
pub(super) async fn reserve(memory: &MemoryBudget, mut call: Call, bytes: usize) -> Result<Call, ApiError> {
    let reservation =
        memory.reserve(account_of(&call), Holder::Request, bytes).await.ok_or_else(exhausted)?;
    call.extensions.insert(Arc::new(reservation));
    Ok(call)
}

/// Admits a request that cannot be repeated. Its response is always sent, so the client must have read the earlier ones.
async fn admit_write(memory: &MemoryBudget, call: &Call) -> Result<Option<Reservation>, ApiError> {
    let account = account_of(call);
    if account == Account::Operator || call.path.starts_with("/v1/session/") {
        return Ok(None);
    }
    if !memory.may_be_charged(account).await {
        return Err(exhausted());
    }
    if call.body.len() <= SMALL_BYTES {
        return Ok(None);
    }
    memory.reserve(account, Holder::Proposal, call.body.len()).await.ok_or_else(exhausted).map(Some)
}

pub(crate) async fn reserve_result(
    memory: &MemoryBudget,
    call: &Call,
    bytes: usize,
) -> Result<Option<Reservation>, ApiError> {
    if bytes <= SMALL_BYTES {
        return Ok(None);
    }
    let account = account_of(call);
    let reservation = memory.reserve(account, Holder::Result, bytes).await;
    // Responses may have piled up meanwhile.
    reservation.filter(|_| !memory.is_overdrawn_by(account)).map(Some).ok_or_else(exhausted)
}

/// Serves a request that may change something.
pub(super) async fn write<F: Future<Output = Result<Reply, ApiError>>>(
    memory: &MemoryBudget,
    call: Arc<Call>,
    serve: impl FnOnce(Arc<Call>) -> F,
) -> Result<Reply, ApiError> {
    let _proposal = admit_write(memory, &call).await?;
    let account = account_of(&call);
    let reply = serve(call).await?;
    let bytes = reply.memory_bytes();
    Ok(if bytes > SMALL_BYTES { reply.holding(memory.charge(account, bytes)) } else { reply })
}

/// Serves one of the application's own routes. A body that may be a stream is passed on unread.
pub(super) async fn route<F: Future<Output = Result<Response, ApiError>>>(
    memory: Arc<MemoryBudget>,
    mut call: Call,
    mut request: Request,
    serve: impl FnOnce(Request) -> F,
) -> Result<Response, ApiError> {
    let length = request.body().size_hint().exact().and_then(|length| usize::try_from(length).ok());
    if let Some(length) = length.filter(|length| (SMALL_BYTES + 1..=ROUTE_BODY_BYTES_MAX).contains(length)) {
        let body = std::mem::take(request.body_mut());
        let reserve = |call, bytes| reserve(&memory, call, bytes);
        call = call.read_body(body, length, reserve, || memory.is_contended()).await?;
        *request.body_mut() = call.body.clone().into();
    }
    let _proposal = admit_write(&memory, &call).await?;
    let response = serve(request).await?;
    if response.body().size_hint().lower() <= SMALL_BYTES as u64 {
        return Ok(response);
    }
    // By chunk, because a long response may come from a file.
    let account = account_of(&call);
    let charge = move |data: Bytes| {
        Bytes::from_owner(Chunk { _reservation: memory.charge(account, data.len()), data })
    };
    Ok(response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&charge)))))
}

struct Chunk {
    _reservation: Reservation,
    data: Bytes,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// Serves a read, and reserves the memory of its response until the client has read it.
pub(super) async fn read<F: Future<Output = Result<Reply, ApiError>>>(
    memory: &MemoryBudget,
    call: Arc<Call>,
    serve: impl Fn(Arc<Call>) -> F,
) -> Result<Reply, ApiError> {
    let reply = serve(Arc::clone(&call)).await?;
    let account = account_of(&call);
    let bytes = reply.memory_bytes();
    // A stream of events or a backup may last for hours.
    if bytes <= SMALL_BYTES || (reply.is_streamed() && matches!(account, Account::Operator)) {
        return Ok(reply);
    }
    let mut reserve = Box::pin(tokio::task::unconstrained(memory.reserve(account, Holder::Response, bytes)));
    let refuse = || ApiError::Busy(EXHAUSTED.to_owned());
    if let Some(reservation) = reserve.as_mut().now_or_never() {
        return Ok(reply.holding(reservation.ok_or_else(refuse)?));
    }
    // Waiting with the response would hold its memory. A blocking query has already waited.
    drop(reply);
    let reservation = reserve.await.ok_or_else(refuse)?;
    let has_blocked = call.wait().is_ok_and(|wait| !wait.is_zero());
    let call = if has_blocked { Arc::new(call.waiting(Duration::from_millis(1))?) } else { call };
    Ok(Box::pin(serve(call)).await?.holding(reservation))
}

#[cfg(test)]
mod tests {
    use axum::http::{Method, StatusCode};
    use tower_service::Service as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn unread_responses_stop_writes_but_not_renewals() {
        let memory = MemoryBudget::new(16 << 20);
        let put = |path| {
            let call = Arc::new(Call::new(Method::PUT, path, "").expect("valid"));
            write(&memory, call, async |_| Ok(Reply::text(StatusCode::OK, vec![0; 4 << 20])))
        };
        let unread = [put("/v1/txn").await, put("/v1/txn").await, put("/v1/txn").await];
        assert!(unread.iter().all(Result::is_ok));
        assert_eq!(put("/v1/txn").await.err(), Some(exhausted()));
        assert!(put("/v1/session/renew/a").await.is_ok());
        drop(unread);
        assert!(put("/v1/txn").await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn responses_of_the_application_are_charged_and_keep_their_length() {
        let memory = MemoryBudget::new(16 << 20);
        let get = || {
            let mut routes = axum::Router::new().route("/", axum::routing::get(async || vec![0; 4 << 20]));
            let serve = move |request: Request| {
                routes.call(request).map(|response| Ok(response.expect("infallible")))
            };
            route(
                Arc::clone(&memory),
                Call::new(Method::GET, "/", "").expect("valid"),
                Request::default(),
                serve,
            )
        };
        let mut unsent = Vec::new();
        for _ in 0..3 {
            let mut response = get().await.expect("room");
            assert_eq!(response.headers()["content-length"], "4194304");
            unsent.push(response.frame().await);
        }
        assert_eq!(get().await.err(), Some(exhausted()));
        unsent.pop();
        assert!(get().await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn read_that_waits_for_memory_is_repeated_without_blocking() {
        let memory = MemoryBudget::new(16 << 20);
        let waits = parking_lot::Mutex::new(Vec::new());
        let serve = async |call: Arc<Call>| {
            waits.lock().push(call.wait()?.as_millis());
            Ok(Reply::text(StatusCode::OK, vec![0; 6 << 20]))
        };
        let call = Arc::new(Call::new(Method::GET, "/v1/kv/a", "index=1&wait=1s").expect("valid"));
        let unread = read(&memory, Arc::clone(&call), &serve).await;
        let (second, ()) = tokio::join!(biased; read(&memory, call, &serve), async { drop(unread) });
        assert!(second.is_ok());
        assert_eq!(*waits.lock(), [1000, 1000, 1]);
    }
}
