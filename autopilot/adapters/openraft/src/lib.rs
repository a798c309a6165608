//! Autopilot for servers that embed openraft: 0.9 with the feature `v0-9`, and 0.10.2 or later with `v0-10`.
//! Without either, this crate is empty. On 0.10, the type configuration must keep the default `Membership` and `MembershipEdit`.
//! openraft is compiled only with one of these features, which keeps other builds of the workspace fast.
//!
//! Pass `OpenRaftCluster::new(raft)` to `Autopilot::builder`, and its `leadership()` to `supervise`. The `heal`
//! example is a complete program, and `docs/reference/engines.md` lists what each version supports.
//!
//! # No-ops on 0.9
//!
//! 0.9 reports no contact times, so a server counts as in contact while it keeps up with the log. In an idle
//! cluster, only autopilot's no-ops reveal a partitioned follower. Periodic no-ops stop while reconciliation is
//! disabled. A server receiving a snapshot is unhealthy until it has installed it.
//!
//! 0.9 also cannot append a blank entry. Give the adapter a request that your state machine ignores, with
//! `with_noop`.
//!
//! Otherwise the adapter repeats the current membership entry, unless your program is already writing. This has two
//! costs:
//!
//! * Until that entry commits, your own `add_learner` fails with `InProgress`. Retry it.
//! * The entry restarts snapshot transfers. While any member needs a snapshot, even one that is down, autopilot
//!   therefore writes a no-op only before it makes a change or approves stopping a server.

#![cfg(any(feature = "v0-9", feature = "v0-10"))]
#![allow(clippy::disallowed_methods, reason = "an adapter reads the clock and starts tasks")]

mod cluster;
mod notes;
mod progress;
mod raft_api;
#[cfg(feature = "v0-10")]
mod type_config;
#[cfg(feature = "v0-10")]
mod v0_10;
#[cfg(feature = "v0-9")]
mod v0_9;
mod watchdog;

pub use cluster::OpenRaftCluster;
