//! Estimates round-trip and sync times, which are added to timeouts to allow for slow links and disks.

use std::time::Duration;

use raft_types::Time;

/// An estimate covers one to two windows.
const WINDOW: Duration = Duration::from_secs(1);

/// A windowed minimum of recent samples. Queueing and pauses only lengthen a sample, so the minimum reflects the
/// underlying latency. The estimate does not expire until the next sample arrives.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Latency {
    current: Option<Duration>,
    previous: Option<Duration>,
    window_start: Time,
}

impl Latency {
    /// Records an operation that began at `start` and ends `now`.
    pub(super) fn record(&mut self, start: Time, now: Time) {
        let (sample, age) = (now.since(start), now.since(self.window_start));
        if age >= WINDOW {
            self.previous = self.current.take().filter(|_| age < WINDOW * 2);
            self.window_start = now;
        }
        self.current = Some(self.current.map_or(sample, |current| current.min(sample)));
    }

    /// The estimate; `None` before the first sample.
    pub(super) fn get(&self) -> Option<Duration> {
        self.current.into_iter().chain(self.previous).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_lasting_changes_and_ignores_spikes() {
        let mut latency = Latency::default();
        let mut record = |at, elapsed| {
            latency.record(Time::from_millis(at - elapsed), Time::from_millis(at));
            latency.get().map(|estimate| estimate.as_millis())
        };
        assert_eq!([record(5_000, 2), record(5_500, 400), record(6_100, 400)], [Some(2); 3]);
        assert_eq!(record(7_200, 300), Some(300));
        assert_eq!(record(7_300, 3), Some(3));
        assert_eq!(record(17_000, 600), Some(600), "an idle cluster has few samples");
    }
}
