//! The tests that need clusters, or injected faults.
#![allow(clippy::disallowed_methods, reason = "tests may start tasks and read the clock")]

#[path = "../sqlite/support.rs"]
#[allow(dead_code, reason = "the fast tier uses the rest")]
mod support;

mod cluster;
mod failed_sync;
