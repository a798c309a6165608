//! How the leader learns the condition of each member: it polls one report from each, once per second.

pub(crate) mod backup_status;
pub(crate) mod builds;
pub(crate) mod fetch;
pub(crate) mod links;
pub(crate) mod outdated;
pub(crate) mod poll;
pub(crate) mod report;
pub(crate) mod store;
