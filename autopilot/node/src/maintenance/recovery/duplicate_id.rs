//! Detects another running server with this server's id, caused by a cloned data directory or a reused `node_id`. The
//! one that the configuration lists keeps running.
//!
//! The later of the two processes' configurations decides, first by a voter's incarnation and then by address. If it lists
//! neither, a process with data stays, or else the older one. The other exits and keeps its data. Processes on different
//! sides both stay.

use std::cmp::Ordering;
use std::net::SocketAddr;
use std::time::Duration;

use raft::internals::repair::plan::Response;
use serde_json::Value;

use super::{meeting, report};
use crate::cluster::peer_client::{Peer, cluster_of};
use crate::cluster::replica::Replica;

/// The timeout and retry interval for probing the other server. After an address change, peers briefly still list this
/// server at the old address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Resolves with advice for the operator once this server has to give way. Cancel safe.
pub(crate) async fn detect(replica: &Replica) -> String {
    let mut duplicates = replica.cluster.members.duplicate();
    loop {
        let Ok(duplicate) = duplicates.wait_for(Option::is_some).await.map(|duplicate| duplicate.clone())
        else {
            // Gossip has ended.
            return std::future::pending().await;
        };
        if let Some(duplicate) = duplicate
            && let Some(address) = duplicate.profile.http
            && describe(replica, address)
                .await
                .is_some_and(|it| is_process(&it, duplicate.gossip, duplicate.generation()))
            && let Some(reason) = reason_to_yield(replica, address, duplicate.generation()).await
        {
            return format!(
                "{} at {address} has the same id, {}, and {reason}; if {} is a copy of its data directory, move \
                 it aside to join as a new server, or make it a separate cluster with `autopilot operator raft detach`; \
                 if both have the same --node-id, choose another",
                duplicate.profile.name,
                replica.cluster.id,
                replica.config.data_dir.display()
            );
        }
        tokio::time::sleep(PROBE_TIMEOUT).await;
    }
}

async fn reason_to_yield(replica: &Replica, http: SocketAddr, generation: u64) -> Option<&'static str> {
    let cluster = &replica.cluster;
    let peer = Peer { id: Some(cluster.id.to_string()), http };
    let claims = match report::fetch_from(&cluster.peers, &peer).await {
        Response::Report(other) => {
            // Each side has its own configuration, and only an operator chooses between them.
            if replica.raft.side().await.ok()?.is_relative(&meeting::ask(replica, &peer).await?.side) {
                return None;
            }
            report::own(replica).compare_claims(&other)
        }
        // It has other tokens.
        Response::Running(_) => Ordering::Equal,
        Response::Unidentified | Response::Unreachable => return None,
    };
    match claims {
        Ordering::Less => Some("the member's address or data"),
        // Neither is listed, and only one may vote. A generation is derived from the start time of its process.
        Ordering::Equal => (generation < cluster.members.member(cluster.id.as_str())?.generation())
            .then_some("started first"),
        Ordering::Greater => None,
    }
}

/// Asks the server at an HTTP address to describe itself.
async fn describe(replica: &Replica, http: SocketAddr) -> Option<Value> {
    let peer = Peer { id: None, http };
    let response = replica
        .cluster
        .peers
        .get_ok(cluster_of(&replica.raft), &peer, "/v1/agent/self", PROBE_TIMEOUT)
        .await?;
    serde_json::from_slice(&response).ok()
}

/// The address alone proves nothing: it may be this server's previous one, which another has been given since.
fn is_process(description: &Value, gossip: SocketAddr, generation: u64) -> bool {
    let field = |name: &str| description["DebugConfig"][name].as_str();
    field("GossipAddr").is_some_and(|it| it.parse() == Ok(gossip))
        && field("Generation").is_none_or(|it| it.parse() == Ok(generation))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn other_process_at_the_same_address_is_no_duplicate() {
        let address = "10.0.0.1:8301";
        for (generation, expected) in [(Some("7"), true), (Some("8"), false), (None, true)] {
            let description = json!({"DebugConfig": {"GossipAddr": address, "Generation": generation}});
            assert_eq!(is_process(&description, address.parse().unwrap(), 7), expected);
        }
    }
}
