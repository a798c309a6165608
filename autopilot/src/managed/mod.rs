//! A Raft server with autopilot, behind one handle that works on every server.
//!
//! `handle` has the public methods, and `requests` sends them to the leader, where `service` passes them to autopilot.
//! `joining`, `founding` and `reports` continue in the background. `direct` responds to the last two on every server.
#![allow(
    clippy::disallowed_methods,
    reason = "a driver: it starts tasks, and reads the clock to bound retries"
)]

mod builder;
mod direct;
mod error;
mod founding;
mod handle;
mod joining;
mod protocol;
mod readiness;
mod reports;
mod requests;
mod service;
mod state_keys;

pub use self::builder::ManagedBuilder;
pub use self::error::ManagedError;
pub use self::handle::ManagedRaft;
pub use self::protocol::ClusterHealth;
