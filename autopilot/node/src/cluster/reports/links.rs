//! Measures this server's round trips to the other members, for its report. From its own measurements alone, the leader
//! cannot tell whether its link is slow or all servers are far apart, nor whether two followers reach each other.
//!
//! Once per second, it calls the Raft and HTTP ports of up to 12 live members, voters first. To reveal a wrong MTU, some of
//! the HTTP requests are padded:
//!
//! | link | padding |
//! |---|---|
//! | between two voters | every 10 s, with 1,600 and 9,300 bytes in turn |
//! | to or from a non-voter | every 10 s, with 9,300 bytes |
//! | for 30 s after it is new, has failed, or a server on it is promoted | also each request in between, with 1,600 bytes |
//! | while it fails, and for 10 s before a server on it is due for promotion | each request, with 9,300 bytes |
//!
//! The replacement of a failed voter does not wait for a test, so it can choose a standby whose MTU broke in the last 20 s.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot::health::BlockedBy;
use autopilot::{Reason, State};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use raft::{ServerId, Suffrage};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::report::TIMEOUT;
use crate::cluster::client::ClusterClient;
use crate::network::gossip::Liveness;
use crate::system::ticks;

const INTERVAL: Duration = Duration::from_secs(1);
/// How many members are measured, voters first. As many again are added that gossip does not list as alive, because
/// their removal may need witnesses.
const MEMBERS_MAX: usize = 12;
/// A request of this size fills an Ethernet frame, and so reveals a wrong MTU.
pub(crate) const FRAME_BYTES: usize = 1_600;
/// The same for jumbo frames.
const JUMBO_FRAME_BYTES: usize = 9_300;
/// A link is padded in this many tests after its start or a failure, and then only once in [`PADDING_PERIOD`].
const FIRST_TESTS: u64 = 30;
const PADDING_PERIOD: u64 = 10;
/// Long enough for a failed test to count as a broken link.
const PROMOTION_NOTICE: Duration = Duration::from_secs(10);

/// Returns the size of the next test of a link that has passed this many in a row.
const fn padding(passed: u64, is_between_voters: bool) -> usize {
    // A standby may have to replace a voter without notice.
    let jumbo_period = if is_between_voters { 2 * PADDING_PERIOD } else { PADDING_PERIOD };
    if passed.is_multiple_of(jumbo_period) {
        JUMBO_FRAME_BYTES
    } else if passed < FIRST_TESTS || passed.is_multiple_of(PADDING_PERIOD) {
        FRAME_BYTES
    } else {
        0
    }
}

/// Returns the servers that may be promoted soon. All tests of their links have the full size.
pub(crate) fn candidates(state: &State) -> Vec<ServerId> {
    let ends_soon = |wait: &BlockedBy| match wait.reason {
        Reason::NextRound | Reason::OneStepAtATime { .. } => true,
        _ => wait.earliest.is_some_and(|at| at.since(state.at) <= PROMOTION_NOTICE),
    };
    let waiting = state.servers.values().filter(|server| server.blocked_by.as_ref().is_some_and(ends_soon));
    waiting.take(MEMBERS_MAX).map(|server| server.id.clone()).collect()
}

/// Runs until the server stops.
pub(crate) async fn run(cluster: Arc<ClusterClient>) {
    let mut running = FuturesUnordered::new();
    let mut pending = BTreeSet::new();
    let mut passed = BTreeMap::new();
    let mut ticks = ticks::every(INTERVAL);
    let (cluster, round_trips) = (&*cluster, &cluster.reports.round_trips);
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                let targets = targets(cluster);
                round_trips.lock().retain(|id, _| targets.contains(id));
                let is_routine = |id: &ServerId| ![id, &cluster.id].iter().any(|end| cluster.reports.is_candidate(end));
                passed.retain(|id, _| targets.contains(id) && is_routine(id));
                let metrics = cluster.raft.current_metrics();
                let idle = targets.into_iter().filter(|id| pending.insert(id.clone()));
                running.extend(idle.map(|id| {
                    let is_between_voters = [&id, &cluster.id].iter().all(|end| metrics.configuration.is_voter(end));
                    let bytes = padding(*passed.entry(id.clone()).or_default(), is_between_voters);
                    async move { (measure(cluster, &id, bytes, TIMEOUT).await, id) }
                }));
            }
            Some((round_trip, id)) = running.next() => {
                pending.remove(&id);
                if let Some(count) = passed.get_mut(&id) {
                    *count = round_trip.map_or(0, |_| *count + 1);
                }
                round_trips.lock().insert(id, round_trip);
            }
        }
    }
}

fn targets(cluster: &ClusterClient) -> BTreeSet<ServerId> {
    let metrics = cluster.raft.current_metrics();
    let mut servers: Vec<_> = metrics.configuration.servers().iter().collect();
    servers.sort_by_key(|server| server.suffrage != Suffrage::Voter);
    let mut ids = servers.into_iter().map(|server| &server.id);
    let first: Vec<_> = ids.by_ref().take(MEMBERS_MAX).collect();
    let liveness = |id: &ServerId| cluster.members.member(id.as_str()).map(|member| member.liveness);
    let missing = ids.filter(|id| liveness(id) != Some(Liveness::Alive)).take(MEMBERS_MAX);
    let is_known = |id: &&ServerId| **id != cluster.id && cluster.peer(id).is_some();
    first.into_iter().chain(missing).filter(is_known).cloned().collect()
}

/// Returns the round trip to the member's Raft port, if its HTTP port takes a request of this size too.
pub(crate) async fn measure(
    cluster: &ClusterClient,
    id: &ServerId,
    bytes: usize,
    limit: Duration,
) -> Option<Duration> {
    let peer = cluster.peer(id)?;
    let raft = cluster.members.member(id.as_str())?.profile.raft?;
    if cluster.peers.is_partitioned(&peer) {
        return None;
    }
    let http = cluster.peers.ping(&peer, bytes);
    let (round_trip, is_reached) = timeout(limit, async { tokio::join!(connect(raft), http) }).await.ok()?;
    round_trip.filter(|_| is_reached)
}

async fn connect(address: SocketAddr) -> Option<Duration> {
    let started = Instant::now();
    TcpStream::connect(address).await.ok().map(|_| started.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Node;
    use crate::testing::TestCluster;
    use crate::testing::support::{keep_leader, tolerate_load, wait_until};
    use crate::tests::Counter;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn members_hear_of_a_candidate_until_it_is_promoted() {
        let builder = || Node::builder("counter", Counter(0));
        let mut nodes = TestCluster::start_with(2, builder, |config| {
            tolerate_load(config);
            keep_leader(config);
            config.autopilot.server_stabilization_time = PROMOTION_NOTICE;
        })
        .await;
        let new = nodes.add().await;
        let id = &nodes.node(new).server.cluster.id;
        let reports = || nodes.running().map(|node| &node.server.cluster.reports);
        wait_until("the candidate", async || {
            reports().all(|it| it.candidates.lock().as_ref().is_some_and(|(_, ids)| ids.contains(id)))
        })
        .await;
        wait_until("the end of the notice", async || !reports().any(|it| it.is_candidate(id))).await;
    }
}
