//! Asks other servers whether they can connect to a server.

use std::collections::BTreeMap;
use std::time::Duration;

use autopilot::{ServerId, Witnesses};
use tokio::task::JoinSet;

use crate::gossip::{Liveness, MemberView, Members};
use crate::http::params;
use crate::peers::{Peer, Peers};

pub(crate) const PATH: &str = "/v1/agent/autopilot/hears/";

/// Asks everyone alive about each of these. Who does not answer in time says nothing.
pub(crate) async fn witnesses(
    peers: &Peers,
    members: &Members,
    silent: &[ServerId],
    within: Duration,
) -> BTreeMap<ServerId, Witnesses> {
    poll(peers, members, |member| member.liveness == Liveness::Alive, silent, within).await
}

/// Asks the selected members whether they can connect to each of these servers.
pub(crate) async fn poll(
    peers: &Peers,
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
        // The silent one gets half of the time, so that the answer comes back within the rest.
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
