//! The result of a simulation run.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::Time;

/// An invariant violation or a panic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The checker that reported it.
    pub checker: &'static str,
    /// What the checker observed, or the panic message.
    pub message: String,
    /// When it occurred, in global simulated time.
    pub at: Time,
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The seed that reproduces the run.
    pub seed: u64,
    /// The number of events handled.
    pub events: u64,
    /// The elapsed virtual time.
    pub time: Duration,
    /// A hash of the whole run, for determinism checks.
    pub hash: u64,
    /// The coverage counters.
    pub coverage: BTreeMap<&'static str, u64>,
    /// How often the run entered each coverage region, by id.
    pub regions: BTreeMap<&'static str, u64>,
    /// The number of faults injected, including those that `Options::skip` suppressed.
    pub faults: u64,
    /// The first failure, if any.
    pub failure: Option<Failure>,
}
