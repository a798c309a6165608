//! Autopilot for servers that embed openraft: 0.9 with the feature `v0-9`, and 0.10 with `v0-10`. Without
//! either, this crate is empty.
//!
//! Pass `OpenRaftCluster::new(raft)` to `Autopilot::builder`, and its `leadership()` to `supervise`. The `heal`
//! example is a complete program, and `docs/guides/engines.md` lists what each version supports.

#![cfg(any(feature = "v0-9", feature = "v0-10"))]
#![allow(clippy::disallowed_methods, reason = "an adapter reads the clock and starts tasks")]

mod cluster;
mod engine;
mod progress;
#[cfg(feature = "v0-10")]
mod v0_10;
#[cfg(feature = "v0-9")]
mod v0_9;
mod watchdog;

pub use cluster::OpenRaftCluster;
