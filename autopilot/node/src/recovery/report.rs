//! Asks the servers that survived a quorum loss for their last log entry and configuration.
//!
//! `Membership` holds this server's parts, such as Raft, the gossip member list (`members`) and an HTTP client for
//! other servers (`peers`).

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::StatusCode;
use futures_util::future::join_all;
use raft::{Configuration, EntryId, Incarnation, ServerAddress, ServerId};
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;

use crate::gossip::Liveness;
use crate::membership::Membership;
use crate::peer_client::Peer;

pub(super) const PATH: &str = "/v1/agent/recovery";
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Report {
    pub(super) id: ServerId,
    pub(super) address: ServerAddress,
    pub(super) last: EntryId,
    pub(super) configuration: Configuration,
    /// A random number that identifies the server's disk.
    pub(super) incarnation: Incarnation,
    pub(super) leader: Option<ServerId>,
    /// Whether its state has diverged from the majority's, so that it serves no requests.
    pub(super) is_quarantined: bool,
    /// The names of this server and of its configuration's members.
    pub(super) names: BTreeMap<ServerId, String>,
}

/// A server's response to the request for its report.
#[derive(Clone, Debug)]
pub(super) enum Response {
    Report(Box<Report>),
    /// It runs but sent no report, for this reason.
    Running(&'static str),
    Unreachable,
}

impl Response {
    pub(super) fn report(&self) -> Option<&Report> {
        match self {
            Self::Report(report) => Some(report),
            Self::Running(_) | Self::Unreachable => None,
        }
    }
}

pub(super) fn own(membership: &Membership) -> Report {
    let metrics = membership.raft.current_metrics();
    let ids = metrics.configuration.all_servers().map(|server| &server.id).chain([&membership.id]);
    Report {
        id: membership.id.clone(),
        address: membership.raft.address().clone(),
        last: metrics.last,
        configuration: metrics.configuration.clone(),
        incarnation: metrics.incarnation,
        leader: metrics.leader.as_ref().map(|leader| leader.id.clone()),
        is_quarantined: metrics.quarantined,
        names: ids.map(|id| (id.clone(), membership.name(id))).collect(),
    }
}

/// Returns a server's last known HTTP endpoint, or else assumes this server's port on its Raft host.
pub(super) fn peer(membership: &Membership, id: &ServerId, raft: Option<&ServerAddress>) -> Option<Peer> {
    let Membership { members, addresses, .. } = membership;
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
pub(super) async fn fetch(membership: &Membership, id: &ServerId, raft: Option<&ServerAddress>) -> Response {
    if *id == membership.id {
        return Response::Report(own(membership).into());
    }
    let response = match peer(membership, id, raft) {
        Some(peer) => membership.peers.get(None, &peer, PATH, TIMEOUT).await,
        None => None,
    };
    let other = match response {
        Some((StatusCode::OK, body)) => match serde_json::from_slice::<Report>(&body) {
            Ok(report) if report.id == *id => return Response::Report(report.into()),
            report => report.ok(),
        },
        Some((StatusCode::NOT_FOUND, _)) => {
            return Response::Running("it runs an earlier version; upgrade it, or use peers.json");
        }
        Some(_) => {
            return Response::Running("it refuses the request; compare the servers' tokens and certificates");
        }
        None => None,
    };
    // If another server responded and uses this Raft address, it has replaced the one that was asked.
    let Some(raft) = raft.filter(|raft| other.is_none_or(|other| other.address != **raft)) else {
        return Response::Unreachable;
    };
    match tokio::time::timeout(TIMEOUT, TcpStream::connect(raft.as_str())).await {
        Ok(Ok(_)) => Response::Running(
            "its Raft port accepts connections, but its HTTP port does not respond; stop or restart it",
        ),
        _ => Response::Unreachable,
    }
}

/// Asks every server that gossip or the configuration of a survivor lists.
pub(super) async fn collect(membership: &Membership) -> BTreeMap<ServerId, Response> {
    let mut responses = BTreeMap::from([(membership.id.clone(), Response::Report(own(membership).into()))]);
    let members = membership.members.list();
    let alive = members.iter().filter(|member| member.liveness == Liveness::Alive);
    let mut next: BTreeMap<ServerId, Option<ServerAddress>> =
        alive.map(|member| (member.profile.id.as_str().into(), None)).collect();
    loop {
        let listed = responses
            .values()
            .filter_map(Response::report)
            .flat_map(|report| report.configuration.all_servers());
        next.extend(listed.map(|server| (server.id.clone(), Some(server.address.clone()))));
        next.retain(|id, _| !responses.contains_key(id));
        if next.is_empty() {
            return responses;
        }
        let requests =
            next.iter().map(async |(id, raft)| (id.clone(), fetch(membership, id, raft.as_ref()).await));
        responses.extend(join_all(requests).await);
    }
}
