//! Two clusters of one origin do not both take writes while they can reach each other, unless clients used both.

use crate::cluster::Cluster;
use crate::journal::Seconds;

/// The time for servers to find each other. They retry their peers every 4 s.
pub(crate) const DISCOVERY: Seconds = 20.0;
const CODE: &str = "split-brain/both-take-writes";
pub(crate) const NO_ALARM: &str = "split-brain/no-alarm";

#[derive(Default)]
pub(super) struct Sides {
    /// Whether the original cluster has acknowledged a write while it could not reach the recovered one.
    is_original_in_use: bool,
}

impl Sides {
    pub(super) fn check(&mut self, cluster: &Cluster) {
        self.observe_original(cluster);
        let Cluster { truth, roles, journal, .. } = cluster;
        let leaders =
            Vec::from_iter(roles.views.iter().filter(|(_, view)| view.leads).map(|(index, _)| *index));
        for (a, b) in
            leaders.iter().flat_map(|a| leaders.iter().map(move |b| (*a, *b))).filter(|(a, b)| a < b)
        {
            let since =
                truth.working_since(&[a, b]).max(truth.gossip_broken[a][b]).max(truth.gossip_broken[b][a]);
            let both_serve =
                cluster.served(a).min(cluster.served(b)) > (since + DISCOVERY).max(cluster.now() - 5.0);
            if !both_serve || journal.has_violation(CODE) || journal.has_violation(NO_ALARM) {
                continue;
            }
            if !self.is_original_in_use {
                check_pair(cluster, a, b);
            } else if let Err(why) = both_raise_alarm(cluster, a, b)
                && both_take_writes(cluster, a, b)
            {
                journal.violation(NO_ALARM, why);
            }
        }
    }

    fn observe_original(&mut self, cluster: &Cluster) {
        let Cluster { truth, roles, .. } = cluster;
        let original = roles.left_behind();
        self.is_original_in_use &= !original.is_empty();
        let Some(recovered) = roles.leader() else { return };
        for server in original {
            let apart_until = truth.working_since(&[server, recovered]);
            self.is_original_in_use |= (truth.recovered..apart_until).contains(&cluster.served(server));
        }
    }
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
