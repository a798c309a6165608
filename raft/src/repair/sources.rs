//! Chooses the server from which to copy a state.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// How long a source may make no progress. It makes none while it takes its snapshot, so each timeout doubles the time.
const PATIENCE: Duration = Duration::from_secs(20);
pub const PATIENCE_MAX: Duration = Duration::from_secs(20 << DOUBLINGS_MAX);
const DOUBLINGS_MAX: u32 = 6;

/// Why a state was not copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub text: String,
    pub timed_out: bool,
}

impl<E: fmt::Display> From<E> for Failure {
    fn from(error: E) -> Self {
        Self { text: error.to_string(), timed_out: false }
    }
}

/// The failed attempts of one repair, by source.
#[derive(Clone, Debug, Default)]
pub struct Sources(BTreeMap<String, Attempts>);

#[derive(Clone, Copy, Debug, Default)]
struct Attempts {
    failures: u32,
    timeouts: u32,
}

impl Sources {
    /// Returns the first of the candidates that has failed least often, and how long to wait for its progress.
    pub fn next<'a, T: fmt::Display>(&self, candidates: &'a [T]) -> Option<(&'a T, Duration)> {
        let source = candidates.iter().min_by_key(|source| self.attempts(source).failures)?;
        Some((source, self.patience(source)))
    }

    pub(super) fn patience(&self, source: &impl fmt::Display) -> Duration {
        PATIENCE * (1 << self.attempts(source).timeouts.min(DOUBLINGS_MAX))
    }

    fn attempts(&self, source: &impl fmt::Display) -> Attempts {
        self.0.get(&source.to_string()).copied().unwrap_or_default()
    }

    pub fn failed(&mut self, source: &impl fmt::Display, failure: &Failure) {
        let attempts = self.0.entry(source.to_string()).or_default();
        attempts.failures = attempts.failures.saturating_add(1);
        attempts.timeouts = attempts.timeouts.saturating_add(failure.timed_out.into());
    }
}
