//! A server's monotonic clock, which can drift, change its rate, stop and jump ahead. It only runs backwards if a
//! scenario forces it to.

use std::time::Duration;

use raft::Time;

/// A simulated clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    /// True time at which the rate last changed.
    since: Time,
    /// The local time at `since`.
    shown: Time,
    /// Drift in parts per million; negative if the clock is slow.
    drift: i64,
}

impl Clock {
    /// Creates a clock that reads `offset` at true time zero.
    #[must_use]
    pub fn new(shown: Duration, drift: i64) -> Self {
        Self { since: Time::ZERO, shown: Time::ZERO + shown, drift }
    }

    /// Converts true time to local time.
    #[must_use]
    pub fn local(&self, now: Time) -> Time {
        let nanos = i128::from(now.as_nanos()) - i128::from(self.since.as_nanos());
        let passed = nanos + nanos * i128::from(self.drift) / 1_000_000;
        self.shown + Duration::from_nanos(u64::try_from(passed).unwrap_or(0))
    }

    /// Converts local time to true time, rounding up and assuming that the clock is not disturbed until then.
    #[must_use]
    pub fn global(&self, local: Time) -> Time {
        if local == Time::NEVER {
            return Time::NEVER;
        }
        let passed = i128::from(local.as_nanos()) - i128::from(self.shown.as_nanos());
        let nanos = (passed * 1_000_000) / (1_000_000 + i128::from(self.drift)) + 1;
        self.since + Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))
    }

    /// Changes the drift from `now` on.
    pub fn set_drift(&mut self, now: Time, drift: i64) {
        *self = Self { since: now, shown: self.local(now), drift };
    }

    /// Stops the clock for `duration`, as during a system suspend.
    pub fn stand_still(&mut self, now: Time, lasts: Duration) {
        *self = Self { since: now + lasts, shown: self.local(now), drift: self.drift };
    }

    /// Jumps ahead.
    pub fn jump(&mut self, by: Duration) {
        self.shown = self.shown + by;
    }

    /// Jumps backwards, which a monotonic clock must never do.
    pub fn go_back(&mut self, now: Time, by: Duration) {
        *self = Self { since: now, shown: self.local(now) - by, drift: self.drift };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_is_read_both_ways_over_changes() {
        let mut clock = Clock::new(Duration::from_secs(3), 20_000);
        let at = |ms| Time::from_millis(ms);
        assert_eq!(clock.local(at(1000)), at(4020));
        clock.set_drift(at(1000), -20_000);
        assert_eq!(clock.local(at(1000)), at(4020), "a rate change must not step the clock");
        assert_eq!(clock.local(at(2000)), at(5000));
        clock.jump(Duration::from_millis(500));
        assert_eq!(clock.local(at(2000)), at(5500));
        let due = clock.global(at(6480));
        assert!(clock.local(due) >= at(6480) && due <= at(3001), "{due}");
        assert_eq!(clock.global(Time::NEVER), Time::NEVER);
        clock.stand_still(at(2000), Duration::from_secs(1));
        assert_eq!(clock.local(at(2500)), at(5500));
        assert_eq!(clock.local(at(3000)), at(5500));
        assert_eq!(clock.local(at(4000)), at(6480));
        assert!(clock.global(at(5000)) <= at(3001), "a past deadline is due when the clock resumes");
    }
}
