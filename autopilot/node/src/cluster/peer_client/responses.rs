//! Recognizes the errors that a leader tells apart only by their text.

use std::net::SocketAddr;

use axum::http::StatusCode;
use bytes::Bytes;

/// The text is Consul's, and all releases send it.
pub(super) fn is_no_leader(status: StatusCode, text: &str) -> bool {
    status == StatusCode::INTERNAL_SERVER_ERROR && text == "No cluster leader"
}

/// Explains the response of a leader that lacks a route which this server has. All releases word it alike.
pub(super) fn missing_route(
    status: StatusCode,
    body: &[u8],
    path: &str,
    leader: SocketAddr,
) -> Option<Bytes> {
    (status == StatusCode::NOT_FOUND && body.starts_with(b"there is no endpoint ")).then(|| {
        Bytes::from(format!(
            "there is no endpoint {path} on the leader at {leader}, which runs another release; nothing was changed: retry once \
             the leader is upgraded"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn missing_route_is_told_apart_from_missing_key() {
        let leader = ([127, 0, 0, 1], 8500).into();
        let response = autopilot_operator::internals::not_found(axum::extract::Request::default()).await;
        let status = response.status();
        let body = axum::body::to_bytes(response.into_body(), 1024).await.unwrap();
        let text = missing_route(status, &body, "/new", leader).unwrap();
        assert!(text.starts_with(b"there is no endpoint /new on the leader"), "{text:?}");
        assert_eq!(missing_route(status, b"", "/new", leader), None);
    }
}
