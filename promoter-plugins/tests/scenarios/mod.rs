//! Scripted scenarios of the policies. The simulator's optimized build also runs them, without skipping any round.

mod cluster;
mod scripted;

const TESTDATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata");
const SKIPPED_ROUNDS_MAX: usize = 29;
