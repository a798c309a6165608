//! `/v1/agent/founding`: the internal RPC by which servers agree on a founder.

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
use super::founding::Question;
use crate::gossip::MemberView;
use crate::headers::OWN;
use crate::peer_client::{Peer, PeerClient};

const PATH: &str = "/v1/agent/founding";
/// The request timeout.
const WITHIN: Duration = Duration::from_secs(2);
/// The response size limit.
const ANSWER_BYTES_MAX: usize = 4096;

/// A server's response to a founder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Opinion {
    Agrees,
    /// The server objects for this reason.
    Objects(String),
    /// Its version lacks this endpoint.
    Unasked,
}

/// `PUT` asks whether the founder may write the first configuration; `DELETE` withdraws.
pub(super) async fn founding(membership: Arc<Membership>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let question: Question = serde_json::from_slice(&call.body)
        .map_err(|error| ApiError::BadRequest(format!("Failed to parse the bootstrap request: {error}")))?;
    if call.method == Method::DELETE {
        membership.found.promise.lock().release(&question.founder, question.life);
        return Ok(Reply::empty());
    }
    agree(&membership, &question).map_err(ApiError::Conflict)?;
    Ok(Reply::json(&call, &true))
}

/// Evaluates the request on this server.
pub(crate) fn agree(membership: &Membership, question: &Question) -> Result<(), String> {
    if membership.raft.has_state() {
        return Err("it is part of a cluster".to_owned());
    }
    membership.found.promise.lock().give(
        question,
        membership.config.bootstrap_expect,
        &membership.members.list(),
    )
}

/// Sends or withdraws the request. Returns the responses that arrived, by server id.
pub(crate) async fn ask_about_founding(
    peers: &PeerClient,
    method: Method,
    question: &Question,
    others: &[MemberView],
) -> BTreeMap<String, Opinion> {
    let body = Bytes::from(serde_json::to_vec(question).expect("serializable as JSON"));
    let mut answers = JoinSet::new();
    for other in others {
        let (peers, method, body) = (peers.clone(), method.clone(), body.clone());
        let (id, http) = (other.profile.id.clone(), other.profile.http);
        answers.spawn(async move {
            let to = Peer { id: Some(id.clone()), http: http? };
            let opinion = tokio::time::timeout(WITHIN, put(&peers, method, &to, body)).await.ok()??;
            Some((id, opinion))
        });
    }
    answers.join_all().await.into_iter().flatten().collect()
}

async fn put(peers: &PeerClient, method: Method, to: &Peer, body: Bytes) -> Option<Opinion> {
    let request = peers.request(method, to, PATH).header(OWN, 1).body(Body::from(body)).ok()?;
    let (parts, body) = peers.send(request).await.ok()?.into_parts();
    let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await.ok()?.to_bytes();
    Some(match parts.status {
        StatusCode::OK => Opinion::Agrees,
        StatusCode::NOT_FOUND => Opinion::Unasked,
        _ => Opinion::Objects(String::from_utf8_lossy(&body).into_owned()),
    })
}
