//! The deterministic simulator: several [`raft::core::RaftCore`]s and the production storage code over a simulated
//! network and simulated disks.
//!
//! The seed determines the whole run: there is one event queue and one virtual clock, and every random choice comes
//! from a named stream of the seed. After every event the invariants in [`check`] are checked across all servers,
//! including against what would survive a crash at that moment.
//!
//! Start with the parameters of a run ([`options`]) and the event loop ([`world`]). Then read the simulated environment
//! ([`server`], [`clock`], [`network`], [`disk`]), the fault injector ([`nemesis`]), the clients ([`workload`],
//! [`register`]), autopilot ([`control_plane`]) and the operator's procedures ([`routines`]). Runs are verified by
//! [`check`], [`linearizable`] and the specification in [`spec`], which are themselves tested with deliberate bugs
//! ([`mutant`] names them, [`defects`] loads their source edits, and [`plant`] applies those to a copy of the
//! repository). Finally, [`swarm`] runs many seeds, [`shrink`] minimizes a failure, and [`coverage`] relates runs to
//! the known failure modes in [`catalogue`].
//!
//! The simulator uses no real threads, sockets or files for its servers. The tests in `tests/live` cover those.

pub mod catalogue;
pub mod check;
pub mod clock;
pub mod control_plane;
pub mod coverage;
pub mod defects;
pub mod disk;
pub mod latency_profile;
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
