//! A clock for tests that run on tokio's paused time.

use raft_types::{Clock, Time};

/// Returns a clock that follows tokio's time, including when it is paused or advanced. It starts at zero.
/// *Requires feature `tokio`.*
#[must_use]
#[allow(clippy::disallowed_methods, reason = "a clock has to read the time")]
pub fn runtime_clock() -> Clock {
    let start = tokio::time::Instant::now();
    Clock::new(move || Time::ZERO + start.elapsed())
}
