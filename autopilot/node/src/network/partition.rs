//! The servers from which a test has partitioned this one. Outside tests there are none.

use std::net::SocketAddr;

use parking_lot::RwLock;

/// The id and the gossip address of each blocked server.
#[derive(Debug, Default)]
pub(crate) struct Partition(pub(crate) RwLock<Vec<(String, Option<SocketAddr>)>>);

// A panic cannot leave it half updated, and the public `GossipSocket`, which holds one, is unwind safe.
impl std::panic::RefUnwindSafe for Partition {}

impl Partition {
    pub(crate) fn blocks(&self, id: &str) -> bool {
        self.0.read().iter().any(|(blocked, _)| blocked == id)
    }

    pub(crate) fn blocks_gossip(&self, address: SocketAddr) -> bool {
        self.0.read().iter().any(|(_, blocked)| *blocked == Some(address))
    }
}
