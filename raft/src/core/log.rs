//! The core's view of the log: the newest entries in a cache, and the terms and sizes of those before them.
//!
//! Durability is tracked in [`super::writes`].

use raft_types::{EntryId, LogIndex, Term};

use super::entries::{Entries, StoredEntry};
use super::message::Entry;
use super::summary::Spans;

#[derive(Debug)]
pub(super) struct Log {
    /// The last compacted entry; zero before any compaction.
    base: EntryId,
    /// The entries after `base`, through `cache_base`.
    uncached: Spans,
    /// The entry before the first of `entries`.
    cache_base: EntryId,
    entries: Entries,
    cached_bytes: usize,
}

impl Log {
    pub(super) fn new(base: EntryId, mut uncached: Spans, cached: Vec<Entry>) -> Self {
        uncached.compact_through(base.index);
        let mut entries = Entries::default();
        entries.take(cached);
        let cache_base = uncached.last().unwrap_or(base);
        Self { base, uncached, cache_base, cached_bytes: entries.bytes(0..entries.len()), entries }
    }

    pub(super) const fn cache_base(&self) -> EntryId {
        self.cache_base
    }

    /// Whether the log has this entry, but only on disk.
    pub(super) fn is_uncached(&self, index: LogIndex) -> bool {
        index <= self.cache_base.index && index > self.base.index
    }

    pub(super) const fn base(&self) -> EntryId {
        self.base
    }

    pub(super) fn last(&self) -> EntryId {
        self.entries.last().map_or(self.cache_base, |entry| entry.id)
    }

    /// The total size of the entries in memory.
    pub(super) const fn cached_bytes(&self) -> usize {
        self.cached_bytes
    }

    /// The term at an index; `None` before the base and after the end.
    pub(super) fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if self.is_uncached(index) {
            return self.uncached.term_at(index);
        }
        self.get(index).map(|entry| entry.id.term)
    }

    pub(super) fn get(&self, index: LogIndex) -> Option<&StoredEntry> {
        let offset = index.0.checked_sub(self.cache_base.index.0 + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Cached entries from `from` through `through`: at most `count` of them, with a total size of at most `bytes`. The first
    /// entry is returned even if it is larger.
    pub(super) fn slice(&self, from: LogIndex, through: LogIndex, count: usize, bytes: usize) -> Vec<Entry> {
        if from <= self.cache_base.index || from > through {
            return Vec::new();
        }
        let start = self.count_through(from.previous());
        let mut end = self.count_through(through).min(start.saturating_add(count));
        if self.entries.bytes(start..end) > bytes {
            end = (start + 1..end).find(|next| self.entries.bytes(start..next + 1) > bytes).unwrap_or(end);
        }
        self.entries.copy(start..end)
    }

    /// The number of cached entries at or before `index`.
    fn count_through(&self, index: LogIndex) -> usize {
        usize::try_from(index.ahead_of(self.cache_base.index)).unwrap_or(usize::MAX).min(self.entries.len())
    }

    /// Total size of the entries after `after`, up to and including `through`. That of uncached ones is an estimate.
    pub(super) fn bytes_between(&self, after: LogIndex, through: LogIndex) -> usize {
        self.entries.bytes(self.count_through(after)..self.count_through(through))
            + self.uncached.bytes_between(after.max(self.base.index), through)
    }

    pub(super) fn iter_from(&self, from: LogIndex) -> impl Iterator<Item = &StoredEntry> {
        self.entries.iter_from(self.count_through(from.previous()))
    }

    pub(super) fn extend(&mut self, entries: &[Entry]) {
        let mut last = self.last();
        for entry in entries {
            assert_eq!(entry.id.index, last.index.next(), "entries are consecutive");
            assert!(entry.id.term >= last.term, "terms never decrease along the log");
            last = entry.id;
        }
        self.entries.extend_from_slice(entries);
        self.count_bytes();
    }

    pub(super) fn truncate_from(&mut self, from: LogIndex) {
        assert!(from > self.cache_base.index, "uncached entries are committed");
        self.entries.truncate(self.count_through(from.previous()));
        self.count_bytes();
    }

    /// Drops the entries up to and including `index`, which must be in the log.
    pub(super) fn compact_through(&mut self, index: LogIndex) {
        self.base =
            EntryId { term: self.term_at(index).expect("only entries that are here are compacted"), index };
        self.uncached.compact_through(index);
        self.drop_cached_through(self.base);
    }

    /// Drops the oldest entries from the cache, until those up to `through` take at most `limit`.
    pub(super) fn shrink_cache(&mut self, through: LogIndex, limit: usize) {
        let mut bytes = self.bytes_between(self.cache_base.index, through);
        if bytes <= limit {
            return;
        }
        // A margin keeps this rare.
        let target = limit - limit / 64;
        let mut last = self.cache_base;
        for (id, size) in self.entries.sizes() {
            self.uncached.push(id, size);
            last = id;
            bytes -= size;
            if bytes <= target {
                break;
            }
        }
        self.drop_cached_through(last);
    }

    fn drop_cached_through(&mut self, last: EntryId) {
        if last.index > self.cache_base.index {
            self.entries.drop_first(self.count_through(last.index));
            self.cache_base = last;
            self.count_bytes();
        }
    }

    fn count_bytes(&mut self) {
        self.cached_bytes = self.entries.bytes(0..self.entries.len());
    }

    pub(super) fn reset(&mut self, base: EntryId) {
        *self = Self::new(base, Spans::default(), Vec::new());
    }

    /// The index at which the leader should retry after `prev` did not match: below every entry that cannot
    /// match, but not below `known_match`, which is known to match.
    ///
    /// The wire carries one index and no term, so whole terms are skipped at once: a leader needs at most one
    /// round trip per term (Raft paper, end of section 5.3).
    pub(super) fn conflict_hint(&self, prev: EntryId, known_match: LogIndex) -> LogIndex {
        let local_term = self.term_at(prev.index);
        let mut index = prev.index.previous();
        match local_term {
            None => return self.last().index,
            Some(term) if term > prev.term => {
                while index > known_match && self.term_at(index).is_some_and(|t| t > prev.term) {
                    index = index.previous();
                }
            }
            Some(term) => {
                while index > known_match && self.term_at(index) == Some(term) {
                    index = index.previous();
                }
            }
        }
        index.max(known_match)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::core::EntryKind;

    fn log(base: u64, terms: &[u64]) -> Log {
        let entries = terms
            .iter()
            .zip(base + 1..)
            .map(|(term, index)| Entry::new(EntryId::new(*term, index), EntryKind::Command, Bytes::new()))
            .collect();
        Log::new(EntryId::new(1, base), Spans::default(), entries)
    }

    #[test]
    fn slice_respects_limits_but_returns_first_entry() {
        let log = log(2, &[1, 1, 2, 2]);
        let ids = |from, through, count, bytes| -> Vec<u64> {
            log.slice(LogIndex(from), LogIndex(through), count, bytes).iter().map(|e| e.id.index.0).collect()
        };
        assert_eq!(ids(3, 6, 9, 9999), [3, 4, 5, 6]);
        assert_eq!(ids(4, 6, 9, 0), [4]);
        assert_eq!(ids(4, 6, 2, 9999), [4, 5]);
        assert_eq!(ids(2, 6, 9, 9999), [0_u64; 0], "compacted entries are not returned");
        assert_eq!(ids(7, 9, 9, 9999), [0_u64; 0]);
    }

    #[test]
    fn hints_skip_whole_terms() {
        let log = log(0, &[1, 1, 3, 3, 3, 5]);
        assert_eq!(
            log.conflict_hint(EntryId::new(9, 9), LogIndex(0)),
            LogIndex(6),
            "log too short: its last index"
        );
        assert_eq!(
            log.conflict_hint(EntryId::new(4, 6), LogIndex(0)),
            LogIndex(5),
            "higher local term: skip entries above the leader's term"
        );
        assert_eq!(
            log.conflict_hint(EntryId::new(4, 5), LogIndex(0)),
            LogIndex(2),
            "lower local term: skip that term"
        );
        assert_eq!(
            log.conflict_hint(EntryId::new(4, 5), LogIndex(4)),
            LogIndex(4),
            "never below the commit index"
        );
    }

    #[test]
    fn compaction_and_truncation_update_byte_count() {
        let mut log = log(0, &[1, 1, 2, 2]);
        let one = log.cached_bytes() / 4;
        log.compact_through(LogIndex(2));
        log.truncate_from(LogIndex(4));
        assert_eq!(
            (log.base(), log.last(), log.cached_bytes()),
            (EntryId::new(1, 2), EntryId::new(2, 3), one)
        );
        assert_eq!(log.term_at(LogIndex(1)), None);
        assert_eq!(log.term_at(LogIndex(2)), Some(Term(1)));
    }
}
