//! The library's integration tests, in one binary. Only `allocations` and `supervisor_restart` need their own process.
//!
//! `gate` tests the last safety check of a membership change, `ledger` the state that survives a failover, `probes` the
//! no-op writes that test the servers' disks, `round` a single control loop iteration, and `reference` compares
//! decisions with hashicorp/raft-autopilot.
#![allow(clippy::disallowed_methods, reason = "tests spawn tasks, sleep and read the runtime's clock")]

// Composing promoters, the policies that select the voters.
mod compose;
mod docs;
mod driver;
// Starting and querying autopilot as an application does.
mod embedding;
mod examples;
mod explain;
mod failover;
// A failed voter is replaced without waiting for the reconcile interval.
mod fast_repair;
mod gate;
mod health;
// Servers that are distant, hung, flapping or slow.
mod impaired;
// A Raft implementation, application or promoter that blocks, panics or returns invalid data.
mod isolation;
mod ledger;
// Operators' manual exceptions to autopilot's decisions.
mod overrides;
// Replacing the promoter at run time.
mod policy_change;
mod probes;
mod promoter_faults;
mod raft_adapter;
mod raft_application;
mod raft_faults;
mod random_calls;
mod reference;
mod rejoin;
mod removal;
// Rate limits never delay the replacement of a failed voter.
mod repairs;
mod reports;
mod round;
// An exhaustive check that no change loses the quorum.
mod safety;
mod settings;
mod support;
mod wanted_voters;
