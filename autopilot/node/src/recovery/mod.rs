//! Recovery from quorum loss. `raft::repair::plan` makes the decisions.

pub(crate) mod endpoints;
pub(crate) mod peers_file;
pub(crate) mod relatives;

mod report;
mod summary;
