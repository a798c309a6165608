//! The legacy peer API of hashicorp/raft, which identifies servers by address, for ported programs.
//!
//! As in hashicorp/raft, the id of a server added this way is its address. New code should use
//! [`Raft::add_voter`](crate::Raft::add_voter) and the related methods.

#[cfg(feature = "tokio")]
mod peers;

// Forms that are kept only for earlier releases of this crate.
pub(crate) mod deprecated;
pub(crate) mod resolution;
mod short_log;
pub(crate) mod snapshot_schedule;

#[cfg(feature = "tokio")]
pub use peers::{add_peer, remove_peer, set_peers};
