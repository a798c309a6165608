//! Recovery from quorum loss. `raft::repair::plan` and `raft::fence` make the decisions.

pub(crate) mod detach;
pub(crate) mod duplicate_id;
pub(crate) mod endpoints;
pub(crate) mod introduction;
pub(crate) mod meeting;
pub(crate) mod peers_file;
pub(crate) mod relatives;
pub(crate) mod report;

mod set_aside;
pub(crate) mod sides;
mod summary;
mod survivors;
