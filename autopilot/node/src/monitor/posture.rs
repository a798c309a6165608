//! Finds, on the leader, the servers with a weaker security posture than the others: those on which TLS, tokens or
//! gossip encryption is off or optional.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use raft::Role;
use serde_json::Value;
use tokio::task::JoinSet;

use super::SecurityMonitor;
use crate::peer_client::{Peer, cluster_of};
use crate::security::posture::{Level, Posture};

const INTERVAL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(3);
const PATH: &str = "/v1/agent/self";

/// Runs until the server stops.
pub(crate) async fn run(monitor: Arc<SecurityMonitor>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let is_leader = monitor.raft.current_metrics().role == Role::Leader;
        let warnings = if is_leader { warnings(&monitor).await } else { Vec::new() };
        *monitor.weak_security_warnings.lock() = warnings;
    }
}

async fn warnings(monitor: &Arc<SecurityMonitor>) -> Vec<String> {
    let mut requests = JoinSet::new();
    for server in monitor
        .raft
        .configuration()
        .configuration
        .servers()
        .iter()
        .filter(|server| server.id != *monitor.raft.id())
    {
        let Some(member) = monitor.members.member(server.id.as_str()) else { continue };
        let Some(http) = member.profile.http else { continue };
        let (monitor, peer) = (Arc::clone(monitor), Peer { id: Some(member.profile.id), http });
        requests.spawn(async move { Some((member.profile.name, posture_of(&monitor, &peer).await?)) });
    }
    let mut servers: Vec<_> = requests.join_all().await.into_iter().flatten().collect();
    servers.push((monitor.node_name.clone(), monitor.posture()));
    servers.sort_by(|one, other| one.0.cmp(&other.0));
    let mut strongest = Posture::default();
    servers.iter().for_each(|(_, posture)| strongest.raise_to(posture));
    let warning = |(name, posture): &(String, Posture)| {
        let weaker = posture.weaker_than(&strongest)?;
        Some(format!(
            "{name} is less secured than other servers: {weaker}; give it the same security settings"
        ))
    };
    servers.iter().filter_map(warning).collect()
}

/// Fetches a server's security settings. A 403 implies that it requires tokens.
async fn posture_of(monitor: &SecurityMonitor, peer: &Peer) -> Option<Posture> {
    let mut inferred = Vec::new();
    let mut response = monitor.peers.get(cluster_of(&monitor.raft), peer, PATH, TIMEOUT).await;
    if response.is_none() && monitor.security.certificates.is_some() {
        // The server may have TLS off, so retry without it. One that does require TLS responds with 400.
        response = monitor.peers.get_without_tls(peer, PATH, TIMEOUT).await;
        inferred.push(("tls", Level::Off));
    }
    match response? {
        (StatusCode::OK, body) => {
            let body: Value = serde_json::from_slice(&body).ok()?;
            let is_peer = body["Config"]["NodeID"].as_str() == peer.id.as_deref();
            // An earlier release does not report its posture.
            let reported = serde_json::from_value(body["Stats"]["security"].clone()).ok();
            is_peer.then(|| reported.unwrap_or_else(|| Posture::of(inferred)))
        }
        (StatusCode::FORBIDDEN, _) => {
            Some(Posture::of(inferred.into_iter().chain([("tokens", Level::Required)])))
        }
        _ => None,
    }
}
