//! Simulated clusters driven by autopilot's real control loop: scripted scenarios and random histories.

#[path = "../../../../../promoter-plugins/tests/scenarios/cluster.rs"]
mod cluster;
mod random;
#[path = "../../../../../promoter-plugins/tests/scenarios/scripted.rs"]
mod scripted;

const TESTDATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../promoter-plugins/testdata");
const SKIPPED_ROUNDS_MAX: usize = 0;
