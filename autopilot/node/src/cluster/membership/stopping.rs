//! Tells the leader that this server is stopping. It votes until its requests have finished, but the leader can no longer
//! collect its report, and would approve another stop meanwhile.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::params::encode;
use autopilot_operator::http::{ApiError, Call, Reply};
use axum::http::Method;

use super::Membership;
use crate::cluster::client::ClusterClient;
use crate::cluster::peer_client::cluster_of;

pub(super) const PATH: &str = "/v1/agent/stopping";
const TIMEOUT: Duration = Duration::from_secs(1);
const REPEAT_INTERVAL: Duration = Duration::from_millis(250);

/// Tries for a second.
pub(crate) async fn tell_leader(cluster @ ClusterClient { id, peers, raft, .. }: &ClusterClient) {
    let leader = raft.current_metrics().leader.clone().filter(|it| it.id != *id);
    let Some(leader) = leader.and_then(|it| cluster.peer(&it.id)) else { return };
    let path = format!("{PATH}?id={}", encode(id.as_str()));
    let _ =
        tokio::time::timeout(TIMEOUT, peers.call::<bool>(cluster_of(raft), &leader, Method::PUT, &path, &()))
            .await;
}

/// A new leader does not know it. Never resolves.
pub(crate) async fn keep_telling(cluster: &ClusterClient) {
    loop {
        tokio::time::sleep(REPEAT_INTERVAL).await;
        tell_leader(cluster).await;
    }
}

pub(super) async fn handle(membership: Arc<Membership>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let id = call.params.get("id").ok_or_else(|| ApiError::BadRequest("Missing id".to_owned()))?;
    let ClusterClient { members, reports, .. } = &*membership.cluster;
    if let Some(member) = members.member(id) {
        reports.record_stop(&id.into(), member.generation());
    }
    Ok(Reply::json(&call, &true))
}
