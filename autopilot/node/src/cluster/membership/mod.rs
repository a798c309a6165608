//! How servers become members of the Raft configuration, stay members and leave. Servers discover each other by gossip.

pub(crate) mod addresses;
pub(crate) mod bootstrap;
pub(crate) mod departure;
pub(crate) mod endpoints;
pub(crate) mod gossip_sync;
pub(crate) mod leader;
pub(crate) mod leave;
pub(crate) mod many_voters;
pub(crate) mod no_leader;
pub(crate) mod readiness;
pub(crate) mod removed;
pub(crate) mod shutdown;
pub(crate) mod stopping;
pub(crate) mod transfer;
pub(crate) mod watchdog;

mod address_changes;
mod admission;
mod bootstrap_agreement;
mod bootstrap_rpc;
mod missing_voters;
mod requests;
mod state;

pub(crate) use state::Membership;
