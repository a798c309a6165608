//! The `Raft` handle and the tasks behind it: one actor that owns the core, a disk thread, an apply thread.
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

mod actor;
mod apply;
mod apply_schedule;
// `Raft::propose_all`, which proposes many commands in order.
mod batches;
mod builder;
// Computes digests: hashes of the state machine, which reveal diverged replicas.
mod digest_worker;
// The handle's methods for digests.
mod digests;
mod disk;
// Runs blocking work on threads or, in tests, as tasks.
mod executor;
// Detects and rejects servers of other clusters.
mod foreign_peers;
mod handle;
// Estimates the age of the oldest entry in the log.
mod log_age;
mod members;
mod metrics;
mod observe;
mod proposals;
mod queues;
mod reads;
// Recovers a running server from quorum loss.
mod recover;
// Rewrites damaged files, and replaces a diverged state.
mod repair;
mod requests;
// Restores an external snapshot, such as a backup, into the whole cluster.
mod restores;
// Reads the stores at start.
mod resume;
// Lets handles reuse the latest lease read without asking the actor.
mod shared_lease;
mod snapshot_schedule;
mod snapshot_worker;
mod snapshots;
mod state;
mod stats;
mod weak_handle;

pub use self::metrics::{Leadership, LeadershipWatch, Metrics, PeerMetrics};
pub use self::observe::observers::{Observation, Observer};
pub use builder::{RaftBuilder, StartFailure};
pub use executor::{Executor, Operation};
pub use handle::Raft;
pub use members::ConfigurationState;
pub use proposals::Proposed;
pub use reads::LeaseRead;
pub use repair::Rebuild;
pub use requests::replies::Applied;
pub use stats::Stats;
pub use weak_handle::WeakRaft;
