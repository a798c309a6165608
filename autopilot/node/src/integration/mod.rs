//! Connects autopilot and the operator API to gossip, the control state and the node's own findings.
//!
//! The control state is the replicated autopilot configuration, ledger and list of operator-removed servers. A finding
//! is a condition that needs an operator.

pub(crate) mod canary;
pub(crate) mod delegate;
pub(crate) mod host;
pub(crate) mod ignored_settings;
pub(crate) mod links;
mod own_promoter;
pub(crate) mod reachability;
pub(crate) mod witnesses;
