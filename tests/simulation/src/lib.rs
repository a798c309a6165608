//! The deterministic simulator: several [`raft::core::RaftCore`]s and the real stores over a simulated network and
//! simulated disks.
//!
//! The seed determines the whole run: there is one event queue and one virtual clock, and every random choice comes
//! from a named stream of the seed. After every event the invariants in [`check`] are checked across all servers,
//! including against what would survive a crash at that moment.
//!
//! Read in this order: [`options`], [`world`], [`server`], [`clock`], [`network`], [`disk`], [`nemesis`], [`workload`],
//! [`register`], [`control_plane`], [`routines`], [`check`], [`linearizable`], [`spec`], [`mutant`], [`defects`],
//! [`plant`], [`swarm`], [`shrink`], [`coverage`], [`catalogue`].
//!
//! **Not here.** Threads, sockets and files: the tests in `tests/live` use real ones.

pub mod catalogue;
pub mod check;
pub mod clock;
pub mod conditions;
pub mod control_plane;
pub mod coverage;
pub mod defects;
pub mod disk;
pub mod linearizable;
pub mod mutant;
pub mod nemesis;
pub mod network;
pub mod options;
pub mod plant;
pub mod random;
pub mod register;
pub mod routines;
pub mod server;
pub mod shrink;
pub mod spec;
pub mod state_machine;
pub mod swarm;
pub mod switch;
pub mod workload;
pub mod world;
