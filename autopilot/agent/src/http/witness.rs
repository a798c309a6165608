//! Whether others hear from a server that the leader takes for dead. Each tries the silent one itself: what gossip says of it
//! is the same everywhere, so asking for that would ask one witness many times.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use autopilot::{ServerId, Witnesses};
use tokio::task::JoinSet;

use super::call::{Call, Reply};
use super::error::ApiError;
use super::forward::http_of;
use super::params;
use crate::app::App;
use crate::gossip::{Liveness, MemberView, Members};
use crate::membership::follow;
use crate::peers::{Peer, Peers};

const PATH: &str = "/v1/agent/autopilot/hears/";
/// How long the silent server may take to answer, unless the question says so, and at most.
const WITHIN: Duration = Duration::from_millis(500);
const WITHIN_MAX: Duration = Duration::from_secs(10);

/// Whether a member answers this server.
pub(super) async fn hears(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let id = call.path_after(PATH)?;
    let within = call.params.duration("within")?.unwrap_or(WITHIN).min(WITHIN_MAX);
    let member = app.members.member(&id);
    let member =
        member.ok_or_else(|| ApiError::NotFound(format!("gossip knows no server with the id {id:?}")))?;
    // Nothing is said of one that cannot be asked.
    let peer = http_of(&app, &member)
        .ok_or_else(|| ApiError::Failed(format!("{id} does not tell where others reach its HTTP")))?;
    let heard = app.peers.ask(follow::cluster(&app.raft), &peer, "/v1/status/leader", within).await.is_some();
    Ok(Reply::json(&call, &heard))
}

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
