//! The leader's poll of the members' reports.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::api::repair::Backup;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use raft::{Role, ServerId};
use tokio::time::MissedTickBehavior;

use super::fetch::{fetch_naming, infer_security};
use super::report::Report;
use crate::cluster::client::ClusterClient;
use crate::cluster::replica::Replica;
use crate::cluster::reports::builds;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the server stops, and polls while it leads. A member that does not respond delays no other.
/// `record_backup` gets the latest backup that each member knows of.
pub(crate) async fn run<F: Future<Output = ()>>(
    replica: Arc<Replica>,
    own_report: impl Fn() -> Report,
    candidates: impl Fn() -> Vec<ServerId>,
    record_backup: impl Fn(Option<Backup>) -> F,
) {
    let raft = &replica.raft;
    let ClusterClient { reports, members, .. } = &*replica.cluster;
    let mut leadership = raft.leadership();
    let mut gossip = members.watch();
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut running = FuturesUnordered::new();
    let mut pending = BTreeSet::new();
    let mut led = None;
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                let metrics = raft.current_metrics();
                let leads = (metrics.role == Role::Leader).then_some(metrics.term);
                if std::mem::replace(&mut led, leads) != leads {
                    running.clear();
                    pending.clear();
                    reports.retain(|_| false);
                }
                if leads.is_some() {
                    let ids: BTreeSet<_> = metrics.configuration.all_servers().map(|server| &server.id).collect();
                    reports.retain(|id| ids.contains(id));
                    reports.record(0, own_report());
                    let candidates = candidates();
                    reports.name_candidates(candidates.clone());
                    let idle = ids.into_iter().filter(|id| **id != replica.cluster.id && pending.insert((*id).clone()));
                    running.extend(idle.map(|id| poll(&replica.cluster, &record_backup, id.clone(), candidates.clone())));
                }
            }
            Some(id) = running.next() => drop(pending.remove(&id)),
            Some(_) = leadership.next() => ticks.reset_immediately(),
            () = reports.poll_now.notified() => ticks.reset_immediately(),
            Ok(()) = gossip.changed() => {}
        }
        builds::update_all_same_build(&replica);
    }
}

async fn poll<F: Future<Output = ()>>(
    cluster: &ClusterClient,
    record_backup: &impl Fn(Option<Backup>) -> F,
    id: ServerId,
    candidates: Vec<ServerId>,
) -> ServerId {
    let Some(generation) = cluster.members.member(id.as_str()).map(|member| member.generation()) else {
        return id;
    };
    match fetch_naming(cluster, &id, &candidates).await {
        Some(report) => {
            let last_backup = report.backup.last.clone();
            cluster.reports.record(generation, report);
            record_backup(last_backup).await;
        }
        None => {
            cluster.reports.record_failure(id.clone(), generation, infer_security(cluster, &id).await);
        }
    }
    id
}
