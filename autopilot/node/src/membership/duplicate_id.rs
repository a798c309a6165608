//! Detects another running server with this server's id, caused by a cloned data directory or a reused `node_id`. The
//! older server keeps running.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;

use super::Membership;
use crate::peer_client::{Peer, cluster_of};

/// The timeout and retry interval for probing the other server. After an address change, peers briefly still list this
/// server at the old address.
const ANSWER_WAIT: Duration = Duration::from_secs(1);

/// Resolves with advice for the operator once an older duplicate is found. Cancel safe.
pub(crate) async fn found(membership: &Membership) -> String {
    let mut twins = membership.members.twin();
    loop {
        let Ok(twin) = twins.wait_for(Option::is_some).await.map(|twin| twin.clone()) else {
            // Gossip has ended.
            return std::future::pending().await;
        };
        let own = membership.members.member(membership.id.as_str()).map_or(0, |own| own.life);
        let first = twin.filter(|twin| twin.life < own);
        if let Some((twin, address)) = first.and_then(|twin| twin.profile.http.map(|http| (twin, http)))
            && gossip_address_of(membership, address, ANSWER_WAIT).await == Some(twin.gossip)
        {
            return format!(
                "{} at {address} has the same id, {}, and started first; if {} is a copy of its data directory, clear \
                 it and restart this server; if both have the same --node-id, choose another",
                twin.profile.name,
                membership.id,
                membership.config.data_dir.display()
            );
        }
        tokio::time::sleep(ANSWER_WAIT).await;
    }
}

/// Asks the server at an HTTP address for its gossip address.
async fn gossip_address_of(
    membership: &Membership,
    http: SocketAddr,
    within: Duration,
) -> Option<SocketAddr> {
    let peer = Peer { id: None, http };
    let answer = membership.peers.ask(cluster_of(&membership.raft), &peer, "/v1/agent/self", within).await?;
    let answer: Value = serde_json::from_slice(&answer).ok()?;
    answer["DebugConfig"]["GossipAddr"].as_str()?.parse().ok()
}
