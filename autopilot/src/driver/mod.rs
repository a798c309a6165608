//! The autopilot runtime: a handle, and one task that gathers the inputs of each round and executes its step.
//!
//! All decisions are made in `core`. Handles send requests to the task over a bounded channel and read what it
//! publishes. They share no lock with it.
//!
//! Each file uses only those before it:
//! * values: `error`, `intervals`, `command`, `change`, `records`, `running_probe`;
//! * calls into user code: `isolate`, `faults`, `ports`;
//! * the state on both ends of the channel: `handle`, `event_log`, `state`;
//! * the control loop: `expiry`, `ledger`, `audit`, `submit`, `round`, `probing`, `sequence`;
//! * requests: `overrides`, `dry_run`, `membership`, `leave`, `readmission`, `dispatch`;
//! * start and stop: `task`, `builder`, `supervise`.

#![allow(
    clippy::disallowed_methods,
    reason = "the driver is where the clock is read and the one task is started"
)]

mod builder;
mod calls;
mod handle;
mod requests;
mod sequence;
mod serve;
mod state;
mod supervise;
mod task;

pub use builder::Builder;
pub use calls::intervals::Intervals;
pub use handle::autopilot::{Autopilot, Status};
pub use handle::error::{
    AddServerError, ApplyError, OverrideError, PruneError, RemoveServerError, RequestError,
};
pub use supervise::{Leadership, LeadershipSource, Supervisor, WatchedLeadership, supervise};
