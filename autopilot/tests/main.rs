//! The library's integration tests, in one binary. Only `allocations` and `supervisor_restart` need their own process.
//!
//! `gate` tests the last safety check of a membership change, `ledger` the state that survives a failover, `probes` the
//! no-op writes that test the servers' disks, `round` a single control loop iteration, and `reference` compares
//! decisions with hashicorp/raft-autopilot.
#![allow(clippy::disallowed_methods, reason = "tests spawn tasks, sleep and read the runtime's clock")]

mod compose;
mod docs;
mod driver;
mod embedding;
mod examples;
mod explain;
mod failover;
mod fast_repair;
mod gate;
mod health;
mod impaired;
mod isolation;
mod ledger;
mod overrides;
mod policy_change;
mod probes;
mod raft_adapter;
mod raft_faults;
mod random_calls;
mod reference;
mod rejoin;
mod removal;
mod repairs;
mod round;
mod safety;
mod support;
