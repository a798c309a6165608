//! Asks one member for its report.

use std::collections::BTreeMap;

use autopilot::health::Enforcement;
use autopilot_operator::http::params::encode;
use axum::http::StatusCode;
use futures_util::future::join_all;
use raft::ServerId;

use super::report::{CANDIDATE, PATH, Report, TIMEOUT};
use crate::cluster::client::ClusterClient;
use crate::cluster::peer_client::cluster_of;
use crate::network::security::posture::Posture;

/// Returns `None` if the server does not respond with a report. It is asked whatever gossip says about its liveness.
pub(crate) async fn fetch(cluster: &ClusterClient, id: &ServerId) -> Option<Report> {
    fetch_naming(cluster, id, &[]).await
}

/// Like [`fetch`], and tells the member which servers may be promoted soon.
pub(super) async fn fetch_naming(
    cluster: &ClusterClient,
    id: &ServerId,
    candidates: &[ServerId],
) -> Option<Report> {
    let query: Vec<_> = candidates.iter().map(|id| format!("{CANDIDATE}={}", encode(id.as_str()))).collect();
    let path = if query.is_empty() { PATH.to_owned() } else { format!("{PATH}?{}", query.join("&")) };
    let body = cluster.peers.get_ok(cluster_of(&cluster.raft), &cluster.peer(id)?, &path, TIMEOUT).await?;
    let report: Report = serde_json::from_slice(&body).ok()?;
    (report.id == *id).then_some(report)
}

/// Asks all members, including this server.
pub(crate) async fn fetch_all(cluster: &ClusterClient) -> Vec<Option<Report>> {
    let configuration = cluster.raft.configuration().configuration;
    join_all(configuration.all_servers().map(|server| fetch(cluster, &server.id))).await
}

/// Returns what can be inferred about the security settings of a member that gives no report.
pub(super) async fn infer_security(cluster: &ClusterClient, id: &ServerId) -> BTreeMap<String, Enforcement> {
    let (Some(peer), peers) = (cluster.peer(id), &cluster.peers) else { return BTreeMap::new() };
    let mut inferred = Vec::new();
    let status = match peers.get(cluster_of(&cluster.raft), &peer, PATH, TIMEOUT / 4).await {
        None if peers.uses_tls() => {
            // A server that requires TLS responds with 400.
            let status =
                peers.get_without_tls(&peer, "/v1/agent/self", TIMEOUT / 4).await.map(|(status, _)| status);
            let is_served = matches!(status, Some(StatusCode::OK | StatusCode::FORBIDDEN));
            inferred.extend(is_served.then_some(("tls", Enforcement::Off)));
            status
        }
        response => response.map(|(status, _)| status),
    };
    inferred.extend((status == Some(StatusCode::FORBIDDEN)).then_some(("tokens", Enforcement::Required)));
    Posture::of(inferred).by_name()
}
