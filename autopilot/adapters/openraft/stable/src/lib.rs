//! Autopilot for servers that embed a stable release of openraft 0.10.
//!
//! Pass `OpenRaftCluster::new(raft)` to `Autopilot::builder`, and its `leadership()` to `supervise`; see
//! `docs/guides/engines.md`. The type configuration must keep openraft's default `Membership` and `MembershipEdit`.
//!
//! This package compiles the sources of `autopilot-openraft`, which serves 0.9 and an alpha of 0.10.

#![allow(clippy::disallowed_methods, reason = "an adapter reads the clock and starts tasks")]

#[path = "../../src/cluster.rs"]
mod cluster;
#[path = "../../src/notes.rs"]
mod notes;
#[path = "../../src/progress.rs"]
mod progress;
#[path = "../../src/raft_api.rs"]
mod raft_api;
mod type_config;
#[path = "../../src/v0_10.rs"]
mod v0_10;
#[path = "../../src/watchdog.rs"]
mod watchdog;

pub use cluster::OpenRaftCluster;
