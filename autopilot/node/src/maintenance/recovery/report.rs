//! Asks a server for its last log entry and configuration.

use std::time::Duration;

use axum::http::StatusCode;
use raft::internals::repair::plan::{Report, Response};
use raft::{ServerAddress, ServerId};
use serde_json::Value;
use tokio::net::TcpStream;

use crate::cluster::peer_client::{Peer, PeerClient};
use crate::cluster::replica::Replica;

pub(super) const PATH: &str = "/v1/agent/recovery";
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn own(replica: &Replica) -> Report {
    let metrics = replica.raft.current_metrics();
    let ids = metrics.configuration.all_servers().map(|server| &server.id).chain([&replica.cluster.id]);
    Report {
        id: replica.cluster.id.clone(),
        address: replica.raft.address().clone(),
        last: metrics.last,
        configuration: metrics.configuration.clone(),
        incarnation: metrics.incarnation,
        leader: metrics.leader.as_ref().map(|leader| leader.id.clone()),
        is_quarantined: metrics.quarantined,
        is_superseded: metrics.superseded_by.is_some(),
        has_conflict: metrics.conflict.is_some(),
        records_ancestor: true,
        names: ids.map(|id| (id.clone(), replica.cluster.name(id))).collect(),
        side: None,
    }
}

/// Returns a server's last known HTTP endpoint, or else assumes this server's port on its Raft host.
pub(super) fn peer(replica: &Replica, id: &ServerId, raft: Option<&ServerAddress>) -> Option<Peer> {
    let members = &replica.cluster.members;
    let addresses = &replica.addresses;
    let guess = || {
        Some(std::net::SocketAddr::new(
            raft?.as_str().parse::<std::net::SocketAddr>().ok()?.ip(),
            addresses.http.port(),
        ))
    };
    let known = members
        .member(id.as_str())
        .and_then(|member| member.profile.http)
        .or_else(|| members.known_peer(id.as_str())?.http);
    Some(Peer { id: Some(id.to_string()), http: known.or_else(guess)? })
}

/// Asks one server for its report. The request carries no cluster id, because the server may already belong to the
/// recovered cluster. `raft` is its Raft address, if known.
pub(super) async fn fetch(replica: &Replica, id: &ServerId, raft: Option<&ServerAddress>) -> Response {
    if *id == replica.cluster.id {
        return Response::Report(own(replica).into());
    }
    let response = match peer(replica, id, raft) {
        Some(peer) => fetch_from(&replica.cluster.peers, &peer).await,
        None => Response::Unreachable,
    };
    let (Response::Unreachable, Some(raft)) = (&response, raft) else { return response };
    let connected = tokio::time::timeout(TIMEOUT, TcpStream::connect(raft.as_str())).await;
    if matches!(connected, Ok(Ok(_))) { Response::Unidentified } else { response }
}

/// Only a response that shows the peer's id counts, because another server may have taken its address.
pub(crate) async fn fetch_from(peers: &PeerClient, peer: &Peer) -> Response {
    let Some((status, body)) = peers.get(None, peer, PATH, TIMEOUT).await else {
        return Response::Unreachable;
    };
    if status == StatusCode::OK {
        let report = serde_json::from_slice::<Box<Report>>(&body).ok();
        return report
            .filter(|it| Some(it.id.as_str()) == peer.id.as_deref())
            .map_or(Response::Unreachable, Response::Report);
    }
    let description = peers.get_ok(None, peer, "/v1/agent/self", TIMEOUT).await;
    let description = description.and_then(|body| serde_json::from_slice::<Value>(&body).ok());
    let is_identified = peers.verifies_ids()
        || description.is_some_and(|it| it["Config"]["NodeID"].as_str() == peer.id.as_deref());
    match status {
        _ if !is_identified => Response::Unidentified,
        StatusCode::NOT_FOUND => {
            Response::Running("it runs an earlier version; upgrade it, or use peers.json")
        }
        _ => Response::Running("it refuses the request; compare the servers' tokens and certificates"),
    }
}

/// Returns the report of whichever server has this address.
pub(crate) async fn fetch_any(peers: &PeerClient, peer: &Peer) -> Option<Report> {
    serde_json::from_slice(&peers.get_ok(None, peer, PATH, TIMEOUT).await?).ok()
}
