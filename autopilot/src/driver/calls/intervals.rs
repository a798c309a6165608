//! Intervals and timeouts.

use std::time::Duration;

/// Autopilot's intervals and timeouts.
/// *Requires feature `tokio`.*
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Intervals {
    /// How often the state is computed. Default: 2 s.
    pub update: Duration,
    /// How often membership may be changed. Default: 10 s. After a successful step, the next may follow at the
    /// next update, so a sequence of steps does not wait this long for each.
    pub reconcile: Duration,
    /// The timeout for one query to Raft, the application or the promoter. Default: half of `update`.
    pub query: Duration,
    /// The timeout for one membership change, after which its outcome is unknown. Default: 5 s. A request waits three
    /// times as long for a new leader to read the ledger.
    pub change: Duration,
}

impl Intervals {
    /// The shortest interval. Zero would cause a busy loop.
    pub const MIN: Duration = Duration::from_millis(1);
    /// The longest interval: one year.
    pub const MAX: Duration = Duration::from_secs(365 * 86_400);

    pub(crate) fn within_bounds(self) -> Self {
        let bounded = |interval: Duration| interval.clamp(Self::MIN, Self::MAX);
        Self {
            update: bounded(self.update),
            reconcile: bounded(self.reconcile),
            query: bounded(self.query),
            change: bounded(self.change),
        }
    }
}

impl Default for Intervals {
    fn default() -> Self {
        Self {
            update: Duration::from_secs(2),
            reconcile: Duration::from_secs(10),
            query: Duration::from_secs(1),
            change: Duration::from_secs(5),
        }
    }
}
