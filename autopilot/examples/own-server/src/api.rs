//! The service's own routes.

use std::time::Duration;

use autopilot::ManagedRaft;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header::AUTHORIZATION};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use metrics_exporter_prometheus::PrometheusHandle;
use raft::sessions::{Session, SessionError};
use subtle::ConstantTimeEq;
use tokio::time::timeout;

use crate::store::Store;

type App = State<(ManagedRaft, Store)>;
type Result<T> = std::result::Result<T, (StatusCode, String)>;

pub(crate) fn routes(server: ManagedRaft, store: Store, metrics: PrometheusHandle) -> Router {
    Router::new()
        .route("/session", post(open).delete(close))
        .route("/values/{key}", get(read).put(write))
        .route("/health", get(health))
        .route("/ready", get(ready))
        .route("/metrics", get(async move || metrics.render()))
        .with_state((server, store))
}

pub(crate) async fn authenticate(expected: State<HeaderValue>, request: Request, next: Next) -> Response {
    match request.headers().get(AUTHORIZATION) {
        Some(given) if given.as_bytes().ct_eq(expected.as_bytes()).into() => next.run(request).await,
        _ => StatusCode::UNAUTHORIZED.into_response(),
    }
}

async fn open(State((server, _)): App) -> Result<String> {
    Ok(Session::open_on_leader(server.raft()).await.map_err(unavailable)?.to_string())
}

async fn close(State((server, _)): App, map: HeaderMap) -> Result<()> {
    resume(&map)?.close(server.raft()).await.map_err(unavailable)
}

/// Responds with the value's version, and with the token for the next write.
async fn write(State((server, _)): App, key: Path<String>, map: HeaderMap, body: String) -> Result<Response> {
    let mut session = resume(&map)?;
    let command = serde_json::json!([*key, body]).to_string();
    match session.request(command).send_to_leader(server.raft()).await {
        Ok(applied) => Ok(([("session", session.to_string())], applied.response).into_response()),
        // An earlier write with this token was applied. The client sends this one again with the next token.
        Err(error @ SessionError::NumberUsed { .. }) => {
            Ok((StatusCode::CONFLICT, [("session", session.to_string())], error.to_string()).into_response())
        }
        Err(SessionError::Propose(error)) => Err(unavailable(error)),
        Err(error) => Err((StatusCode::GONE, error.to_string())),
    }
}

async fn read(State((server, store)): App, Path(key): Path<String>) -> Result<Json<(u64, String)>> {
    server.linearizable_read().await.map_err(unavailable)?;
    store.get(&key).map(Json).ok_or((StatusCode::NOT_FOUND, String::new()))
}

async fn health(State((server, _)): App) -> Result<Response> {
    Ok(Json(server.health().await.map_err(unavailable)?).into_response())
}

async fn ready(State((server, _)): App) -> Result<()> {
    timeout(Duration::from_secs(1), server.ready()).await.map_err(unavailable)?.map_err(unavailable)
}

fn resume(headers: &HeaderMap) -> Result<Session> {
    let token = headers.get("session").and_then(|it| it.to_str().ok()).unwrap_or_default();
    token.parse().map_err(|error| (StatusCode::BAD_REQUEST, format!("the header `session` is {error}")))
}

/// The client repeats the same request, on any server.
fn unavailable(error: impl ToString) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}
