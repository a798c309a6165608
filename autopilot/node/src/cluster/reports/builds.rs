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

pub(crate) fn all_report_own_build(Replica { application, cluster, raft, .. }: &Replica) -> bool {
    let build = |id: &ServerId| cluster.reports.get(id)?.member.build;
    raft.current_metrics().configuration.all_servers().all(|it| build(&it.id) == Some(application.build_id))
}

/// Must be called after the members or their reports have changed.
pub(crate) fn update_all_same_build(replica: &Replica) {
    let (metrics, reports) = (replica.raft.current_metrics(), &replica.cluster.reports);
    let leads = metrics.role == Role::Leader;
    reports.all_same_build.store(leads && other_builds(replica).is_empty(), Ordering::Release);
    let known = reports.select(|report| Some(report.scripts.is_some()));
    let is_complete = leads && known.len() == metrics.configuration.all_servers().count();
    *reports.all_have_budgets.lock() =
        if known.contains(&false) { Some(false) } else { is_complete.then_some(true) };
}

/// Returns the budget of a new command. While a member's release is unknown, it has one if the last command had.
pub(crate) fn command_budget(Replica { application, cluster, progress, .. }: &Replica) -> Option<u32> {
    let known = *cluster.reports.all_have_budgets.lock();
    application
        .command_budget
        .filter(|_| known.unwrap_or_else(|| !progress.lacks_budget.load(Ordering::Relaxed)))
}
