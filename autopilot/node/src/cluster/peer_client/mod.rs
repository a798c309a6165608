//! HTTP requests to other servers, and to the leader in particular.

mod client;
mod connector;
pub(crate) mod known_peers;
mod leader;
mod responses;

pub(crate) use client::{PeerClient, cluster_of};
pub(crate) use connector::Peer;
pub(crate) use leader::{LEADER_WAIT, LeaderClient, hops, internal_call, without_wait};
