//! Connects autopilot and the operator API to gossip, the replicated state and the node's health checks.
//!
//! `delegate` is autopilot's view of the node, and `host` is the operator API's. `witnesses` asks other servers to
//! confirm a failure, `links` measures latency, and `reachability` checks that followers can connect to the leader.
//! `canary` halts an upgrade whose first server failed, and `own_promoter` configures the application's policy for
//! choosing voters. `ignored_settings` reports local settings that have no effect because the cluster has stored
//! others.

pub(crate) mod canary;
pub(crate) mod delegate;
pub(crate) mod host;
pub(crate) mod ignored_settings;
pub(crate) mod links;
mod own_promoter;
pub(crate) mod reachability;
pub(crate) mod witnesses;
