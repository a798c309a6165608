//! Up to 0.1.1, `reconcile_interval` decided `fast_repair` and `check_interval`. It still does where they are not set.

use std::time::Duration;

use autopilot::config::Intervals;

pub(crate) fn fast_repair(reconcile_interval: Duration) -> bool {
    reconcile_interval == Intervals::default().reconcile
}

pub(crate) const fn check_interval(reconcile_interval: Duration) -> Duration {
    reconcile_interval.saturating_mul(3)
}
