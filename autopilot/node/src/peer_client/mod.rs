//! HTTP requests to other servers, and to the leader in particular.

mod client;
// Opens TCP and TLS connections.
mod connector;
// Finds the other servers before gossip runs.
pub(crate) mod known_peers;
mod leader;

pub(crate) use client::{PeerClient, cluster_of};
pub(crate) use connector::Peer;
// `hops` returns how many servers have forwarded a request.
pub(crate) use leader::{LeaderClient, hops};
