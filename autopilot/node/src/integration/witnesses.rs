//! Asks other servers, the witnesses, whether they can connect to a server. They confirm or refute a failure that the
//! leader observed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use autopilot::ServerId;
use autopilot::health::Witnesses;
use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes, params};
use axum::http::Method;
use tokio::task::JoinSet;

use crate::gossip::{Liveness, MemberView, Members};
use crate::membership::Membership;
use crate::peer_client::{Peer, PeerClient, cluster_of};

/// Followed by a server id. The response says whether the witness can reach ("hears") that server.
const PATH: &str = "/v1/agent/autopilot/hears/";
/// How long a witness waits for the unresponsive server: the default, and the most that a request may ask for.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// Asks all live members about each of these servers. Late responses are ignored.
pub(crate) async fn witnesses(
    peers: &PeerClient,
    members: &Members,
    unresponsive: &[ServerId],
    timeout: Duration,
) -> BTreeMap<ServerId, Witnesses> {
    poll(peers, members, |member| member.liveness == Liveness::Alive, unresponsive, timeout).await
}

/// Asks the selected members whether they can connect to each of these servers.
pub(crate) async fn poll(
    peers: &PeerClient,
    members: &Members,
    selected: impl Fn(&MemberView) -> bool,
    unresponsive: &[ServerId],
    timeout: Duration,
) -> BTreeMap<ServerId, Witnesses> {
    let list = members.list();
    let others = list.iter().filter(|member| {
        let id = &member.profile.id;
        selected(member) && id != members.own_id() && unresponsive.iter().all(|s| s.as_str() != id)
    });
    let peer =
        |member: &MemberView| Some(Peer { id: Some(member.profile.id.clone()), http: member.profile.http? });
    let targets: Vec<Peer> = others.filter_map(peer).collect();
    let cluster = members.cluster_of(members.own_id());
    let mut responses = JoinSet::new();
    for id in unresponsive {
        // The probe gets half of the time, leaving the rest for the response.
        let path =
            format!("{PATH}{}?within={}ms", params::encode(id.as_str(), ""), (timeout / 2).as_millis());
        for peer in &targets {
            let (peers, peer, id, path) = (peers.clone(), peer.clone(), id.clone(), path.clone());
            responses.spawn(async move { (id, peers.get_ok(cluster, &peer, &path, timeout).await) });
        }
    }
    let mut reports: BTreeMap<ServerId, Witnesses> = BTreeMap::new();
    while let Some(response) = responses.join_next().await {
        let Ok((id, Some(body))) = response else { continue };
        let witnesses = reports.entry(id).or_default();
        match &body[..] {
            b"true" => witnesses.alive += 1,
            b"false" => witnesses.dead += 1,
            _ => {}
        }
    }
    reports
}

/// Returns the route on which the receiving server (`Place::Local`) acts as a witness.
pub(crate) fn endpoints(membership: &Arc<Membership>) -> Vec<Endpoint> {
    Routes::new(Arc::clone(membership))
        .route(Method::GET, "/v1/agent/autopilot/hears/{id}", Place::Local, Permission::Server, probe)
        .finish()
}

/// Tries to connect to the member that the request (`call`) names. Its gossip status is the same on every server, so
/// that would not be independent evidence.
async fn probe(membership: Arc<Membership>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let Membership { members, leader, peers, raft, .. } = &*membership;
    let id = call.path_after(PATH)?;
    let timeout = call.params.duration("within")?.unwrap_or(PROBE_TIMEOUT).min(PROBE_TIMEOUT_MAX);
    let member = members
        .member(&id)
        .ok_or_else(|| ApiError::NotFound(format!("no gossip member has the id {id:?}")))?;
    let peer = leader
        .http_of(&member)
        .ok_or_else(|| ApiError::Failed(format!("{id} advertises no HTTP address")))?;
    Ok(Reply::json(
        &call,
        &peers.get_ok(cluster_of(raft), &peer, "/v1/status/leader", timeout).await.is_some(),
    ))
}
