//! Bounds the age of the replicated ledger.
//!
//! The lower bound is subtracted from pauses and maintenance windows. It comes from the monotonic clock, because a wall
//! clock that is hours ahead would end them. So the time in which this server did not run does not count.

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use autopilot::ledger::StoredLedger;
use parking_lot::Mutex;

use crate::machine::control::{Control, KeptLedger, LedgerVersion};
use crate::system::ticks;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The latest ledger that this server has seen, and when it first saw it.
#[derive(Debug, Default)]
pub(crate) struct LedgerArrival(Mutex<Option<(LedgerVersion, Instant)>>);

impl LedgerArrival {
    /// Runs until the server stops.
    pub(crate) async fn track(self: Arc<Self>, control: Control) {
        loop {
            if let Some(ledger) = control.state().ledger {
                self.held_for(ledger.made);
            }
            ticks::next(POLL_INTERVAL).await;
        }
    }

    /// Returns for how long this server has known of the ledger.
    pub(super) fn held_for(&self, version: LedgerVersion) -> Duration {
        let mut latest = self.0.lock();
        latest.take_if(|(known, _)| *known != version);
        latest.get_or_insert_with(|| (version, Instant::now())).1.elapsed()
    }
}

pub(super) fn with_age(replicated: &KeptLedger, now_unix_ms: u64, held_for: Duration) -> StoredLedger {
    let time = |unix_ms| UNIX_EPOCH + Duration::from_millis(unix_ms);
    StoredLedger::with_age(replicated.ledger.to_vec(), time(replicated.unix_ms), time(now_unix_ms), held_for)
}

#[cfg(test)]
mod tests {
    use autopilot::ledger::Ledger;

    use super::*;

    #[test]
    fn wrong_clock_shortens_no_override() {
        let replicated =
            KeptLedger { ledger: "ledger".into(), unix_ms: 1_000_000, made: LedgerVersion::default() };
        let held_for = Duration::from_secs(2);
        let ages = |now_unix_ms| {
            let stored = with_age(&replicated, now_unix_ms, held_for);
            (stored.age, stored.age_min)
        };
        assert_eq!(ages(1_003_000), (Duration::from_secs(3), held_for));
        assert_eq!(ages(999_500), (held_for, held_for), "a small skew is tolerated");
        for now_unix_ms in [900_000, 1_000_000 + 5 * 3_600_000] {
            let (age, age_min) = ages(now_unix_ms);
            assert!(age > Ledger::AGE_MAX && age_min == held_for, "{age:?}, {age_min:?}");
        }
    }
}
