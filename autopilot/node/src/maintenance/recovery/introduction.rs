//! What a server says about itself when it meets another.

use std::net::SocketAddr;

use raft::fence::Side;
use raft::{Configuration, ServerAddress, ServerId};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Introduction {
    pub(crate) id: ServerId,
    pub(crate) name: String,
    pub(crate) raft: ServerAddress,
    pub(crate) gossip: SocketAddr,
    pub(crate) members: Configuration,
    pub(crate) is_fenced: bool,
    pub(crate) side: Side,
    /// The ids and HTTP addresses of the servers of undecided sides that it meets.
    #[serde(default)]
    pub(crate) undecided_servers: Vec<(String, SocketAddr)>,
}

impl Introduction {
    pub(super) const fn serves(&self) -> bool {
        self.side.has_leader && !self.is_fenced
    }
}
