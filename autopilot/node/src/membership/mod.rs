//! How servers become members, stay members and leave.
//!
//! `bootstrap` and `bootstrap_agreement` form a cluster. `leader` is the leader's work for the members, with `admission`
//! for new servers and `address_changes` for moved ones. `leave` is how a server leaves, and `removed` how it learns of
//! its removal. `status_poller` finds out which versions the members run, `format` activates the newest version of the
//! application's commands that all of them support, and `watchdog` notices a stalled server.

pub(crate) mod addresses;
pub(crate) mod bootstrap;
pub(crate) mod departure;
pub(crate) mod duplicate_id;
pub(crate) mod earlier_version;
pub(crate) mod endpoints;
pub(crate) mod format;
pub(crate) mod gossip_sync;
pub(crate) mod leader;
pub(crate) mod leave;
pub(crate) mod many_voters;
pub(crate) mod readiness;
pub(crate) mod removed;
pub(crate) mod shutdown;
pub(crate) mod status_poller;
pub(crate) mod transfer;
pub(crate) mod watchdog;

mod address_changes;
mod admission;
mod bootstrap_agreement;
mod bootstrap_rpc;
mod missing_voters;
mod no_leader;
mod requests;
mod state;
mod statuses;

pub(crate) use state::Membership;
