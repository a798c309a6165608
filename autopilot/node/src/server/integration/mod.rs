//! Connects autopilot and the operator API to gossip, the replicated state and the members' reports.

pub(crate) mod canary;
pub(crate) mod delegate;
pub(crate) mod host;
pub(crate) mod ignored_settings;
pub(crate) mod ledger_age;
mod own_promoter;
mod termination;
