//! The autopilot runtime: a handle, and one task that gathers the inputs of each round and executes its step.
//!
//! All decisions are made in `core`. Handles send requests to the task over a bounded channel and read what it
//! publishes. The locks on those values are never held across an await, so a read does not wait for a round.
//!
//! Each module uses only those before it:
//! * `handle`: what a program holds;
//! * `calls`: calls into the engine, the application and the promoter;
//! * `state`: what the task owns, such as overrides, the ledger, probes and submitted changes;
//! * `task`: the operations of the update loop and the reconcile loop;
//! * `requests`: the operations of requests;
//! * `serve`: the timers and the request queue;
//! * `builder`: starts autopilot;
//! * `supervise`: starts and stops it as leadership changes.
#![allow(
    clippy::disallowed_methods,
    reason = "the driver is where the clock is read and the one task is started"
)]

mod builder;
mod calls;
mod handle;
mod requests;
mod serve;
mod state;
mod supervise;
mod task;

pub use builder::Builder;
pub use calls::intervals::Intervals;
pub use handle::autopilot::{Autopilot, Status};
pub use supervise::{Leadership, LeadershipSource, Supervisor, WatchedLeadership, supervise};
