//! Resolves Raft addresses through gossip, since those in the configuration may be outdated.
//!
//! A wrong address is harmless: any server but the intended one rejects the request.

use std::sync::{Arc, OnceLock};

use raft::transport::ServerAddressProvider;
use raft::{ServerAddress, ServerId};

use crate::gossip::{Liveness, MemberView, Members};

/// Resolves nothing before [`GossipAddresses::follow`]: Raft starts before gossip.
#[derive(Clone, Debug, Default)]
pub(crate) struct GossipAddresses(Arc<OnceLock<Members>>);

impl GossipAddresses {
    pub(crate) fn follow(&self, members: &Members) {
        let _ = self.0.set(members.clone());
    }
}

impl ServerAddressProvider for GossipAddresses {
    fn address(&self, id: &ServerId) -> Option<ServerAddress> {
        seen_at(&self.0.get()?.member(id.as_str())?)
    }
}

/// Returns a live member's Raft address. For a failed member, gossip is no more current than the configuration.
pub(crate) fn seen_at(member: &MemberView) -> Option<ServerAddress> {
    let raft = member.profile.raft.filter(|_| member.liveness == Liveness::Alive)?;
    Some(ServerAddress::from(raft.to_string()))
}
