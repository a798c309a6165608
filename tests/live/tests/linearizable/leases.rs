//! Provokes stale reads from a leader whose lease is misconfigured to outlast an election. That server is called slow,
//! because its election timeout is much longer than that of the others.

use std::time::Duration;

use live_tests::http::request;
use live_tests::{Cluster, wait_for};
use simulation::linearizable::{STEPS_MAX, Verdict, check};

use super::clients::Clients;
use super::namespaces::Namespaces;

/// The index of the misconfigured server.
pub(crate) const SLOW: usize = 0;
/// Its election timeout, the longest that the settings allow. The others campaign after less than a second.
pub(crate) const LONG_ELECTION_TIMEOUT: &str = "5s";
/// The maximum number of partitions.
const ATTEMPTS_MAX: usize = 10;

/// Makes the slow server the leader and isolates it, so that the others elect a new one, while clients reach all
/// servers. Repeats until the history has a violation, and returns the number of attempts.
pub(crate) fn isolate_until_violation(
    cluster: &Cluster,
    namespaces: &Namespaces,
    clients: &Clients,
) -> usize {
    let violated = || matches!(check(&clients.history_so_far(), STEPS_MAX), Verdict::Violation(_));
    let mut attempts = 0;
    while attempts < ATTEMPTS_MAX && !violated() {
        attempts += 1;
        make_slow_server_leader(cluster);
        for other in (0..cluster.agents.len()).filter(|other| *other != SLOW) {
            namespaces.block(SLOW, other);
            namespaces.block(other, SLOW);
        }
        clients.write_and_read(SLOW + 1, SLOW, Duration::from_secs(4));
        namespaces.heal();
    }
    attempts
}

fn make_slow_server_leader(cluster: &Cluster) {
    let slow = &cluster.agents[SLOW].name;
    wait_for("the slow server to lead", || {
        if cluster.members(1)?.iter().any(|member| member.leader && member.id == *slow) {
            return Ok(());
        }
        let path = format!("/v1/operator/raft/transfer-leader?id={slow}");
        Err(request("POST", &cluster.agents[1].url(&path), b"")?.body)
    });
    // Its lease starts with the first acknowledged heartbeat.
    wait_for("a write under the slow server", || cluster.write(SLOW, "leases/before", "1"));
}
