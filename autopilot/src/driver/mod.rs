//! The autopilot runtime: a handle, and one task that gathers inputs, runs a round and executes its step.
//!
//! All decisions are made in `core`. Handles send requests to the task over a bounded channel and read what it
//! publishes. They share no lock with it.

#![allow(
    clippy::disallowed_methods,
    reason = "the driver is where the clock is read and the one task is started"
)]

mod builder;
mod changes;
mod command;
mod error;
mod faults;
mod handle;
mod isolate;
mod leave;
mod ledger;
mod overrides;
mod ports;
mod probing;
mod propose;
mod request;
mod sequence;
mod supervise;
mod task;
mod timeline;

pub use builder::{Builder, Intervals};
pub use error::{AddServerError, ApplyError, OverrideError, PruneError, RemoveServerError, RequestError};
pub use handle::{Autopilot, Status};
pub use supervise::{Leadership, LeadershipSource, Supervisor, WatchedLeadership, supervise};
