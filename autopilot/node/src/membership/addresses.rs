//! Where Raft dials the other servers: where gossip sees them live. The configuration may name addresses that they had before.
//!
//! A wrong address does no harm: whoever is not the server that is meant refuses the request.

use std::sync::{Arc, OnceLock};

use raft::transport::ServerAddressProvider;
use raft::{ServerAddress, ServerId};

use crate::gossip::{Liveness, MemberView, Members};

/// Knows nothing before [`GossipAddresses::follow`]: Raft starts before gossip does.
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

/// Where the Raft of a live member listens. Of one that is down gossip knows no better than the configuration.
pub(crate) fn seen_at(member: &MemberView) -> Option<ServerAddress> {
    let raft = member.profile.raft.filter(|_| member.liveness == Liveness::Alive)?;
    Some(ServerAddress::from(raft.to_string()))
}
