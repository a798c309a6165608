//! Connects autopilot and the operator API to gossip, the replicated state and the members' reports.
//!
//! `delegate` is autopilot's view of the node, and `host` is the operator API's. `canary` halts an upgrade whose first
//! server failed, and `own_promoter` configures the application's policy for choosing voters. `ignored_settings`
//! reports local settings that have no effect because the cluster has stored others.

pub(crate) mod canary;
pub(crate) mod delegate;
pub(crate) mod host;
pub(crate) mod ignored_settings;
pub(crate) mod ledger_age;
mod own_promoter;
