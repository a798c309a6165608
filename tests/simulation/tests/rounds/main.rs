//! Autopilot's rounds and the policies, on many small clusters. These tests only compute, so they share the simulator's
//! optimized build.

#[path = "../../../../autopilot/tests/support/promoters.rs"]
#[allow(dead_code, reason = "the library's tests use the rest")]
mod promoters;

mod conformance;
mod policies;
mod safety;
