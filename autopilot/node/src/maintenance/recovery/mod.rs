//! Recovery from quorum loss. `raft::internals::repair::plan` and `raft::fence` make the decisions.
//!
//! A recovery keeps the most complete log, and that of a quarantined survivor only if there is no other. Running servers that
//! autopilot had removed take part. The procedure is in `docs/operations/recovery.md`.

pub(crate) mod detach;
pub(crate) mod duplicate_id;
pub(crate) mod endpoints;
pub(crate) mod introduction;
pub(crate) mod meeting;
pub(crate) mod other_sides;
pub(crate) mod peers_file;
pub(crate) mod report;

mod lost;
pub(crate) mod set_aside;
pub(crate) mod sides;
mod summary;
mod survivors;
