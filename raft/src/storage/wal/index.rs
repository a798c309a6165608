//! Finds entries in the segments, and reads them. The index is only in memory: recovery builds it, and writes extend it.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raft_types::LogIndex;

use super::super::fs::FileSystem;
use super::super::{LogReader, StorageError};
use super::record::Record;
use super::segment::Segment;
use super::segment_path;
use crate::core::{Entry, Write};

/// An extent ends with the frame that takes it past this size.
const EXTENT_BYTES: u64 = 512 << 10;

/// Where a record is: its segment, and the offsets of its frame and of itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct Location {
    pub(super) segment: u64,
    pub(super) frame: u64,
    pub(super) record: u64,
}

/// Consecutive entries in one segment, with no truncated entry between them. It is the unit of reading.
#[derive(Clone, Copy, Debug)]
struct Extent {
    first: LogIndex,
    last: LogIndex,
    start: Location,
    /// Truncated entries follow it, so it cannot grow.
    is_closed: bool,
}

#[derive(Debug, Default)]
pub(super) struct Index(VecDeque<Extent>);

impl Index {
    /// Adds entries that are in one frame.
    pub(super) fn append(&mut self, first: LogIndex, last: LogIndex, at: Location) {
        match self.0.back_mut() {
            Some(extent)
                if !extent.is_closed
                    && extent.start.segment == at.segment
                    && at.frame < extent.start.frame + EXTENT_BYTES =>
            {
                extent.last = last;
            }
            _ => self.0.push_back(Extent { first, last, start: at, is_closed: false }),
        }
    }

    pub(super) fn truncate_from(&mut self, from: LogIndex) {
        self.0.truncate(self.0.partition_point(|extent| extent.first < from));
        if let Some(extent) = self.0.back_mut() {
            extent.last = extent.last.min(from.previous());
            extent.is_closed = true;
        }
    }

    pub(super) fn compact_through(&mut self, index: LogIndex) {
        self.0.drain(..self.0.partition_point(|extent| extent.last <= index));
    }

    /// Records writes, given the location of the first record of each.
    pub(super) fn record(&mut self, writes: &[Write], locations: &[Location]) {
        for (write, at) in writes.iter().zip(locations) {
            if write.reset_to.is_some() {
                self.0.clear();
            }
            if let Some(from) = write.truncate_from {
                self.truncate_from(from);
            }
            if let (Some(first), Some(last)) = (write.entries.first(), write.entries.last()) {
                self.append(first.id.index, last.id.index, *at);
            }
            if let Some(through) = write.compact_through {
                self.compact_through(through.index);
            }
        }
    }

    fn find(&self, index: LogIndex) -> Option<Extent> {
        let extent = self.0.get(self.0.partition_point(|extent| extent.last < index))?;
        (extent.first <= index).then_some(*extent)
    }
}

/// Reads a log while it is written. The lock is never held during I/O.
pub(super) struct SegmentReader {
    fs: Arc<dyn FileSystem>,
    directory: PathBuf,
    index: Mutex<Index>,
}

impl SegmentReader {
    pub(super) fn new(fs: Arc<dyn FileSystem>, directory: PathBuf) -> Self {
        Self { fs, directory, index: Mutex::default() }
    }

    pub(super) fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogReader for SegmentReader {
    fn read(&self, from: LogIndex, through: LogIndex) -> Result<Vec<Entry>, StorageError> {
        let Some(Extent { last, start, .. }) = self.index().find(from) else {
            let path = self.directory.display().to_string();
            return Err(StorageError::Corrupt {
                path,
                offset: 0,
                detail: format!("entry {from} is missing"),
            });
        };
        let path = segment_path(&self.directory, start.segment);
        let mut segment = Segment::open_at(&*self.fs, &path, start.segment, start.frame)?;
        let (mut entries, mut records) = (Vec::new(), Vec::new());
        let through = through.min(last);
        let mut next = from;
        while next <= through {
            segment.consume_durable_frame(&mut records)?;
            for (offset, record) in records.drain(..) {
                if let Record::Entry(entry) = record
                    && offset >= start.record
                    && entry.id.index == next
                    && next <= through
                {
                    entries.push(entry);
                    next = next.next();
                }
            }
        }
        Ok(entries)
    }
}
