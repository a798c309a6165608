//! A Raft server with autopilot, behind one handle that works on every server.
#![allow(
    clippy::disallowed_methods,
    reason = "a driver: it starts a task, and reads the clock to bound retries"
)]

mod error;
mod handle;
mod protocol;
mod service;

pub use self::error::ManagedError;
pub use self::handle::ManagedRaft;
pub use self::protocol::ClusterHealth;
