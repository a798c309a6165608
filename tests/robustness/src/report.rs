//! The result of a run.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// A failed check.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Violation {
    /// The check and how it failed, such as `history/lost-write`.
    pub code: String,
    /// The number of steps that had begun.
    pub steps: usize,
    /// What the check observed.
    pub message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.message)
    }
}

/// What a run found and reached.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The first violation of each code, in order.
    pub violations: Vec<Violation>,
    /// How often each fault was injected and each state was reached, by label.
    pub counts: BTreeMap<String, u64>,
    /// The duration of the run.
    pub seconds: f64,
    /// The part of it that deadlines did not count, because the machine was overloaded.
    pub stalled_seconds: f64,
}

impl Report {
    /// Returns the violation with this code.
    #[must_use]
    pub fn violation(&self, code: &str) -> Option<&Violation> {
        self.violations.iter().find(|violation| violation.code == code)
    }

    /// Sums the counts whose labels start with `prefix`.
    #[must_use]
    pub fn count(&self, prefix: &str) -> u64 {
        self.counts
            .iter()
            .filter(|(label, _)| crate::label::matches(label, prefix))
            .map(|(_, count)| count)
            .sum()
    }
}
