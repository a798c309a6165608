//! How servers become members, stay members and leave.
//!
//! `founding` and `bootstrap` form a cluster. `leader` is the leader's work for the members, with `admission` for new
//! servers and `moves` for changed addresses. `leave` is how a server leaves, and `removed` how it learns of its removal.
//! `survey` finds out which programs the members run, `format` acts on that, and `watchdog` notices a stalled one.

pub(crate) mod addresses;
pub(crate) mod bootstrap;
pub(crate) mod departure;
pub(crate) mod duplicate_id;
pub(crate) mod earlier_version;
pub(crate) mod endpoints;
pub(crate) mod follow;
pub(crate) mod format;
pub(crate) mod leader;
pub(crate) mod leave;
pub(crate) mod many_voters;
pub(crate) mod readiness;
pub(crate) mod removed;
pub(crate) mod shutdown;
pub(crate) mod survey;
pub(crate) mod transfer;
pub(crate) mod watchdog;

mod admission;
mod founding;
mod founding_rpc;
mod moves;
mod no_leader;
mod requests;
mod shrunk;
mod state;
mod statuses;

pub(crate) use state::Membership;
