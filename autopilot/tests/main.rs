//! The library's integration tests, in one binary.
#![allow(clippy::disallowed_methods, reason = "tests spawn tasks, sleep and read the runtime's clock")]

// With MinGW, the counter's thread-local storage allocates, and so recurses.
#[cfg(not(all(windows, target_env = "gnu")))]
mod allocations;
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
mod life_cycle;
mod managed;
mod model;
mod modes;
mod old_rounds;
mod overrides;
mod policy_change;
mod probes;
mod promoter_faults;
mod raft_adapter;
mod raft_application;
mod raft_conformance;
mod raft_ports;
mod reference;
mod rejoin;
mod removal;
mod repairs;
mod reports;
mod requests;
mod round;
mod rules;
mod settings;
mod suites;
mod support;
mod wanted_voters;
mod wrappers;
