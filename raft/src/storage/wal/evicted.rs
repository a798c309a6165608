//! Reads evicted entries from disk, in batches, to be applied. Recovery verifies them but does not keep them in memory.

use std::collections::VecDeque;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use raft_types::{Configuration, EntryId, LogIndex, Term};

use super::super::StorageError;
use super::super::fs::FileSystem;
use super::record::Record;
use super::segment::Segment;
use super::{FileLog, Segments, segment_path};
use crate::core::{Entry, EntryKind, landmark};

/// A batch ends with the frame that takes it past this size.
const BATCH_BYTES: usize = 1 << 20;

/// A segment's sequence number, and an offset in it.
pub(super) type Position = (u64, u64);

/// What recovery keeps in memory about the evicted entries.
#[derive(Debug, Default)]
pub(super) struct EvictedSummary {
    /// The last entry of each term.
    terms: Vec<EntryId>,
    configurations: Vec<(LogIndex, Configuration)>,
    /// See [`Prefix::history`](crate::core::Prefix::history).
    history: Vec<Entry>,
    count: u64,
    bytes: usize,
    /// Each truncation's first removed index and its position in the files, ascending in both. An entry at or above the
    /// index that was written before that position is obsolete.
    truncations: Vec<(LogIndex, Position)>,
}

impl EvictedSummary {
    pub(super) fn last(&self) -> Option<EntryId> {
        self.terms.last().copied()
    }

    pub(super) fn push(&mut self, entry: Entry) {
        (self.count, self.bytes) = (self.count + 1, self.bytes + entry.size());
        let begins_term = self.terms.pop_if(|last| last.term == entry.id.term).is_none();
        if begins_term || landmark::is_needed(&entry) {
            self.history.push(Entry { data: bytes::Bytes::new(), ..entry.clone() });
        }
        self.terms.push(entry.id);
        if let EntryKind::Configuration(configuration) = entry.kind {
            self.configurations.push((entry.id.index, configuration));
        }
    }

    /// Records a truncation, which must start after the evicted entries.
    pub(super) fn truncate(&mut self, from: LogIndex, at: Position) {
        self.truncations.truncate(self.truncations.partition_point(|(index, _)| *index < from));
        self.truncations.push((from, at));
    }

    pub(super) fn reset(&mut self, at: Position) {
        *self = Self { truncations: vec![(LogIndex::ZERO, at)], ..Self::default() };
    }

    /// Whether the entry written at this position has survived all later truncations.
    fn is_live(&self, index: LogIndex, at: Position) -> bool {
        let earlier = &self.truncations[..self.truncations.partition_point(|(from, _)| *from <= index)];
        earlier.last().is_none_or(|(_, truncation)| *truncation < at)
    }
}

/// A reader for the evicted entries: those after `base`, the last compacted entry, through `last`.
pub(crate) struct Evicted {
    pub(crate) base: EntryId,
    pub(crate) last: EntryId,
    summary: EvictedSummary,
    /// The last entry that was read or skipped.
    cursor: LogIndex,
    fs: Arc<dyn FileSystem>,
    directory: PathBuf,
    /// The segments that remain, each with its highest index.
    segments: VecDeque<(u64, LogIndex)>,
    current: Option<(u64, Segment)>,
}

impl Evicted {
    /// Returns `None` if all evicted entries have since been compacted.
    pub(super) fn new(
        log: &FileLog,
        segments: &Segments,
        base: EntryId,
        mut summary: EvictedSummary,
    ) -> Option<Self> {
        let last = summary.last().filter(|last| last.index > base.index)?;
        summary.configurations.retain(|(index, _)| *index > base.index);
        let (fs, directory, segments) = (Arc::clone(&log.fs), log.directory.clone(), segments.list.clone());
        Some(Self { base, last, summary, cursor: base.index, fs, directory, segments, current: None })
    }

    pub(crate) fn history(&self) -> &[Entry] {
        &self.summary.history
    }

    pub(crate) fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index <= self.base.index {
            return (index == self.base.index).then_some(self.base.term);
        }
        self.summary.terms.iter().find(|last| index <= last.index).map(|last| last.term)
    }

    /// Whether all entries have been read or skipped.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.cursor >= self.last.index
    }

    /// Returns the next entries, at least one unless all are read.
    pub(crate) fn read(&mut self) -> Result<Vec<Entry>, StorageError> {
        let (mut entries, mut records, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < BATCH_BYTES && !self.is_exhausted() {
            let (sequence, mut segment) =
                match self.current.take().filter(|(_, segment)| !segment.is_at_end()) {
                    Some(current) => current,
                    None => self.open_next()?,
                };
            segment.consume_durable_frame(&mut records)?;
            for (offset, record) in records.drain(..) {
                if let Record::Entry(entry) = record
                    && entry.id.index == self.cursor.next()
                    && !self.is_exhausted()
                    && self.summary.is_live(entry.id.index, (sequence, offset))
                {
                    (self.cursor, bytes) = (entry.id.index, bytes + entry.size());
                    entries.push(entry);
                }
            }
            self.current = Some((sequence, segment));
        }
        Ok(entries)
    }

    fn open_next(&mut self) -> Result<(u64, Segment), StorageError> {
        while let Some((sequence, max_index)) = self.segments.pop_front() {
            if max_index > self.cursor {
                return Ok((
                    sequence,
                    Segment::open(&*self.fs, &segment_path(&self.directory, sequence), sequence)?,
                ));
            }
        }
        let (path, detail) =
            (self.directory.display().to_string(), format!("entry {} is missing", self.cursor.next()));
        Err(StorageError::Corrupt { path, offset: 0, detail })
    }
}

#[cfg(feature = "tokio")]
impl Evicted {
    pub(crate) fn configurations(&self) -> &[(LogIndex, Configuration)] {
        &self.summary.configurations
    }

    /// Estimates the size of the entries after `index`. It is at least 1.
    pub(crate) fn bytes_after(&self, index: LogIndex) -> usize {
        let entry_size = self.summary.bytes as u64 / self.summary.count;
        usize::try_from(entry_size * self.last.index.ahead_of(index)).unwrap_or(usize::MAX).max(1)
    }

    /// Makes the next read begin after `index`.
    pub(crate) fn skip_through(&mut self, index: LogIndex) {
        self.cursor = self.cursor.max(index);
    }
}

impl fmt::Debug for Evicted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Evicted").field("base", &self.base).field("last", &self.last).finish_non_exhaustive()
    }
}
