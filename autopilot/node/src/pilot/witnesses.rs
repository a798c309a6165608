//! Asks other servers whether they can connect to a server.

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

const PATH: &str = "/v1/agent/autopilot/hears/";
/// The default and the limit of the time in which the silent server must respond.
const WITHIN: Duration = Duration::from_millis(500);
const WITHIN_MAX: Duration = Duration::from_secs(10);

/// Asks all live members about each of these servers. Late responses are ignored.
pub(crate) async fn witnesses(
    peers: &PeerClient,
    members: &Members,
    silent: &[ServerId],
    within: Duration,
) -> BTreeMap<ServerId, Witnesses> {
    poll(peers, members, |member| member.liveness == Liveness::Alive, silent, within).await
}

/// Asks the selected members whether they can connect to each of these servers.
pub(crate) async fn poll(
    peers: &PeerClient,
    members: &Members,
    selected: impl Fn(&MemberView) -> bool,
    silent: &[ServerId],
    within: Duration,
) -> BTreeMap<ServerId, Witnesses> {
    let list = members.list();
    let others = list.iter().filter(|member| {
        let id = &member.profile.id;
        selected(member) && id != members.own_id() && silent.iter().all(|s| s.as_str() != id)
    });
    let peer =
        |member: &MemberView| Some(Peer { id: Some(member.profile.id.clone()), http: member.profile.http? });
    let asked: Vec<Peer> = others.filter_map(peer).collect();
    let cluster = members.cluster_of(members.own_id());
    let mut answers = JoinSet::new();
    for id in silent {
        // The probe gets half of the time, leaving the rest for the response.
        let path = format!("{PATH}{}?within={}ms", params::encode(id.as_str(), ""), (within / 2).as_millis());
        for peer in &asked {
            let (peers, peer, id, path) = (peers.clone(), peer.clone(), id.clone(), path.clone());
            answers.spawn(async move { (id, peers.ask(cluster, &peer, &path, within).await) });
        }
    }
    let mut said: BTreeMap<ServerId, Witnesses> = BTreeMap::new();
    while let Some(answer) = answers.join_next().await {
        let Ok((id, Some(heard))) = answer else { continue };
        let witnesses = said.entry(id).or_default();
        match &heard[..] {
            b"true" => witnesses.alive += 1,
            b"false" => witnesses.dead += 1,
            _ => {}
        }
    }
    said
}

pub(crate) fn endpoints(membership: &Arc<Membership>) -> Vec<Endpoint> {
    Routes::new(Arc::clone(membership))
        .route(Method::GET, "/v1/agent/autopilot/hears/{id}", Place::Local, Permission::Server, hears)
        .finish()
}

/// Probes a member. Gossip's verdict is the same on every server, so it would not be independent evidence.
async fn hears(membership: Arc<Membership>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let Membership { members, leader, peers, raft, .. } = &*membership;
    let id = call.path_after(PATH)?;
    let within = call.params.duration("within")?.unwrap_or(WITHIN).min(WITHIN_MAX);
    let member = members
        .member(&id)
        .ok_or_else(|| ApiError::NotFound(format!("no gossip member has the id {id:?}")))?;
    let peer = leader
        .http_of(&member)
        .ok_or_else(|| ApiError::Failed(format!("{id} advertises no HTTP address")))?;
    Ok(Reply::json(&call, &peers.ask(cluster_of(raft), &peer, "/v1/status/leader", within).await.is_some()))
}
