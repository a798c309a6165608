//! Tests that install a global allocator or metrics recorder.
//!
//! They can run in parallel: allocations are counted per thread, and only the telemetry test starts servers that
//! report metrics.
#![allow(clippy::disallowed_methods, reason = "tests may start tasks and read the clock")]

#[path = "../support/mod.rs"]
mod support;

mod allocations;
mod log_allocations;
mod telemetry;
