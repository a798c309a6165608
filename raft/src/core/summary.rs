//! What stays in memory of the entries that are only on disk.

use std::collections::VecDeque;

use raft_types::internals::ClientWrites;
use raft_types::{Configuration, EntryId, LogIndex, Term};

use super::landmark;
use super::message::{Entry, EntryKind};

/// The size of a span, unless it is a single entry. It bounds the error of an estimated size.
const SPAN_BYTES: u64 = 64 << 10;

/// Describes consecutive committed entries without their data: their terms, sizes and configurations.
#[derive(Clone, Debug, Default)]
pub struct LogSummary {
    pub(crate) spans: Spans,
    /// The entries that the history and the configurations are made from.
    pub(crate) landmarks: Vec<Entry>,
    pub(crate) writes: ClientWrites,
}

impl LogSummary {
    /// Adds the next entry.
    pub fn push(&mut self, entry: &Entry) {
        if self.last().is_none_or(|last| last.term != entry.id.term) || landmark::is_needed(entry) {
            self.landmarks.push(Entry { data: bytes::Bytes::new(), ..entry.clone() });
        }
        self.writes.record(
            entry.id.index,
            landmark::is_client_write(&entry.kind, &entry.extensions),
            LogIndex::ZERO,
        );
        self.spans.push(entry.id, entry.size());
    }

    /// The last entry that was added.
    #[must_use]
    pub fn last(&self) -> Option<EntryId> {
        self.spans.last()
    }

    pub(crate) fn compact_through(&mut self, index: LogIndex) {
        self.spans.compact_through(index);
        self.landmarks.retain(|entry| entry.id.index > index);
    }
}

/// The configurations among these entries, with their indexes.
pub(crate) fn configurations(entries: &[Entry]) -> impl Iterator<Item = (LogIndex, &Configuration)> {
    entries.iter().filter_map(|entry| match &entry.kind {
        EntryKind::Configuration(configuration) => Some((entry.id.index, configuration)),
        _ => None,
    })
}

/// Consecutive entries of one term.
#[derive(Clone, Copy, Debug)]
struct Span {
    /// The index before the first entry.
    after: LogIndex,
    last: EntryId,
    /// The total size of the earlier spans.
    offset: u64,
    bytes: u64,
}

/// The terms and approximate sizes of consecutive entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Spans(VecDeque<Span>);

impl Spans {
    pub(super) fn push(&mut self, id: EntryId, size: usize) {
        let bytes = size as u64;
        match self.0.back_mut() {
            Some(span) if span.last.term == id.term && span.bytes + bytes <= SPAN_BYTES => {
                span.last = id;
                span.bytes += bytes;
            }
            last => {
                let offset = last.map_or(0, |span| span.offset + span.bytes);
                self.0.push_back(Span { after: id.index.previous(), last: id, offset, bytes });
            }
        }
    }

    pub(super) fn last(&self) -> Option<EntryId> {
        self.0.back().map(|span| span.last)
    }

    /// The first span that ends at or after `index`.
    fn find(&self, index: LogIndex) -> Option<&Span> {
        self.0.back().filter(|span| index <= span.last.index)?;
        self.0.get(self.0.partition_point(|span| span.last.index < index))
    }

    pub(crate) fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.find(index).filter(|span| span.after < index).map(|span| span.last.term)
    }

    /// Estimates the size of the entries after `after`, up to and including `through`.
    pub(super) fn bytes_between(&self, after: LogIndex, through: LogIndex) -> usize {
        let Some(last) = self.0.back() else { return 0 };
        let offset = |index: LogIndex| {
            self.find(index).map_or(last.offset + last.bytes, |span| {
                span.offset + span.bytes * index.ahead_of(span.after) / span.last.index.ahead_of(span.after)
            })
        };
        usize::try_from(offset(through).saturating_sub(offset(after))).unwrap_or(usize::MAX / 2)
    }

    /// Drops the spans that end at or before `index`.
    pub(super) fn compact_through(&mut self, index: LogIndex) {
        self.0.drain(..self.0.partition_point(|span| span.last.index <= index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_are_exact_and_sizes_are_close() {
        let size = |index: u64| if index.is_multiple_of(997) { 300_000 } else { 48 + index as usize % 500 };
        let mut spans = Spans::default();
        (11..=5000).for_each(|index| spans.push(EntryId::new(1 + index / 700, index), size(index)));
        assert!(spans.0.len() < 50);
        let mut total = 0;
        for index in 11..=5000 {
            total += size(index);
            assert_eq!(spans.term_at(LogIndex(index)), Some(Term(1 + index / 700)));
            assert!(spans.bytes_between(LogIndex(10), LogIndex(index)).abs_diff(total) < SPAN_BYTES as usize);
        }
        assert_eq!(spans.bytes_between(LogIndex(0), LogIndex(9000)), total);
        assert_eq!([10, 5001].map(|index| spans.term_at(LogIndex(index))), [None; 2]);
    }
}
