//! Calls between servers: forwarded proposals, and requests to an application's services.
//!
//! They bypass the actor, except that a proposal enters its queue like a local one. So they cannot delay a heartbeat or
//! an election, and neither core sees them.

pub(super) mod budget;
mod message;
pub(super) mod outstanding;
pub(super) mod receive;
pub(super) mod send;
pub(super) mod service;
