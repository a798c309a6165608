//! The parts of the task. Each owns the state of one job, and they share a `Context`.

pub(super) mod context;
pub(super) mod event_log;
pub(super) mod ledger;
pub(super) mod probing;
pub(super) mod publisher;
pub(super) mod readmission;
pub(super) mod records;
pub(super) mod submit;
