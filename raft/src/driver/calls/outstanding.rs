//! Tracks the calls and reads that wait on this server, so that a shutdown can let them finish.

use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

pub(in crate::driver) struct Outstanding {
    requests: TaskTracker,
}

impl Outstanding {
    pub(in crate::driver) fn new() -> Self {
        Self { requests: TaskTracker::new() }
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
}
