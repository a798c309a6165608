//! The membership requests that a server sends to the leader on its own behalf.

use std::time::Duration;

use autopilot_operator::api::autopilot::{Removed, Stop};
use autopilot_operator::http::ApiError;
use autopilot_operator::http::params::encode;
use axum::http::{Method, StatusCode};

use super::departure::LeaveError;
use super::{Membership, no_leader};

const PEER: &str = "/v1/operator/raft/peer";

/// The query that names this server as both target and actor.
fn self_query(membership: &Membership) -> String {
    format!(
        "id={}&by={}",
        encode(membership.cluster.id.as_str()),
        encode(&membership.replica.config.node_name)
    )
}

/// Asks for this server's removal, even if the quorum needs it.
pub(super) async fn force_remove(membership: &Membership) -> Result<(), ApiError> {
    membership
        .cluster
        .leader
        .call_ok(Method::DELETE, PEER, &format!("{}&force", self_query(membership)))
        .await
        .map(drop)
}

/// Asks for this server's removal as soon as that is safe, within `wait`.
pub(super) async fn leave(membership: &Membership, wait: Duration) -> Result<(), LeaveError> {
    request_leave(membership, &format!("wait={}ms", wait.as_millis())).await
}

/// Asks the leader to make room for this server's stop, and to approve it.
pub(super) async fn prepare_stop(membership: &Membership) -> Result<(), LeaveError> {
    request_leave(membership, "urgent=true").await
}

async fn request_leave(membership: &Membership, options: &str) -> Result<(), LeaveError> {
    let query = format!("{}&leave&{options}", self_query(membership));
    let reply =
        membership.cluster.leader.call(Method::DELETE, PEER, &query).await.map_err(|error| match error {
            ApiError::NoLeader => LeaveError::NoLeader {
                why: no_leader::cause(membership).map_or_else(String::new, |cause| format!(": {cause}")),
            },
            error => LeaveError::Unknown { why: error.to_string() },
        })?;
    let text = String::from_utf8_lossy(&reply.body).into_owned();
    match reply.status {
        StatusCode::OK => Ok(()),
        StatusCode::CONFLICT => Err(LeaveError::Needed { reasons: reasons(&text), response: text }),
        _ => Err(LeaveError::Unknown { why: text }),
    }
}

pub(super) async fn approve_stop(membership: &Membership) -> Result<Stop, ApiError> {
    let query = format!(
        "server={}&by={}",
        encode(membership.cluster.id.as_str()),
        encode(&membership.replica.config.node_name)
    );
    let reply =
        membership.cluster.leader.call(Method::PUT, "/v1/operator/autopilot/safe-to-stop", &query).await?;
    serde_json::from_slice(&reply.body)
        .map_err(|_| ApiError::Failed(String::from_utf8_lossy(&reply.body).into_owned()))
}

/// Joins the reasons in the leader's refusal.
fn reasons(response: &str) -> String {
    serde_json::from_str::<Stop>(response).map_or_else(
        |_| response.to_owned(),
        |stop| stop.reasons.into_iter().map(|reason| reason.text).collect::<Vec<_>>().join("; "),
    )
}

/// Returns `None` if this server was not removed.
pub(super) async fn tombstone(membership: &Membership) -> Result<Option<Removed>, ApiError> {
    let query = format!("server={}", encode(membership.cluster.id.as_str()));
    let body =
        membership.cluster.leader.call_ok(Method::GET, "/v1/operator/autopilot/tombstones", &query).await?;
    let removals: Vec<Removed> =
        serde_json::from_slice(&body).map_err(|error| ApiError::Failed(error.to_string()))?;
    Ok(removals.into_iter().next())
}
