//! Conformance suites for stores. They demand only what a server relies on, so a store may be simpler than ours.

mod common;
mod log;
mod snapshots;

pub use log::log_store_conformance;
pub use snapshots::snapshot_store_conformance;
