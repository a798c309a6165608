//! Tracks the calls and reads that wait on this server, so that a shutdown can let them finish.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::Span;

/// The same cause is logged this often. One broken connection ends thousands of calls.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

pub(in crate::driver) struct Outstanding {
    requests: TaskTracker,
    /// The server's span.
    span: Span,
    last_logged: Mutex<Option<(String, Instant)>>,
}

impl Outstanding {
    pub(in crate::driver) fn new() -> Self {
        Self { requests: TaskTracker::new(), span: Span::current(), last_logged: Mutex::default() }
    }

    /// Counts a request until the token is dropped. Returns `None` if no more are accepted.
    pub(in crate::driver) fn begin(&self) -> Option<TaskTrackerToken> {
        // In this order, `drain` cannot miss a request that is accepted.
        let token = self.requests.token();
        (!self.requests.is_closed()).then_some(token)
    }

    pub(in crate::driver) async fn drain(&self) {
        self.requests.close();
        self.requests.wait().await;
    }

    /// `ProposeError::OutcomeUnknown` has no field for the cause, and programs match on it.
    pub(super) fn log_unknown_outcome(&self, cause: String) {
        let mut last = self.last_logged.lock().unwrap_or_else(PoisonError::into_inner);
        if last.as_ref().is_none_or(|(logged, at)| *logged != cause || at.elapsed() >= LOG_INTERVAL) {
            tracing::warn!(parent: &self.span, cause, "the outcome of a proposal is unknown");
            *last = Some((cause, Instant::now()));
        }
    }
}
