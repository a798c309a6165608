//! Recovery from quorum loss.
//!
//! The server that gets the operator's request collects a `report` from each survivor, and `plan` decides from them.
//! `endpoints` runs the plan: the survivor with the most complete log bootstraps a new cluster, and the others copy its
//! snapshot. No step stores its progress. A repeated request finds in the reports what remains to be done.

pub(crate) mod endpoints;
// Keeps a manual recovery with a `peers.json` file from dropping log entries that another server still holds.
pub(crate) mod peers_file;

mod plan;
mod report;
#[cfg(test)]
mod tests;
