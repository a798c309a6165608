//! A server stops at a command that it cannot decode. So an application uses a new format only once every member
//! supports it, and from then on no server without that support can join.

use std::time::Duration;

use futures_util::future::join_all;
use raft::ServerId;
use serde_json::Value;

use super::Membership;
use crate::peer_client::cluster_of;

const TIMEOUT: Duration = Duration::from_secs(1);

/// Asks a server for the highest format that it supports; `None` if it does not respond.
async fn supported_by(membership: &Membership, id: &ServerId) -> Option<u32> {
    let peer = membership.leader.http_of(&membership.members.member(id.as_str())?)?;
    let body = membership.peers.ask(cluster_of(&membership.raft), &peer, "/v1/agent/self", TIMEOUT).await?;
    let description: Value = serde_json::from_slice(&body).ok()?;
    let format = description["DebugConfig"]["Format"].as_str().and_then(|format| format.parse().ok());
    (description["Config"]["NodeID"] == id.as_str()).then_some(format.unwrap_or(0))
}

/// Returns what to do before this format can be used; `None` if every other member supports it.
pub(crate) async fn obstacle(membership: &Membership, format: u32) -> Option<String> {
    let configuration = membership.raft.configuration().configuration;
    let others = configuration.servers().iter().filter(|server| format > 0 && server.id != membership.id);
    let checks = others.map(async |server| {
        let name = membership.members.name(server.id.as_str()).unwrap_or_else(|| server.id.to_string());
        match supported_by(membership, &server.id).await {
            Some(supported) if supported >= format => None,
            Some(_) => Some(format!("upgrade {name}")),
            None => Some(format!("start or remove {name}, whose version is unknown")),
        }
    });
    let remedies: Vec<String> = join_all(checks).await.into_iter().flatten().collect();
    (!remedies.is_empty()).then(|| remedies.join("; "))
}

/// Returns why a server cannot join, if it is not known to read this cluster's data.
pub(crate) async fn refusal(membership: &Membership, id: &ServerId) -> Option<&'static str> {
    let format = Some(membership.control.store.format_in_use()).filter(|format| *format > 0)?;
    match supported_by(membership, id).await {
        Some(supported) if supported >= format => None,
        Some(_) => Some("its version cannot read this cluster's data; upgrade it"),
        None => Some("its version is unknown, because its HTTP port does not respond"),
    }
}
