//! What the leader knows about the programs that the other members run.

use std::sync::atomic::Ordering;

use raft::{Role, ServerId};

use crate::cluster::client::ClusterClient;
use crate::cluster::replica::Replica;
use crate::machine::command_meta::LeaderMeta;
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
    let is_complete =
        leads && reports.select(|_| Some(())).len() == metrics.configuration.all_servers().count();
    let lowest = reports.select(|report| Some(report.revision)).into_iter().min();
    *reports.lowest_revision.lock() = lowest.map(|revision| (revision, is_complete));
}

/// Returns the rules for a new command. While a member's release is unknown, those of the last command hold.
pub(crate) fn leader_meta(replica: &Replica) -> LeaderMeta {
    let Replica { application, cluster, progress, .. } = replica;
    let last_revision = progress.revision.load(Ordering::Relaxed);
    let revision = match *cluster.reports.lowest_revision.lock() {
        Some((lowest, true)) => lowest,
        Some((lowest, false)) => lowest.min(last_revision),
        None => last_revision,
    };
    LeaderMeta {
        build_id: application.build_id,
        budget: application.command_budget,
        meter: application.meter,
        revision: revision.min(application.revision),
        has_other_builds: progress.format() < application.format && !all_report_own_build(replica),
        check: None,
    }
}
