//! Collects the round-trip times between all members. From its own measurements alone, the leader cannot tell whether
//! its own link is slow or all servers are far apart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot::ServerId;
use autopilot::health::Links;
use autopilot_operator::duration::GoDuration;
use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use parking_lot::Mutex;
use raft::{Raft, Suffrage, Term};
use tokio::task::JoinSet;

use crate::gossip::Members;
use crate::membership::Membership;
use crate::peer_client::{Peer, PeerClient, cluster_of};

const PATH: &str = "/v1/agent/autopilot/round-trips";
/// The time between two polls.
const INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of one request to a member, which may have to connect first.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The most members that a poll covers, voters first. Its cost grows with the square of their number.
const MEMBERS_MAX: usize = 12;

/// One row of the matrix `Links`: one server's round-trip times to the others; `None` for a member that did not
/// respond.
type Row = BTreeMap<ServerId, Option<Duration>>;

/// Runs the polls in the background, so that an unresponsive member does not delay autopilot's control loop.
#[derive(Debug, Default)]
pub(crate) struct LinkPoller(Mutex<PollState>);

#[derive(Debug, Default)]
struct PollState {
    term: Term,
    /// At most one poll.
    running: JoinSet<Links>,
    started: Option<Instant>,
    latest: Links,
}

impl LinkPoller {
    /// Starts a poll if one is due, and returns the latest result of this term.
    pub(crate) fn latest(&self, raft: &Raft, peers: &PeerClient, members: &Members) -> Links {
        let (term, mut state) = (raft.current_metrics().term, self.0.lock());
        if state.term != term {
            *state = PollState { term, ..PollState::default() };
        }
        if let Some(Ok(links)) = state.running.try_join_next() {
            state.latest = links;
        }
        if state.running.is_empty() && state.started.is_none_or(|at| at.elapsed() >= INTERVAL) {
            state.started = Some(Instant::now());
            state.running.spawn(poll_links(raft.clone(), peers.clone(), members.clone()));
        }
        state.latest.clone()
    }
}

/// Asks each voter for its round trips. One that does not respond, or runs an older version, has no row.
async fn poll_links(raft: Raft, peers: PeerClient, members: Members) -> Links {
    let (cluster, metrics, mut rows) = (cluster_of(&raft), raft.current_metrics(), JoinSet::new());
    for (id, peer) in others(&raft, &members).into_iter().filter(|(id, _)| metrics.configuration.is_voter(id))
    {
        let peers = peers.clone();
        rows.spawn(async move {
            let body = peers.get_ok(cluster, &peer, PATH, TIMEOUT * 3).await?;
            let row: BTreeMap<ServerId, Option<GoDuration>> = serde_json::from_slice(&body).ok()?;
            Some((id, row.into_iter().map(|(id, time)| (id, time.map(|time| time.0))).collect()))
        });
    }
    let own = (raft.id().clone(), measure(&raft, &peers, &members).await);
    rows.join_all().await.into_iter().flatten().chain([own]).collect()
}

fn others(raft: &Raft, members: &Members) -> Vec<(ServerId, Peer)> {
    let metrics = raft.current_metrics();
    let mut servers: Vec<_> = metrics.configuration.servers().iter().collect();
    servers.sort_by_key(|server| server.suffrage != Suffrage::Voter);
    let ids = servers.into_iter().take(MEMBERS_MAX).map(|server| &server.id).filter(|id| *id != raft.id());
    let peer = |id: &ServerId| {
        Some(Peer { id: Some(id.to_string()), http: members.member(id.as_str())?.profile.http? })
    };
    ids.filter_map(|id| Some((id.clone(), peer(id)?))).collect()
}

async fn measure(raft: &Raft, peers: &PeerClient, members: &Members) -> Row {
    let (cluster, mut probes) = (cluster_of(raft), JoinSet::new());
    for (id, peer) in others(raft, members) {
        let peers = peers.clone();
        probes.spawn(async move {
            let time = async || {
                let started = Instant::now();
                peers.get_ok(cluster, &peer, "/v1/status/leader", TIMEOUT).await.map(|_| started.elapsed())
            };
            // The first request may include the handshakes.
            match time().await {
                Some(first) => (id, Some(time().await.map_or(first, |second| second.min(first)))),
                None => (id, None),
            }
        });
    }
    probes.join_all().await.into_iter().collect()
}

/// Returns the route on which the receiving server (`Place::Local`) measures its round-trip times.
pub(crate) fn endpoints(membership: &Arc<Membership>) -> Vec<Endpoint> {
    Routes::new(Arc::clone(membership))
        .route(Method::GET, PATH, Place::Local, Permission::Server, round_trips)
        .finish()
}

async fn round_trips(membership: Arc<Membership>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let row = measure(&membership.raft, &membership.peers, &membership.members).await;
    let row: BTreeMap<_, _> = row.into_iter().map(|(id, time)| (id, time.map(GoDuration))).collect();
    Ok(Reply::json(&call, &row))
}
