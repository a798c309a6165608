//! What the leader knows about the programs that the other members run.

use std::sync::atomic::Ordering;

use raft::{Role, ServerId};

use crate::cluster::client::ClusterClient;
use crate::cluster::replica::Replica;
use crate::network::gossip::{Liveness, MemberView};

/// Returns the members that run another build, or have not been polled since their start. One that did not respond to
/// the latest poll is left out.
pub(crate) fn other_builds(replica: &Replica) -> Vec<(ServerId, MemberView)> {
    let Replica { raft, application, .. } = replica;
    let ClusterClient { members, reports, .. } = &*replica.cluster;
    let metrics = raft.current_metrics();
    let others = metrics.configuration.all_servers().filter(|server| server.id != replica.cluster.id);
    let others = others.filter_map(|it| Some((it.id.clone(), members.member(it.id.as_str())?)));
    let differs = |(id, member): &(ServerId, MemberView)| match reports.has_polled(id, member.generation()) {
        true => {
            reports.get(id).and_then(|it| it.member.build).is_some_and(|build| build != application.build_id)
        }
        false => member.liveness == Liveness::Alive,
    };
    others.filter(differs).collect()
}

/// Must be called after the members or their reports have changed.
pub(crate) fn update_all_same_build(replica: &Replica) {
    let leads = replica.raft.current_metrics().role == Role::Leader;
    replica
        .cluster
        .reports
        .all_same_build
        .store(leads && other_builds(replica).is_empty(), Ordering::Release);
}
