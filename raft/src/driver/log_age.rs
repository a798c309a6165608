//! Estimates the age of the oldest entry in the log.

use std::collections::VecDeque;
use std::time::Duration;

use raft_types::{LogIndex, Time};

use crate::telemetry::SATURATION_INTERVAL;

/// Beyond this many samples, every other one is dropped, which bounds memory if the log is never compacted.
const SAMPLES_MAX: usize = 1024;

/// Samples of the last index and their times, oldest first.
#[derive(Debug, Default)]
pub(super) struct LogAge(VecDeque<(LogIndex, Time)>);

impl LogAge {
    /// Records the current log range and returns the age of its first entry.
    pub(super) fn record(&mut self, now: Time, first: LogIndex, last: LogIndex) -> Duration {
        // Sample at the same interval at which the saturation metrics are reported.
        if self.0.back().is_none_or(|(_, at)| now.since(*at) >= SATURATION_INTERVAL) {
            self.0.push_back((last, now));
        }
        if self.0.len() > SAMPLES_MAX {
            let mut keep = false;
            self.0.retain(|_| {
                keep = !keep;
                keep
            });
        }
        while self.0.len() > 1 && self.0.front().is_some_and(|(end, _)| *end < first) {
            self.0.pop_front();
        }
        if first > last {
            return Duration::ZERO;
        }
        self.0.front().map_or(Duration::ZERO, |(_, at)| now.since(*at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_entry_ages_until_compacted() {
        let at = |seconds: u64| Time::from_nanos(seconds * 1_000_000_000);
        let record = |age: &mut LogAge, now, first, last| {
            age.record(at(now), LogIndex(first), LogIndex(last)).as_secs()
        };
        let mut age = LogAge::default();
        assert_eq!(record(&mut age, 10, 1, 5), 0);
        assert_eq!(record(&mut age, 12, 1, 9), 2);
        assert_eq!(record(&mut age, 15, 6, 9), 3, "entry 6 was appended no later than second 12");
        assert_eq!(record(&mut age, 16, 10, 9), 0, "an empty log has no age");
        for second in 20..5_000 {
            assert_eq!(record(&mut age, second, 10, second), second - 20);
        }
        assert!(age.0.len() <= SAMPLES_MAX);
    }

    #[test]
    fn age_is_exact_up_to_the_limit_of_samples() {
        let mut age = LogAge::default();
        let mut record = |millis, first, last| {
            age.record(Time::from_millis(millis), LogIndex(first), LogIndex(last)).as_millis()
        };
        for second in 1..=1024 {
            record(second * 1000, 1, second);
        }
        assert_eq!(record(1_024_000, 2, 1024), 1_022_000);
        assert_eq!(record(1_024_100, 1024, 1024), 100);
        assert_eq!(record(1_024_200, 1025, 1024), 0);
        assert_eq!(record(1_024_300, 1025, 1025), 300, "an entry after the last sample takes its time");
    }
}
