//! Two clusters of one origin do not both take writes while they can reach each other.

use crate::cluster::Cluster;
use crate::journal::Seconds;

/// The time for servers to find each other. They retry their peers every 4 s.
pub(crate) const DISCOVERY: Seconds = 20.0;
const CODE: &str = "split-brain/both-take-writes";
pub(crate) const NO_ALARM: &str = "split-brain/no-alarm";

pub(super) fn check(cluster: &Cluster) {
    let Cluster { truth, roles, journal, .. } = cluster;
    let leaders = Vec::from_iter(roles.views.iter().filter(|(_, view)| view.leads).map(|(index, _)| *index));
    for (a, b) in leaders.iter().flat_map(|a| leaders.iter().map(move |b| (*a, *b))).filter(|(a, b)| a < b) {
        let since =
            truth.working_since(&[a, b]).max(truth.gossip_broken[a][b]).max(truth.gossip_broken[b][a]);
        let both_serve =
            cluster.served(a).min(cluster.served(b)) > (since + DISCOVERY).max(cluster.now() - 5.0);
        if both_serve && !journal.has_violation(CODE) {
            check_pair(cluster, a, b);
        }
    }
}

/// Whether the server refuses reads until an operator chooses a side.
pub(crate) fn is_waiting(cluster: &Cluster, server: usize) -> bool {
    let read = cluster.workload.request(server, "GET", "kv/split?consistent", "");
    read.is_ok_and(|it| it.body.contains("waits until an operator chooses"))
}

pub(crate) fn both_raise_alarm(cluster: &Cluster, a: usize, b: usize) -> Result<(), String> {
    for server in [a, b] {
        let health = cluster.workload.request(server, "GET", "operator/autopilot/health", "");
        if !health.is_ok_and(|it| it.body.contains("related-cluster")) {
            return Err(format!("{} raises no finding", cluster.names(&[server])));
        }
    }
    Ok(())
}

/// Checks two servers whose clusters have met.
pub(crate) fn check_pair(cluster: &Cluster, a: usize, b: usize) {
    if both_take_writes(cluster, a, b) {
        let [a, b] = [a, b].map(|server| cluster.names(&[server]));
        let message = format!("{a} and {b} have met, and each acknowledges writes that the other lacks");
        cluster.journal.violation(CODE, message);
    }
}

pub(crate) fn both_take_writes(cluster: &Cluster, a: usize, b: usize) -> bool {
    misses_write(cluster, a, b) && misses_write(cluster, b, a)
}

fn misses_write(cluster: &Cluster, writer: usize, reader: usize) -> bool {
    let path = format!("kv/split/{}", cluster.journal.micros());
    let status = |server, method, path: &str, body| {
        cluster.workload.request(server, method, path, body).map(|it| it.status)
    };
    status(writer, "PUT", &path, "x") == Ok(200)
        && status(reader, "GET", &format!("{path}?consistent"), "") == Ok(404)
}
