//! Measures this server's round trips to the other members, for its report. From its own measurements alone, the leader
//! cannot tell whether its link is slow or all servers are far apart, nor whether two followers reach each other.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use raft::{ServerId, Suffrage};
use tokio::net::TcpStream;
use tokio::time::{MissedTickBehavior, timeout};

use super::report::TIMEOUT;
use crate::cluster::client::ClusterClient;
use crate::network::gossip::Liveness;

const INTERVAL: Duration = Duration::from_secs(1);
/// How many members are measured, voters first. As many again are added that gossip does not list as alive, because
/// their removal may need witnesses.
const MEMBERS_MAX: usize = 12;
/// A request of this size fills an Ethernet frame, and so reveals a wrong MTU.
pub(crate) const FRAME_BYTES: usize = 1_600;
/// The same for jumbo frames. To save traffic, a working link is tried with this size only every tenth time.
const JUMBO_FRAME_BYTES: usize = 9_300;
const JUMBO_PERIOD: u64 = 10;

/// Runs until the server stops.
pub(crate) async fn run(cluster: Arc<ClusterClient>) {
    let mut running = FuturesUnordered::new();
    let mut pending = BTreeSet::new();
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (cluster, round_trips) = (&*cluster, &cluster.reports.round_trips);
    let mut tick = 0;
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                tick += 1;
                let targets = targets(cluster);
                round_trips.lock().retain(|id, _| targets.contains(id));
                let idle = targets.into_iter().filter(|id| pending.insert(id.clone()));
                running.extend(idle.map(|id| {
                    let has_failed = round_trips.lock().get(&id) == Some(&None);
                    let bytes = if has_failed || tick % JUMBO_PERIOD == 1 { JUMBO_FRAME_BYTES } else { FRAME_BYTES };
                    async move { (measure(cluster, &id, bytes, TIMEOUT).await, id) }
                }));
            }
            Some((round_trip, id)) = running.next() => {
                pending.remove(&id);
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
    let http = async {
        // A server that rejects the request, because its security settings differ, has still been reached.
        cluster.peers.ping(&peer, bytes).await || connect(peer.http).await.is_some()
    };
    let (round_trip, is_reached) = timeout(limit, async { tokio::join!(connect(raft), http) }).await.ok()?;
    round_trip.filter(|_| is_reached)
}

async fn connect(address: SocketAddr) -> Option<Duration> {
    let started = Instant::now();
    TcpStream::connect(address).await.ok().map(|_| started.elapsed())
}
