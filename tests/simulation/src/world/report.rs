//! The result of a run.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::Time;

/// An invariant violation or a panic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The checker that reported it.
    pub checker: &'static str,
    /// The description.
    pub message: String,
    /// When it occurred, in true time.
    pub at: Time,
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The number of events handled.
    pub events: u64,
    /// The elapsed virtual time.
    pub time: Duration,
    /// A hash of the whole run, for determinism checks.
    pub hash: u64,
    /// The coverage counters.
    pub coverage: BTreeMap<&'static str, u64>,
    /// How often the run reached the situation (region) in which each known failure mode can occur, by its id in
    /// `catalogue.md`.
    pub regions: BTreeMap<&'static str, u64>,
    /// The number of faults started, including skipped ones.
    pub faults: u64,
    /// The first failure, if any.
    pub failure: Option<Failure>,
}
