//! A server's work as a member: it reads, proposes, forwards to the leader, reports its condition, joins and leaves.
//!
//! Each task gets the narrowest of three handles: `ClusterClient` reaches the other servers, `Replica` adds the local
//! state, and `Membership` adds joining and leaving.

pub mod read;

pub(crate) mod agreement;
pub(crate) mod client;
pub(crate) mod disk_guard;
pub(crate) mod doubts;
pub(crate) mod formats;
mod leaders;
pub(crate) mod membership;
pub(crate) mod old_leader;
pub(crate) mod peer_client;
pub(crate) mod proposer;
pub(crate) mod replica;
pub(crate) mod reports;
mod silence;
pub(crate) mod status;
