//! Judges by measured time whether the state machine keeps up, and how many entries it gets at once.
//!
//! The time per entry is that of the faster of the last two batches, so one long command says nothing. A cost per batch, such
//! as a sync, is left out. It shows when two batches differ in size.

use std::time::Duration;

use raft_types::Time;

/// Writes are refused while the unapplied entries need longer than this. It is well below the call timeout.
const BACKLOG_MAX: Duration = Duration::from_secs(3);
/// Before that, an entry must really have waited this long, so a burst is never refused for an estimate alone.
const WAIT_MIN: Duration = Duration::from_secs(1);
/// A batch that takes less, and was not cut at a limit, shows that the state machine keeps up.
const SLOW_BATCH: Duration = Duration::from_millis(200);
/// A batch should take no longer, because all of its responses wait for its end.
const BATCH_TIME: Duration = Duration::from_secs(1);
/// So many entries share the cost of a batch, however long they take.
const BATCH_ENTRIES_MIN: u64 = 256;

#[derive(Default)]
pub(super) struct ApplyLoad {
    /// The batch that is being applied, or was last.
    batch: Option<Batch>,
    is_applying: bool,
    /// The time per entry of the last two batches, newest first. Zero for one that kept up.
    entry_times: [Duration; 2],
    /// The entries and the time of the last batch with a client's command.
    measured: Option<(u64, Duration)>,
    /// The part of a batch's time that does not grow with its size.
    fixed_time: Duration,
    /// How many entries the last batch would have managed in [`BATCH_TIME`].
    batch_entries: u64,
}

#[derive(Clone, Copy)]
struct Batch {
    entries: u64,
    has_commands: bool,
    began_at: Time,
    /// Its first entry has waited since then at most.
    waiting_since: Time,
    /// Whether it has left committed entries for the next.
    is_cut: bool,
    /// Whether further entries were waiting when it ended.
    is_followed: bool,
}

impl ApplyLoad {
    pub(super) fn batch_entries_max(&self) -> u64 {
        // Batches of one size would never show their fixed time.
        let was_smallest = self.measured.is_some_and(|(entries, _)| entries == BATCH_ENTRIES_MIN);
        self.batch_entries.max(if was_smallest { BATCH_ENTRIES_MIN * 3 / 2 } else { BATCH_ENTRIES_MIN })
    }

    pub(super) fn begin(&mut self, now: Time, entries: u64, has_commands: bool, is_cut: bool) {
        let waiting_since = match self.batch {
            Some(previous) if previous.is_cut => previous.waiting_since,
            Some(previous) if previous.is_followed => previous.began_at,
            _ => now,
        };
        self.batch =
            Some(Batch { entries, has_commands, began_at: now, waiting_since, is_cut, is_followed: false });
        self.is_applying = true;
    }

    pub(super) fn finish(&mut self, took: Duration, is_followed: bool) {
        let is_applying = std::mem::take(&mut self.is_applying);
        let Some(batch) = self.batch.as_mut().filter(|_| is_applying) else { return };
        batch.is_followed = is_followed;
        let previous = if batch.has_commands { self.measured.replace((batch.entries, took)) } else { None };
        if let Some(time) = previous.and_then(|previous| fixed_time(previous, (batch.entries, took))) {
            self.fixed_time = time;
        }
        let entry_time = took.saturating_sub(self.fixed_time).div_f64(batch.entries.max(1) as f64);
        // Commands that come one at a time have not queued, however long they take.
        let is_alone = batch.entries == 1 && previous.is_some_and(|(entries, _)| entries == 1);
        let is_telling = (took >= SLOW_BATCH || batch.is_cut) && !is_alone;
        self.entry_times = [if is_telling { entry_time } else { Duration::ZERO }, self.entry_times[0]];
        self.batch_entries =
            u64::try_from(BATCH_TIME.as_nanos() / entry_time.as_nanos().max(1)).unwrap_or(u64::MAX);
    }

    /// `unapplied` counts every entry of the log that is not applied yet.
    pub(super) fn is_overloaded(&self, now: Time, unapplied: u64) -> bool {
        let entry_time = self.entry_times[0].min(self.entry_times[1]);
        let Some(batch) =
            self.batch.filter(|it| !entry_time.is_zero() && (self.is_applying || it.is_followed))
        else {
            return false;
        };
        let backlog = entry_time.saturating_mul(u32::try_from(unapplied).unwrap_or(u32::MAX));
        backlog > BACKLOG_MAX && now.since(batch.waiting_since) >= WAIT_MIN
    }
}

/// Extrapolates to a batch without entries, if the two differ enough in size.
fn fixed_time(first: (u64, Duration), second: (u64, Duration)) -> Option<Duration> {
    let ((few, short), (many, long)) = (first.min(second), first.max(second));
    if many * 2 < few * 3 || many == few {
        return None;
    }
    let growth = long.saturating_sub(short).mul_f64(few as f64 / (many - few) as f64);
    Some(short.saturating_sub(growth).min(long))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies batches back to back, given as entries and milliseconds. Returns the load during one more, and its start.
    fn after(batches: &[(u64, u64)]) -> (ApplyLoad, Time) {
        let (mut load, mut now) = (ApplyLoad::default(), Time::ZERO);
        for (entries, millis) in batches {
            load.begin(now, *entries, true, false);
            load.finish(Duration::from_millis(*millis), true);
            now = now + Duration::from_millis(*millis);
        }
        load.begin(now, 1, true, false);
        (load, now)
    }

    #[test]
    fn backlog_of_over_three_seconds_is_an_overload() {
        let (load, now) = after(&[(500, 1000), (500, 1000)]);
        assert_eq!([1400, 1600].map(|unapplied| load.is_overloaded(now, unapplied)), [false, true]);
        assert_eq!(load.batch_entries_max(), 500);
    }

    #[test]
    fn burst_of_cheap_commands_or_one_long_command_is_none() {
        for batches in [[(1, 5), (1, 5)], [(100, 1), (1, 60_000)], [(1, 60_000), (100, 1)]] {
            let (load, now) = after(&batches);
            assert!(!load.is_overloaded(now + Duration::from_secs(20), 1_000_000), "{batches:?}");
        }
    }

    #[test]
    fn cost_per_batch_neither_limits_batches_nor_is_an_overload() {
        let (mut load, mut now, mut waiting) = (ApplyLoad::default(), Time::ZERO, 3000);
        for batch in 0..20 {
            let entries = waiting.min(load.batch_entries_max());
            load.begin(now, entries, true, entries < waiting);
            assert!(batch < 2 || (entries == waiting && !load.is_overloaded(now, waiting + 480)), "{batch}");
            load.finish(Duration::from_millis(1200), true);
            (now, waiting) = (now + Duration::from_millis(1200), waiting - entries + 480);
        }
    }

    #[test]
    fn long_commands_count_only_once_they_queue() {
        for (second, expected) in [((1, 5000), false), ((5, 25_000), true)] {
            let (load, now) = after(&[(1, 5000), second]);
            assert_eq!(load.is_overloaded(now, 10), expected);
        }
    }

    #[test]
    fn overload_ends_with_the_backlog() {
        let (mut load, now) = after(&[(500, 1000), (500, 1000)]);
        load.finish(Duration::from_secs(1), false);
        assert!(!load.is_overloaded(now + Duration::from_secs(9), 1_000_000));
    }
}
