//! Charges large requests and responses to the memory budget. Small ones, such as session renewals, never wait.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Reply, SMALL_BYTES};
use axum::body::HttpBody as _;
use axum::extract::Request;
use futures_util::FutureExt as _;

use super::connection_limit::is_for_operators;
use crate::memory::{Account, MemoryBudget, Use};
use crate::security::caller::Remote;

/// What axum's extractors accept by default. A route that takes more may stream it.
const ROUTE_BODY_BYTES_MAX: usize = 2 << 20;
const EXHAUSTED: &str = "too many large requests and responses are in progress; retry later, use another server, or raise memory_budget_mib";

fn account_of(call: &Call) -> Account {
    // Forwarded commands are those of clients.
    if is_for_operators(&call.path) && call.path != "/v1/agent/propose" {
        return Account::Operator;
    }
    Account::Client(
        call.extensions.get::<Remote>().map_or(Ipv4Addr::UNSPECIFIED.into(), |remote| remote.from),
    )
}

/// Reserves the memory for a body, until the call is dropped.
pub(super) async fn reserve(memory: &MemoryBudget, mut call: Call, bytes: usize) -> Result<Call, ApiError> {
    let reservation = memory.reserve(account_of(&call), Use::Request(bytes)).await;
    call.extensions.insert(Arc::new(reservation.ok_or_else(|| ApiError::Unavailable(EXHAUSTED.to_owned()))?));
    Ok(call)
}

/// Reads a large body for one of the application's own routes, unless it may be a stream. The call holds its reservation.
pub(super) async fn read_for_route(
    memory: &MemoryBudget,
    call: Call,
    request: &mut Request,
) -> Result<Call, ApiError> {
    let length = request.body().size_hint().exact().and_then(|length| usize::try_from(length).ok());
    let Some(length) = length.filter(|length| (SMALL_BYTES + 1..=ROUTE_BODY_BYTES_MAX).contains(length))
    else {
        return Ok(call);
    };
    let body = std::mem::take(request.body_mut());
    let mut call = call.read_body(body, length, |call, bytes| reserve(memory, call, bytes)).await?;
    *request.body_mut() = std::mem::take(&mut call.body).into();
    Ok(call)
}

/// Serves a read, and reserves the memory of its response until the client has read it.
pub(super) async fn read<F: Future<Output = Result<Reply, ApiError>>>(
    memory: &MemoryBudget,
    call: Arc<Call>,
    serve: impl Fn(Arc<Call>) -> F,
) -> Result<Reply, ApiError> {
    let reply = serve(Arc::clone(&call)).await?;
    let (account, bytes) = (account_of(&call), reply.memory_bytes());
    // A stream of events or a backup may last for hours.
    if bytes <= SMALL_BYTES || (reply.is_streamed() && matches!(account, Account::Operator)) {
        return Ok(reply);
    }
    let mut reserve = Box::pin(tokio::task::unconstrained(memory.reserve(account, Use::Response(bytes))));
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

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn read_that_waits_for_memory_is_repeated_without_blocking() {
        let memory = MemoryBudget::new(16 << 20);
        let waits = parking_lot::Mutex::new(Vec::new());
        let serve = async |call: Arc<Call>| {
            waits.lock().push(call.wait()?.as_millis());
            Ok(Reply::text(StatusCode::OK, vec![0; 3 << 20]))
        };
        let call = Arc::new(Call::new(Method::GET, "/v1/kv/a", "index=1&wait=1s").expect("valid"));
        let unread = read(&memory, Arc::clone(&call), &serve).await;
        let (second, ()) = tokio::join!(biased; read(&memory, call, &serve), async { drop(unread) });
        assert!(second.is_ok());
        assert_eq!(*waits.lock(), [1000, 1000, 1]);
    }
}
