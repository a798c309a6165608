//! A common beat for periodic tasks. Most of an idle server's CPU time goes to waking up, so they wake up together.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior};

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the latest multiple of `period`.
fn last(period: Duration) -> Instant {
    let (epoch, now) = (*EPOCH, Instant::now());
    let past = (now - epoch).as_nanos() % period.as_nanos();
    now - Duration::from_nanos(u64::try_from(past).unwrap_or(0))
}

/// Sleeps until the next multiple of `period`, which may be very soon.
pub(crate) async fn next(period: Duration) {
    tokio::time::sleep_until(last(period) + period).await;
}

/// Ticks at once, and then at each multiple of `period`.
pub(crate) fn every(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval_at(last(period), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn tasks_that_start_apart_wake_together() {
        const PERIOD: Duration = Duration::from_secs(1);
        tokio::time::sleep_until(*EPOCH).await;
        next(PERIOD).await;
        let wake = async |delay| {
            tokio::time::sleep(delay).await;
            next(PERIOD).await;
            Instant::now()
        };
        let (one, other) = tokio::join!(wake(PERIOD / 10), wake(PERIOD / 2));
        assert_eq!(one, other);
    }
}
