//! Which entries of a log are writes of clients, in a bounded space.

use crate::LogIndex;

const RUNS_MAX: usize = 64;

/// The positions of the writes in a log. Old ones are only counted, so a number may be a range.
///
/// The `raft` crate maintains it. It is not part of the stable API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(default))]
pub struct ClientWrites {
    /// Oldest first. The entries between them are no writes.
    runs: Vec<Run>,
    /// Any later entry may be a write. It is zero in the data of earlier releases.
    known_through: LogIndex,
}

/// The first and the last index, and how many of these entries are writes: at least, and at most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
struct Run(u64, u64, u64, u64);

impl Run {
    /// The part of it within these bounds, which are inclusive.
    fn clipped(self, from: u64, through: u64) -> Option<Self> {
        let Self(first, last, least, most) = self;
        let (start, end) = (first.max(from), last.min(through));
        let length = end.checked_sub(start)?.saturating_add(1);
        let removed = (start - first).saturating_add(last - end);
        Some(Self(start, end, least.saturating_sub(removed), most.min(length)))
    }
}

impl ClientWrites {
    /// Records the next entry. Old runs are merged, but not across `split`, from where an exact number matters most.
    pub fn record(&mut self, index: LogIndex, is_write: bool, split: LogIndex) {
        if index <= self.known_through {
            return;
        }
        if let Some(unknown) = self.unknown_through(index.previous()) {
            self.push(unknown, split);
        }
        if is_write {
            self.push(Run(index.0, index.0, 1, 1), split);
        }
        self.known_through = index;
    }

    /// Adds what another record of the same log knows about later entries.
    pub fn extend(&mut self, other: &Self, split: LogIndex) {
        for run in &other.runs {
            if let Some(run) = run.clipped(self.known_through.0.saturating_add(1), u64::MAX) {
                self.push(run, split);
            }
        }
        self.known_through = self.known_through.max(other.known_through);
    }

    /// Forgets the entries after `last`.
    pub fn truncate_after(&mut self, last: LogIndex) {
        self.runs = self.runs.iter().filter_map(|run| run.clipped(0, last.0)).collect();
        self.known_through = self.known_through.min(last);
    }

    /// The least and the greatest possible number of writes between two indexes, inclusive.
    #[must_use]
    pub fn count(&self, from: LogIndex, through: LogIndex) -> (u64, u64) {
        let (mut least, mut most) = (0_u64, 0_u64);
        for run in self.runs.iter().copied().chain(self.unknown_through(through)) {
            if let Some(Run(_, _, at_least, at_most)) = run.clipped(from.0, through.0) {
                (least, most) = (least.saturating_add(at_least), most.saturating_add(at_most));
            }
        }
        (least, most)
    }

    /// The last entry up to `through` that may be a write.
    #[must_use]
    pub fn last(&self, through: LogIndex) -> Option<LogIndex> {
        let runs = self.runs.iter().copied().chain(self.unknown_through(through));
        runs.rev().find_map(|run| run.clipped(0, through.0)).map(|Run(_, last, ..)| LogIndex(last))
    }

    fn unknown_through(&self, last: LogIndex) -> Option<Run> {
        let known = self.known_through.0;
        (last.0 > known).then(|| Run(known + 1, last.0, 0, last.0 - known))
    }

    fn push(&mut self, run: Run, split: LogIndex) {
        let is_exact = |Run(first, last, least, _): Run| least > last.saturating_sub(first);
        let continues = self.runs.last().is_some_and(|it| it.1.saturating_add(1) == run.0 && is_exact(*it));
        self.runs.push(run);
        if continues && is_exact(run) {
            self.merge_with_next(self.runs.len() - 2);
        } else if self.runs.len() > RUNS_MAX {
            let crosses_split = self.runs[0].1 < split.0 && split.0 <= self.runs[1].1;
            self.merge_with_next(usize::from(crosses_split));
        }
    }

    fn merge_with_next(&mut self, position: usize) {
        let Run(_, last, least, most) = self.runs.remove(position + 1);
        let run = &mut self.runs[position];
        *run = Run(run.0, last, run.2.saturating_add(least), run.3.saturating_add(most));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPLIT: LogIndex = LogIndex(101);

    fn is_write(index: u64) -> bool {
        !index.is_multiple_of(5) && !index.is_multiple_of(7)
    }

    fn recorded(indexes: std::ops::RangeInclusive<u64>) -> ClientWrites {
        let mut writes = ClientWrites::default();
        indexes.for_each(|index| writes.record(LogIndex(index), is_write(index), SPLIT));
        writes
    }

    #[test]
    fn count_brackets_the_truth_and_is_exact_from_the_split_and_for_recent_entries() {
        let mut extended = recorded(1..=103);
        extended.extend(&recorded(50..=200), SPLIT);
        extended.extend(&recorded(150..=300), SPLIT);
        (301..=1000).for_each(|index| extended.record(LogIndex(index), is_write(index), SPLIT));
        let mut truncated = recorded(1..=1020);
        truncated.truncate_after(LogIndex(1000));
        for writes in [recorded(1..=1000), extended, truncated] {
            assert!(writes.runs.len() <= RUNS_MAX);
            for from in 1..=1000 {
                let truth = (from..=1000).filter(|index| is_write(*index)).count() as u64;
                let (least, most) = writes.count(LogIndex(from), LogIndex(1000));
                assert!((least..=most).contains(&truth), "from {from}");
                assert!(least == most || (from != SPLIT.0 && from < 900), "from {from}");
            }
            assert_eq!(writes.last(LogIndex(1000)), Some(LogIndex(999)));
        }
    }

    #[test]
    fn entries_that_were_never_recorded_may_be_writes() {
        let mut writes = ClientWrites::default();
        assert_eq!(
            (writes.count(LogIndex(4), LogIndex(9)), writes.last(LogIndex(9))),
            ((0, 6), Some(LogIndex(9)))
        );
        writes.record(LogIndex(10), false, SPLIT);
        writes.record(LogIndex(11), true, SPLIT);
        assert_eq!(
            (writes.count(LogIndex(4), LogIndex(11)), writes.last(LogIndex(10))),
            ((1, 7), Some(LogIndex(9)))
        );
        assert_eq!(writes.count(LogIndex(10), LogIndex(11)), (1, 1));
    }
}
