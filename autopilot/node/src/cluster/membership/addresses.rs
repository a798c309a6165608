//! Resolves Raft addresses through gossip, since those in the configuration may be outdated.
//!
//! A wrong address is harmless: any server but the intended one rejects the request.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use raft::core::Peer;
use raft::transport::ServerAddressProvider;
use raft::{ServerAddress, ServerId};

use crate::network::gossip::{Liveness, MemberView, Members};

/// Resolves nothing before [`GossipAddresses::follow`]: Raft starts before gossip.
#[derive(Clone, Debug, Default)]
pub(crate) struct GossipAddresses {
    members: Arc<OnceLock<Members>>,
    /// The address that Raft last dialled for each gossip member.
    dialled: Arc<Mutex<BTreeMap<ServerId, ServerAddress>>>,
    /// Whether this server holds a cluster's data. If so, Raft uses the cluster id to reject other clusters.
    has_state: Arc<AtomicBool>,
}

impl GossipAddresses {
    pub(crate) fn follow(&self, members: &Members) {
        let _ = self.members.set(members.clone());
    }

    pub(crate) fn set_has_state(&self) {
        self.has_state.store(true, Ordering::Relaxed);
    }

    /// Whether to accept Raft requests from this sender. A server without data accepts only senders that are gossip
    /// members. That server may have both the id and the address of another cluster's dead member, and that cluster's
    /// leader would otherwise replicate its data to it.
    pub(crate) fn accepts(&self, from: &Peer) -> bool {
        let is_in_gossip = || {
            let advertised = self.members.get()?.member(from.id.as_str())?.profile.raft?;
            let claimed: SocketAddr = from.address.as_str().parse().ok()?;
            Some(advertised.ip() == claimed.ip() && [0, advertised.port()].contains(&claimed.port()))
        };
        self.has_state.load(Ordering::Relaxed) || is_in_gossip() == Some(true)
    }

    /// Returns whether Raft's latest connection to the server goes to this address.
    pub(crate) fn was_dialled(&self, id: &ServerId, address: &ServerAddress) -> bool {
        self.dialled.lock().get(id) == Some(address)
    }
}

impl ServerAddressProvider for GossipAddresses {
    fn address(&self, id: &ServerId) -> Option<ServerAddress> {
        let members = self.members.get()?;
        let mut dialled = self.dialled.lock();
        dialled.retain(|other, _| other != id && members.member(other.as_str()).is_some());
        let address = live_raft_address(&members.member(id.as_str())?)?;
        dialled.insert(id.clone(), address.clone());
        Some(address)
    }
}

/// Returns a live member's Raft address. For a failed member, gossip is no more current than the configuration.
pub(crate) fn live_raft_address(member: &MemberView) -> Option<ServerAddress> {
    let raft = member.profile.raft.filter(|_| member.liveness == Liveness::Alive)?;
    Some(ServerAddress::from(raft.to_string()))
}
