//! The internal RPC by which servers agree on which of them bootstraps ("founds") the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Reply};
use axum::body::Body;
use axum::http::{Method, StatusCode};
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use tokio::task::JoinSet;

use super::Membership;
use super::bootstrap_agreement::BootstrapRequest;
use crate::cluster::peer_client::{Peer, PeerClient};
use crate::cluster::reports::outdated::OUTDATED;
use crate::network::gossip::MemberView;
use crate::network::headers::INTERNAL;

const PATH: &str = "/v1/agent/founding";
const TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: usize = 4096;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BootstrapResponse {
    Agrees,
    Objects(String),
}

/// `PUT` asks whether the initiator may write the first configuration; `DELETE` withdraws the request.
pub(super) async fn handle(membership: Arc<Membership>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let request: BootstrapRequest = serde_json::from_slice(&call.body)
        .map_err(|error| ApiError::BadRequest(format!("Failed to parse the bootstrap request: {error}")))?;
    if call.method == Method::DELETE {
        membership.bootstrap_promise.lock().release(&request.initiator, request.generation);
        return Ok(Reply::empty());
    }
    agree(&membership, &request).map_err(ApiError::Conflict)?;
    Ok(Reply::json(&call, &true))
}

/// Evaluates the request on this server.
pub(crate) fn agree(membership: &Membership, request: &BootstrapRequest) -> Result<(), String> {
    if membership.cluster.raft.has_state() {
        return Err("it is part of a cluster".to_owned());
    }
    if let Some(name) = &*membership.diagnostics.seen_in_cluster.lock() {
        return Err(format!("it has seen {name} in an existing cluster; its log says what to do"));
    }
    membership.check_join_addresses()?;
    membership.bootstrap_promise.lock().grant(
        request,
        membership.replica.config.bootstrap_expect,
        &membership.cluster.members.list(),
    )
}

/// Sends or withdraws the request. Returns the responses that arrived, by server id.
pub(crate) async fn send_to_candidates(
    peers: &PeerClient,
    method: Method,
    request: &BootstrapRequest,
    others: &[MemberView],
) -> BTreeMap<String, BootstrapResponse> {
    let body = Bytes::from(serde_json::to_vec(request).expect("serializable as JSON"));
    let mut responses = JoinSet::new();
    for other in others {
        let (peers, method, body) = (peers.clone(), method.clone(), body.clone());
        let id = other.profile.id.clone();
        let http = other.profile.http;
        responses.spawn(async move {
            let to = Peer { id: Some(id.clone()), http: http? };
            let response = tokio::time::timeout(TIMEOUT, send(&peers, method, &to, body)).await.ok()??;
            Some((id, response))
        });
    }
    responses.join_all().await.into_iter().flatten().collect()
}

async fn send(peers: &PeerClient, method: Method, to: &Peer, body: Bytes) -> Option<BootstrapResponse> {
    let request = peers.request(method, to, PATH).header(INTERNAL, 1).body(Body::from(body)).ok()?;
    let (parts, body) = peers.send(request).await.ok()?.into_parts();
    let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.ok()?.to_bytes();
    Some(match parts.status {
        StatusCode::OK => BootstrapResponse::Agrees,
        StatusCode::NOT_FOUND => BootstrapResponse::Objects(format!("it {OUTDATED}")),
        _ => BootstrapResponse::Objects(String::from_utf8_lossy(&body).into_owned()),
    })
}
