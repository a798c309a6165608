//! Keeps an unrelated server from being drawn into a cluster because it reuses the address of a dead member.
//!
//! Members keep probing the address of a dead one. A server that receives such a probe from an unknown sender does not
//! act on it, and replies with only its identity. The sender contacts it again only if it is the expected server.

use std::net::SocketAddr;

use foca::{Header, Message};

use super::super::identity::Identity;
use super::super::{cluster, labels};
use super::Gossip;

/// Marks an announcement as a reconnection attempt: it is sent as the `version` of the recipient's identity, where a
/// join has 0. Both use generation 0, because the sender does not know the recipient's real generation.
const RECONNECT: u32 = 1;
/// The reply that carries only an identity. The message has no other use.
const IDENTIFY: Message<Identity> = Message::Broadcast;
/// Limit on the addresses that are tracked to log each only once.
const LOGGED_ADDRESSES_MAX: usize = 64;

impl Gossip {
    /// Looks for the server that was last at this address.
    pub(super) fn reconnect(&mut self, address: SocketAddr) {
        self.announce(Identity::at(address, 0, RECONNECT));
    }

    /// Returns whether to process a datagram. The caller has already rejected senders with a different cluster id.
    pub(super) fn admits(&mut self, Header { src, dst, message, .. }: &Header<Identity>) -> bool {
        if self.cluster.is_some() && self.cluster == cluster::advertised_id(src) {
            return true;
        }
        let own = self.foca.identity();
        let names = (labels::cluster_name(own), labels::cluster_name(src));
        if let (Some(own), Some(remote)) = names
            && own != remote
        {
            let reason = format!("its cluster_name is {remote:?}, and this server's is {own:?}");
            self.log_ignored(src, &reason);
            return false;
        }
        if *message == IDENTIFY {
            if names.0 == names.1
                && self.address_book.expects(src.address, &src.profile.id, &src.profile.name)
            {
                self.announce(src.clone());
            } else {
                self.log_ignored(src, "it has the address of a former member; to add it, start it with join");
            }
            return false;
        }
        let is_known = self.known(src.address).is_some_and(|known| known.profile.id == src.profile.id);
        let is_join_target = self.join_addresses.contains(&src.address)
            || self
                .pending_joins
                .iter()
                .any(|(target, waiting)| *target == src.address && !waiting.is_closed());
        if is_known || is_join_target || dst.generation() == own.generation() {
            return true;
        }
        // A reconnection attempt may look like a join.
        if names.0.is_some() && names.1.is_none() && cluster::advertised_id(src).is_some() {
            self.log_ignored(
                src,
                "its cluster has no cluster_name, and this server was not started to join it",
            );
            return false;
        }
        // A join is addressed to generation 0 and version 0.
        let is_join = *message == Message::Announce && dst.precedence_key() == (0, 0);
        if !is_join {
            self.reply(src, IDENTIFY);
        }
        is_join
    }

    fn log_ignored(&mut self, other: &Identity, reason: &str) {
        if self.logged_addresses.len() >= LOGGED_ADDRESSES_MAX {
            self.logged_addresses.clear();
        }
        if self.logged_addresses.insert(other.address) {
            tracing::warn!(name = %other.profile.name, gossip = %other.address, "ignored a server: {reason}");
        }
    }
}
