//! Autopilot on this server: what it asks of the application, who should vote, when it may start, and what is kept of what it did.

pub(crate) mod application;
pub(crate) mod canary;
pub(crate) mod decisions;
pub(crate) mod events;
pub(crate) mod leadership;
pub(crate) mod policy;
pub(crate) mod reachability;
pub(crate) mod reported;
pub(crate) mod rounds;
pub(crate) mod witnesses;
