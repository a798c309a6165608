//! Measures how much later than another server a state machine applies the log.

use std::collections::VecDeque;
use std::time::Duration;

use raft_types::{LogIndex, Time};

/// How many indexes are remembered for the span of one limit.
const MARKS_MAX: u32 = 64;

/// Finds a state machine that hangs or falls behind, for [`MemberReport::not_ready`](crate::health::MemberReport).
#[derive(Clone, Debug, Default)]
pub struct ApplyLag {
    /// The indexes that this server has yet to apply, each with the time at which another was known to have done so.
    marks: VecDeque<(LogIndex, Time)>,
}

impl ApplyLag {
    /// Returns whether an entry that was applied `elsewhere` at least `limit` ago is still not `applied` here. Call it
    /// regularly.
    pub fn exceeds(&mut self, limit: Duration, applied: LogIndex, elsewhere: LogIndex, now: Time) -> bool {
        // A restore that was abandoned takes its index back.
        self.marks.retain(|(index, _)| applied < *index && *index <= elsewhere);
        let is_due =
            |(index, at): &(LogIndex, Time)| *index < elsewhere && now.since(*at) >= limit / MARKS_MAX;
        if elsewhere > applied && self.marks.back().is_none_or(is_due) {
            self.marks.push_back((elsewhere, now));
        }
        let is_old = |(_, at): &(LogIndex, Time)| now.since(*at) >= limit;
        // Of the old marks, the last is reached last.
        while self.marks.get(1).is_some_and(is_old) {
            self.marks.pop_front();
        }
        self.marks.front().is_some_and(is_old)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Another server applies 100 entries a second. Returns the seconds at which this one is late.
    fn late_seconds(applied: impl Fn(u64) -> u64) -> Vec<u64> {
        let (mut lag, limit) = (ApplyLag::default(), Duration::from_secs(30));
        let mut is_late = |second: &u64| {
            let now = Time::ZERO + Duration::from_secs(*second);
            lag.exceeds(limit, LogIndex(applied(*second)), LogIndex(second * 100), now)
        };
        let late = (0..200).filter(&mut is_late).collect();
        assert!(lag.marks.len() <= MARKS_MAX as usize + 1);
        late
    }

    #[test]
    fn slow_server_is_late_without_a_break_until_it_is_within_the_limit() {
        assert_eq!(late_seconds(|second| second.saturating_sub(29) * 100), [0; 0]);
        assert_eq!(late_seconds(|second| second * 50), Vec::from_iter(61..200));
        assert_eq!(late_seconds(|second| if second < 50 { 0 } else { second * 100 }), Vec::from_iter(31..50));
    }
}
