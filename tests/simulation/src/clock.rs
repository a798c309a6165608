//! A server's monotonic clock, which can drift, change its rate, stop and jump ahead. *Local time* is what this
//! clock reads, and *true time* is the simulation's global time.

use std::time::Duration;

use raft::Time;

/// A simulated clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    /// True time at which the rate last changed.
    since: Time,
    /// The local time at `since`.
    local_at_since: Time,
    /// Drift in parts per million; negative if the clock is slow.
    drift: i64,
}

impl Clock {
    /// Creates a clock that reads `offset` at true time zero.
    #[must_use]
    pub fn new(offset: Duration, drift: i64) -> Self {
        Self { since: Time::ZERO, local_at_since: Time::ZERO + offset, drift }
    }

    /// Converts true time to local time.
    #[must_use]
    pub fn local(&self, now: Time) -> Time {
        let nanos = i128::from(now.as_nanos()) - i128::from(self.since.as_nanos());
        let elapsed = nanos + nanos * i128::from(self.drift) / 1_000_000;
        self.local_at_since + Duration::from_nanos(u64::try_from(elapsed).unwrap_or(0))
    }

    /// Converts local time to true time, rounding up and assuming that the clock is not disturbed until then.
    #[must_use]
    pub fn global(&self, local: Time) -> Time {
        if local == Time::NEVER {
            return Time::NEVER;
        }
        let elapsed = i128::from(local.as_nanos()) - i128::from(self.local_at_since.as_nanos());
        let nanos = (elapsed * 1_000_000) / (1_000_000 + i128::from(self.drift)) + 1;
        self.since + Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))
    }

    /// Changes the drift from `now` on.
    pub fn set_drift(&mut self, now: Time, drift: i64) {
        *self = Self { since: now, local_at_since: self.local(now), drift };
    }

    /// Stops the clock for `duration`, as during a system suspend.
    pub fn suspend(&mut self, now: Time, duration: Duration) {
        *self = Self { since: now + duration, local_at_since: self.local(now), drift: self.drift };
    }

    /// Jumps ahead.
    pub fn jump(&mut self, by: Duration) {
        self.local_at_since = self.local_at_since + by;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversions_follow_drift_jumps_and_suspends() {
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
        clock.suspend(at(2000), Duration::from_secs(1));
        assert_eq!(clock.local(at(2500)), at(5500));
        assert_eq!(clock.local(at(3000)), at(5500));
        assert_eq!(clock.local(at(4000)), at(6480));
        assert!(clock.global(at(5000)) <= at(3001), "a past deadline is due when the clock resumes");
    }
}
