//! How the leader learns the condition of each member: it polls one report from each, once per second.

pub(crate) mod builds;
pub(crate) mod compat;
pub(crate) mod fetch;
pub(crate) mod links;
pub(crate) mod poll;
pub(crate) mod report;
pub(crate) mod store;
#[cfg(all(test, feature = "testing"))]
mod tests;
