//! What a server knows about the other servers, and its connections to them.

use std::net::SocketAddr;
use std::sync::Arc;

use raft::{Raft, ServerId};

use crate::cluster::peer_client::{LeaderClient, Peer, PeerClient};
use crate::cluster::reports::store::Reports;
use crate::network::gossip::{Liveness, Members};

pub(crate) struct ClusterClient {
    /// This server's id.
    pub(crate) id: ServerId,
    pub(crate) raft: Raft,
    pub(crate) members: Members,
    pub(crate) peers: PeerClient,
    pub(crate) leader: LeaderClient,
    pub(crate) reports: Arc<Reports>,
}

impl ClusterClient {
    pub(crate) fn new(raft: Raft, members: Members, peers: PeerClient, own_http: SocketAddr) -> Self {
        let leader = LeaderClient::new(raft.clone(), members.clone(), peers.clone(), own_http);
        Self { id: raft.id().clone(), raft, members, peers, leader, reports: Arc::default() }
    }

    /// Returns a server's name, or else its id.
    pub(crate) fn name(&self, id: &ServerId) -> String {
        self.members.name(id.as_str()).unwrap_or_else(|| id.to_string())
    }

    /// Returns the HTTP endpoint of a server, whatever gossip says about its liveness.
    pub(crate) fn peer(&self, id: &ServerId) -> Option<Peer> {
        self.leader.http_of(&self.members.member(id.as_str())?)
    }

    /// Returns the HTTP endpoint of a server that gossip lists as alive, or that reports to this leader.
    pub(crate) fn live_peer(&self, id: &ServerId) -> Option<Peer> {
        let is_alive = self.members.member(id.as_str())?.liveness == Liveness::Alive;
        self.peer(id).filter(|_| is_alive || self.reports.get(id).is_some())
    }
}
