//! Finds the servers that survived a quorum loss, with the report and the side of each.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use raft::internals::repair::plan::Response;
use raft::{ServerAddress, ServerId};

use super::meeting;
use super::report::{fetch, peer};
use crate::cluster::replica::Replica;
use crate::network::gossip::Liveness;

/// Like [`fetch`], and adds the server's side to its report.
async fn fetch_with_side(replica: &Replica, id: &ServerId, raft: Option<&ServerAddress>) -> Response {
    let mut response = fetch(replica, id, raft).await;
    let Response::Report(report) = &mut response else { return response };
    if *id == replica.cluster.id {
        report.side = replica.raft.side().await.ok();
    } else if let Some(peer) = peer(replica, id, raft) {
        // The side of a release without meetings is made up from its report, and counts every entry as committed.
        report.side = meeting::ask(replica, &peer).await.map(|it| it.side);
    }
    response
}

/// Asks every server that gossip or the configuration of a survivor lists, unless an operator has removed it.
pub(super) async fn collect(replica: &Replica) -> BTreeMap<ServerId, Response> {
    let own_id = &replica.cluster.id;
    let mut responses = BTreeMap::from([(own_id.clone(), fetch_with_side(replica, own_id, None).await)]);
    let members = replica.cluster.members.list();
    let removed = replica.control.state().kept_out;
    let alive = members
        .iter()
        .filter(|it| it.liveness == Liveness::Alive && removed.get(&it.profile.id) != Some(&it.generation()));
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
        let requests = next
            .iter()
            .map(async |(id, raft)| (id.clone(), fetch_with_side(replica, id, raft.as_ref()).await));
        responses.extend(join_all(requests).await);
    }
}
