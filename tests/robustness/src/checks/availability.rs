//! Writes commit within the documented time whenever a majority works and is connected.

use crate::cluster::Cluster;
use crate::journal::Seconds;

/// The time for "any recovery" in the guarantee of docs/design/autopilot.md.
pub(crate) const RECOVERY: Seconds = 60.0;
/// After crashes alone: a restart, an election, and a request that waits 5 s for a leader.
const FAILOVER: Seconds = 15.0;

/// Returns how long writes may stop under the recent faults.
pub(crate) fn outage_limit(cluster: &Cluster) -> Seconds {
    let Cluster { shape, truth, .. } = cluster;
    let is_recent = |time: Seconds| time > 0.0 && cluster.now() < time + RECOVERY;
    let only_crashes =
        !is_recent(truth.gray) && !truth.commanded.is_some_and(is_recent) && shape.state_mb == 0;
    (if only_crashes { FAILOVER } else { RECOVERY }) + latency_allowance(cluster)
}

/// Returns the time for the syncs and round trips that elections and changes wait for.
pub(crate) fn latency_allowance(cluster: &Cluster) -> Seconds {
    30.0 * f64::from(cluster.shape.sync_ms + cluster.shape.round_trip_ms) / 1000.0
}

pub(crate) fn last_error(cluster: &Cluster, server: usize) -> String {
    let error = cluster.workload.records.lock().errors.get(&server).cloned().unwrap_or_default();
    format!("{} said: {error:.300}", cluster.servers[server].name)
}

pub(super) fn check(cluster: &Cluster) {
    let Cluster { truth, roles, journal, .. } = cluster;
    let now = cluster.now();
    let commit = cluster.workload.last_commit();
    let limit = outage_limit(cluster);
    // An interrupted recovery must be repeated.
    if now < commit.max(truth.recovered) + limit || !roles.left_behind().is_empty() {
        return;
    }
    let quorum = truth.oldest_quorum(cluster.servers.len(), |group| roles.is_quorum(group));
    if let Some(group) = quorum.filter(|group| now > truth.working_since(group) + limit) {
        let names = cluster.names(&group);
        let error = last_error(cluster, group[0]);
        let message =
            format!("no write committed for {limit} s, although {names} work and are connected; {error}");
        journal.violation("availability/outage", message);
    } else if commit > truth.onset.max(truth.gray) + 5.0 {
        // The voters are the product's choice, so it must not pass by choosing ones that do not work.
        let message =
            format!("writes committed after the last fault began, and then stopped; {}", roles.describe());
        journal.violation("availability/quorum-given-up", message);
    }
}
