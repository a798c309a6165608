//! The `Raft` handle and the tasks behind it: one actor, a disk thread, an apply thread.
//!
//! Only the actor steps the core. Everything else reaches it through three bounded queues: client requests,
//! messages from the transport, and reports from the disk and the state machine. This is the only part of the
//! crate that reads a clock or starts tasks.
//!
//! No two files import each other, even indirectly. From the bottom up:
//!
//! 1. Messages and shared types: `requests`, `reads`, `queues`.
//! 2. The workers, `disk` and `apply`, and what the handle reads: `metrics` and the channels in `observe`.
//! 3. The actor's `state`, and the `handle`.
//! 4. One module per feature, such as `proposals` or `repair`, which adds methods to the actor and to the handle.
//! 5. The event loop in `actor`, and the `builder` that starts it.
#![allow(clippy::disallowed_methods, reason = "the driver is where clock, tasks and threads belong")]

// The documentation of `Raft` lists its methods in this order. The blank lines keep rustfmt from sorting it.
mod proposal;
mod proposals;

mod batches;

mod calls;

mod handle;

mod builder;

mod members;

mod identify;

mod weak_handle;

mod restores;

mod log_reads;

mod digests;

pub(crate) mod repair;

mod recover;

mod fences;

mod actor;
mod apply;
mod apply_load;
mod apply_schedule;
mod digest_worker;
mod disk;
mod executor;
mod foreign_peers;
mod log_age;
mod metrics;
mod observe;
mod queues;
mod reads;
mod rejoin;
mod requests;
mod resume;
mod shared_lease;
mod snapshot_schedule;
mod snapshot_worker;
mod snapshots;
mod staged_restore;
mod state;
mod stats;
#[cfg(test)]
mod tests;

pub use self::metrics::{Leadership, LeadershipWatch, Metrics, PeerMetrics};
pub use self::observe::observers::{Observation, Observer};
pub use builder::{RaftBuilder, StartFailure};
pub use calls::send::CallOptions;
pub use calls::service::{Call, Calls, Service};
pub use executor::{Executor, Operation};
pub use handle::Raft;
pub use members::ConfigurationState;
pub use proposal::Proposal;
pub use proposals::Proposed;
pub use reads::LeaseRead;
pub use requests::replies::Applied;
pub use stats::Stats;
pub use weak_handle::WeakRaft;
