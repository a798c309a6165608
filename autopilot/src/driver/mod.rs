//! The autopilot runtime: a handle, and one task that runs the control loop. Each iteration, or round, gathers inputs,
//! decides on at most one step (a membership change or leadership transfer) and executes it.
//!
//! All decisions are made in `core`. Handles send requests to the task over a bounded channel and read what it
//! publishes. They share no lock with it.
//!
//! Each file uses only those before it:
//! * values: `error`, `intervals`, `command`, `change`, `records`, `running_probe`;
//! * calls into user code: `isolate`, `faults`, `ports` (the Raft engine, the application and the promotion policy);
//! * the state on both ends of the channel: `handle`, `event_log`, `state`;
//! * the control loop: `expiry`, `ledger` (the state that survives a failover), `audit`, `submit`, `round`, `probing`
//!   (test writes), `sequence`;
//! * requests: `overrides`, `dry_run`, `membership`, `leave`, `dispatch`;
//! * start and stop: `task`, `builder`, `supervise`.

#![allow(
    clippy::disallowed_methods,
    reason = "the driver is where the clock is read and the one task is started"
)]

mod audit; // Audit log entries other than autopilot's own events, and those of earlier leaders.
mod builder;
mod change; // A membership or leadership change, and how to recognize its outcome.
mod command; // The requests that a handle sends to the task.
mod dispatch; // Routes each request to its handler.
mod dry_run;
mod error;
mod event_log;
mod expiry; // Ends the operator overrides and stop approvals that no longer apply.
mod faults; // Reports failing calls to the application as warnings.
mod handle;
mod intervals;
mod isolate; // Runs user code on a blocking thread, with a timeout.
mod leave; // A server's request to leave the cluster.
mod ledger;
mod membership; // Requests that change membership or leadership.
mod overrides; // An operator's manual exceptions to autopilot's decisions, such as a pause.
mod ports; // Calls to the Raft implementation, the application and the promotion policy.
mod probing; // Runs probes: no-op entries that show which servers can persist.
mod records; // The latest rounds, kept for replay.
mod round;
mod running_probe; // The state of a probe in flight.
mod sequence; // Executes the I/O operations that `core` asks for, in order.
mod state;
mod submit; // Submits changes to the Raft implementation, and tracks their outcome.
mod supervise; // Starts and stops autopilot as leadership changes.
mod task;

pub use builder::Builder;
pub use error::{AddServerError, ApplyError, OverrideError, PruneError, RemoveServerError, RequestError};
pub use handle::{Autopilot, Status};
pub use intervals::Intervals;
pub use supervise::{Leadership, LeadershipSource, Supervisor, WatchedLeadership, supervise};
