//! Another running server with the id of this one: a data directory that was copied along with its machine, or a `node_id` that was given
//! twice. The one that was there first goes on.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;

use super::Membership;
use crate::peer_client::{Peer, cluster_of};

/// How long the other one may take to answer, and the pause before it is asked again: after a move to another address, others
/// show for a while that this server still lives at the old one.
const ANSWER_WAIT: Duration = Duration::from_secs(1);

/// Resolves once there is one that was there first, with what to do about it. Cancel safe.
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
                "{} at {address} has the same id, {}, and was there first; if {} is a copy of its data directory, clear it and start this server again; if both were given that --node-id, choose another",
                twin.profile.name,
                membership.id,
                membership.config.data_dir.display()
            );
        }
        tokio::time::sleep(ANSWER_WAIT).await;
    }
}

/// Where the server whose HTTP is at an address says that its gossip is.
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
