//! Recognizes the servers of releases before 0.1.6. Such a server is not admitted. One that is a member already keeps its vote,
//! because the quorum may need it.

use std::collections::BTreeMap;
use std::time::Duration;

use autopilot::Finding;
use axum::http::StatusCode;
use futures_util::future::join_all;
use raft::{Role, ServerId};

use super::report::{PATH, Report, TIMEOUT};
use crate::cluster::client::ClusterClient;
use crate::cluster::peer_client::cluster_of;
use crate::network::gossip::Liveness;
use crate::system::{notes, ticks};

/// Follows the name of such a server.
pub(crate) const OUTDATED: &str = "runs a release before 0.1.6, which cannot be mixed with this one; upgrade it to 0.1.6 first, keeping its settings and data";
const INTERVAL: Duration = Duration::from_secs(2);

/// Returns `None` if the server does not say.
pub(crate) async fn is_outdated(cluster: &ClusterClient, id: &ServerId) -> Option<bool> {
    let (status, body) =
        cluster.peers.get(cluster_of(&cluster.raft), &cluster.peer(id)?, PATH, TIMEOUT).await?;
    judge_report(id, status, &body)
}

fn judge_report(id: &ServerId, status: StatusCode, body: &[u8]) -> Option<bool> {
    match status {
        StatusCode::NOT_FOUND => Some(true),
        StatusCode::OK => {
            let report: Report = serde_json::from_slice(body).ok()?;
            (report.id == *id).then_some(report.builds.is_none())
        }
        _ => None,
    }
}

/// Asks each process once: a leader all members, and a follower its leader. Runs until the server stops.
pub(crate) async fn run(cluster: &ClusterClient) {
    let mut known = BTreeMap::<(ServerId, u64), bool>::new();
    loop {
        let metrics = cluster.raft.current_metrics();
        let mut processes = Vec::new();
        for server in metrics.configuration.all_servers().filter(|it| it.id != cluster.id) {
            let leads = metrics.leader.as_ref().is_some_and(|it| it.id == server.id);
            if let Some(member) = cluster.members.member(server.id.as_str())
                && member.liveness == Liveness::Alive
                && (leads || metrics.role == Role::Leader)
            {
                processes.push((server.id.clone(), member.generation()));
            }
        }
        known.retain(|process, _| processes.contains(process));
        processes.retain(|process| !known.contains_key(process));
        let responses = join_all(processes.iter().map(|(id, _)| is_outdated(cluster, id))).await;
        for (process, response) in processes.into_iter().zip(responses) {
            let Some(is_outdated) = response else { continue };
            if is_outdated {
                tracing::error!("{} {OUTDATED}", cluster.name(&process.0));
            }
            known.insert(process, is_outdated);
        }
        let outdated = known.iter().filter(|(_, is_outdated)| **is_outdated);
        *cluster.reports.outdated.lock() = outdated.map(|((id, _), _)| id.clone()).collect();
        ticks::next(INTERVAL).await;
    }
}

pub(crate) fn findings(cluster: &ClusterClient) -> Vec<Finding> {
    let finding = |id| Finding::new(notes::OUTDATED_RELEASE, format!("{} {OUTDATED}", cluster.name(id)));
    cluster.reports.outdated.lock().iter().map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::reports::report::Problems;

    #[test]
    fn only_the_servers_own_response_marks_it_as_outdated() {
        let id = ServerId::from("n1");
        let report = Report::new(id.clone(), "n1", <_>::default(), <_>::default(), Problems::default());
        let current = serde_json::to_value(Report { builds: Some(<_>::default()), ..report }).unwrap();
        let mut old = current.clone();
        old.as_object_mut().unwrap().remove("builds");
        let (current, old) = (current.to_string(), old.to_string());
        for (asked, status, body, expected) in [
            ("n1", StatusCode::OK, current.as_str(), Some(false)),
            ("n1", StatusCode::OK, &old, Some(true)),
            ("n1", StatusCode::NOT_FOUND, "", Some(true)),
            ("n2", StatusCode::OK, &old, None),
            ("n1", StatusCode::OK, "<html>", None),
            ("n1", StatusCode::SERVICE_UNAVAILABLE, "", None),
        ] {
            assert_eq!(judge_report(&asked.into(), status, body.as_bytes()), expected, "{status} {body}");
        }
    }
}
