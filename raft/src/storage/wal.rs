//! The write-ahead log: term, vote and entries in append-only segment files.
//!
//! ```text
//! log/00000000000000000007.log   oldest segment still needed
//! log/00000000000000000008.log
//! log/00000000000000000009.log   the last: frames are appended here
//! log/synced                     how far the log is durable (`wal/watermark.rs`)
//! ```
//!
//! Each call to [`write`](LogStore::write) produces one frame, with one write and one `fdatasync`, however many
//! entries, votes and truncations it holds. Truncation appends a record and nothing is overwritten, so the call is
//! atomic across a crash. A call with more than 1 MiB is split into several frames, and a crash may keep only a prefix
//! of its writes. Each segment starts with the term, vote and log bounds at that moment, and is renamed into place only
//! once those are durable. A fully compacted segment is deleted after the compaction record is synced.
//!
//! After each write is synced, it is sealed: a sync marker (an empty frame) or the start of a new segment records that
//! it is durable, so that recovery can tell corruption from a torn write.
//!
//! Under frequent writes the next segment is preallocated in the background (`wal/preallocation.rs`). Only the last
//! segment can have zeros after its frames: the log rotates once the preallocated space is used up, or, if
//! the segment was not preallocated, as soon as the next one is ready.
//!
//! Byte layouts: frames in `wal/frame.rs`, records in `wal/record.rs`.

mod check;
mod frame;
mod index;
mod preallocation;
mod record;
mod recovery;
mod rewrite;
mod salvage;
mod segment;
mod watermark;

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_types::{EntryId, LogIndex};

use super::fs::{File, FileSystem, LockGuard};
use super::memory::invalid_write;
use super::pacer::LOG_WRITES;
use super::validation::LogState;
use super::{LazyLog, LogStore, Recovered, StorageError, is_full};
use crate::core::Write;
pub(super) use check::{check_segment, needed_segments};
use index::{Location, SegmentReader};
use preallocation::{PreallocatedSegment, Progress};
pub(super) use watermark::SyncedLengths;
use watermark::Watermark;

/// Options for a [`FileLog`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogOptions {
    /// The size in bytes at which the log rotates to a new segment. Default 16 MiB. A smaller value frees
    /// disk space sooner after compaction, but each segment costs two extra syncs.
    pub segment_bytes: u64,
    /// The number of writes to a segment after which the next one, the spare, is preallocated, because syncing a
    /// growing file is slower. Default 64, so a mostly idle log reserves no disk space, and neither do large writes,
    /// which would gain nothing. `u32::MAX` disables preallocation.
    #[doc(alias = "preallocate")]
    pub spare_after_writes: u32,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { segment_bytes: 16 << 20, spare_after_writes: 64 }
    }
}

/// The batch buffer is freed if it grows beyond this size.
const BUFFER_RETAINED_MAX: usize = 4 << 20;
/// A frame above this size accepts no more writes. A read needs a whole frame in memory, for its checksum.
const FRAME_BYTES: usize = 1 << 20;

/// A file-based write-ahead log, with one `fdatasync` per call to [`LogStore::write`].
///
/// After a write or sync error, every later call fails without touching the disk; reopen the log to recover
/// its state. The exception is a write that fails because the disk is full: it is rolled back and may be
/// retried.
#[doc(alias = "wal")]
pub struct FileLog {
    /// Declared first so that it is dropped before the lock: it may still be being written.
    next_segment: Option<PreallocatedSegment>,
    fs: Arc<dyn FileSystem>,
    directory: PathBuf,
    options: LogOptions,
    /// Treat a log without segments as corrupt instead of new.
    must_exist: bool,
    /// Kept for as long as the log may be written.
    _lock: Option<Arc<dyn LockGuard>>,
    active: Option<ActiveSegment>,
    watermark: Watermark,
    poisoned: bool,
    /// The disk was too full to seal the last write; the next write seals it first.
    unsealed: bool,
    /// The segment list before the current write, for rollback. Kept to reuse its allocation.
    segments_before: Segments,
    buffer: Vec<u8>,
    /// Where each write of the last batch went.
    locations: Vec<Location>,
    reader: Arc<SegmentReader>,
}

impl fmt::Debug for FileLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { directory, options, poisoned, .. } = self;
        f.debug_struct("FileLog")
            .field("directory", directory)
            .field("options", options)
            .field("poisoned", poisoned)
            .finish_non_exhaustive()
    }
}

/// The open segment, and the state of the log. It exists once the log has been recovered.
struct ActiveSegment {
    file: Box<dyn File>,
    path: PathBuf,
    /// Where the next frame goes.
    offset: u64,
    /// All bytes before this offset are durable.
    synced: u64,
    /// The preallocated length of the file. Bytes between `offset` and here are zeros.
    preallocated: u64,
    /// The number of write calls to this segment.
    writes: u32,
    /// The next segment may already be renamed into place, so this one accepts no more frames.
    closed: bool,
    log_state: LogState,
    segments: Segments,
}

/// Tracks the highest index in each segment, to decide when the segment can be deleted.
#[derive(Clone, Debug, Default)]
struct Segments {
    /// Each segment's sequence number and an upper bound on the indexes of its live entries, oldest first.
    list: VecDeque<(u64, LogIndex)>,
}

impl Segments {
    fn current(&self) -> u64 {
        self.list.back().map_or(0, |(sequence, _)| *sequence)
    }

    fn push(&mut self, sequence: u64) {
        self.list.push_back((sequence, LogIndex::ZERO));
    }

    fn appended(&mut self, last: LogIndex) {
        if let Some((_, max_index)) = self.list.back_mut() {
            *max_index = last;
        }
    }

    fn truncated(&mut self, from: LogIndex) {
        for (_, max_index) in &mut self.list {
            *max_index = (*max_index).min(from.previous());
        }
    }

    fn reset(&mut self) {
        for (_, max_index) in &mut self.list {
            *max_index = LogIndex::ZERO;
        }
    }

    /// The oldest segment with an entry after `base`, or the current one if there is none.
    fn first_needed(&self, base: EntryId) -> u64 {
        self.list
            .iter()
            .find(|(_, max_index)| *max_index > base.index)
            .map_or_else(|| self.current(), |(sequence, _)| *sequence)
    }

    /// Takes a segment older than `first` off the list.
    fn pop_before(&mut self, first: u64) -> Option<u64> {
        let sequence = self.list.front()?.0;
        (sequence < first).then(|| {
            self.list.pop_front();
            sequence
        })
    }
}

impl FileLog {
    /// Creates a log in an existing directory. No I/O happens before [`LogStore::recover`].
    #[must_use]
    pub fn new(fs: Arc<dyn FileSystem>, directory: impl Into<PathBuf>, options: LogOptions) -> Self {
        let directory = directory.into();
        Self {
            next_segment: None,
            reader: Arc::new(SegmentReader::new(Arc::clone(&fs), directory.clone())),
            fs,
            directory,
            options,
            must_exist: false,
            _lock: None,
            active: None,
            watermark: Watermark::default(),
            poisoned: false,
            unsealed: false,
            segments_before: Segments::default(),
            buffer: Vec::new(),
            locations: Vec::new(),
        }
    }

    /// Marks the log as known to exist, so that a missing log is an error. Holds `lock` until the log is
    /// dropped.
    pub(super) fn existing(mut self, lock: Arc<dyn LockGuard>, lengths: SyncedLengths) -> Self {
        self.watermark.lengths = lengths;
        self.must_exist = true;
        self._lock = Some(lock);
        self
    }

    /// Creates the first segment if there is none.
    ///
    /// # Errors
    /// Any I/O error.
    pub(super) fn initialise(&self) -> Result<(), StorageError> {
        if recovery::sequences(self.fs.as_ref(), &self.directory)?.is_empty() {
            self.start_segment(1, &LogState::default(), 1, None)?;
        }
        Ok(())
    }

    /// Recovers a log that has lost its end. It counts as short until [`Self::forget_lost_end`].
    pub(crate) fn recover_short(&mut self) -> Result<Recovered, StorageError> {
        watermark::raise(&*self.fs, &self.directory)?;
        self.watermark.is_suspended = true;
        self.recover()
    }

    pub(crate) fn forget_lost_end(self) -> Result<(), StorageError> {
        watermark::remove(&*self.fs, &self.directory)
    }

    fn segment_path(&self, sequence: u64) -> PathBuf {
        segment_path(&self.directory, sequence)
    }

    /// Durably creates a segment, reusing the preallocated file if there is one. Returns the open file and
    /// the end offset of its first frame.
    fn start_segment(
        &self,
        sequence: u64,
        log_state: &LogState,
        first_segment: u64,
        preallocated_file: Option<Box<dyn File>>,
    ) -> Result<(Box<dyn File>, u64), StorageError> {
        let path = self.segment_path(sequence);
        let bytes = first_frame(&path, sequence, log_state, first_segment)?;
        let create = || -> io::Result<Box<dyn File>> {
            let (temporary, mut file) = match preallocated_file {
                Some(file) => (PreallocatedSegment::path(&self.directory), file),
                None => {
                    let temporary = path.with_extension("tmp");
                    let file = self.fs.create(&temporary)?;
                    (temporary, file)
                }
            };
            file.write_at(0, &bytes)?;
            file.sync_data()?;
            self.fs.rename(&temporary, &path)?;
            self.fs.sync_dir(&self.directory)?;
            Ok(file)
        };
        let file = create().map_err(|error| StorageError::io("start", path.display(), error))?;
        Ok((file, bytes.len() as u64))
    }

    fn try_write(&mut self, writes: &[Write]) -> Result<(), StorageError> {
        let Some(mut active) = self.active.take() else {
            let error = io::Error::new(io::ErrorKind::InvalidInput, "the log was not recovered first");
            return Err(StorageError::io("write", self.directory.display(), error));
        };
        if self.unsealed
            && let Err(error) = self.seal(&mut active)
        {
            self.active = error.is_full().then_some(active);
            return Err(error);
        }
        self.unsealed = false;
        let log_state = active.log_state.clone();
        let offset = active.offset;
        self.segments_before.list.clone_from(&active.segments.list);
        let first_needed_segment = match self.append_frames(&mut active, writes) {
            Err(error) if error.is_full() => {
                if active.offset > offset {
                    active.truncate(offset)?;
                }
                active.log_state = log_state;
                std::mem::swap(&mut active.segments, &mut self.segments_before);
                self.active = Some(active);
                // Free the preallocated space for the retry.
                if let Some(next_segment) = self.next_segment.take() {
                    next_segment.remove(self.fs.as_ref(), &self.directory);
                }
                return Err(error);
            }
            result => result?,
        };
        active.file.sync_data().map_err(|error| StorageError::io("sync", active.path.display(), error))?;
        active.synced = active.offset;
        self.reader.index().record(writes, &self.locations);
        self.advance_watermark(&active, first_needed_segment);
        while let Some(sequence) = active.segments.pop_before(first_needed_segment) {
            remove_segment(self.fs.as_ref(), &self.segment_path(sequence));
        }
        active.writes = active.writes.saturating_add(1);
        self.seal_deferring_error(active);
        Ok(())
    }

    /// Seals a write that is already durable, and makes `active` the open segment. A failure is reported by the next
    /// write, which must not follow a partial sync marker or go into a partly created segment.
    fn seal_deferring_error(&mut self, mut active: ActiveSegment) {
        match self.seal(&mut active) {
            Ok(()) => self.preallocate(&active),
            Err(error) => {
                self.unsealed = error.is_full();
                self.poisoned = !self.unsealed;
            }
        }
        self.advance_watermark(&active, 0);
        self.active = Some(active);
    }

    fn advance_watermark(&mut self, active: &ActiveSegment, first_needed: u64) {
        let first = active.segments.list.front().map_or(0, |(sequence, _)| *sequence).max(first_needed);
        self.watermark.advance(&*self.fs, &self.directory, first, (active.segments.current(), active.synced));
    }

    /// Starts preallocating the next segment once writes are frequent enough. Starting halfway through a
    /// preallocated segment leaves enough time.
    fn preallocate(&mut self, active: &ActiveSegment) {
        let is_frequent = active.writes >= self.options.spare_after_writes;
        if is_frequent && self.next_segment.is_none() && active.offset >= active.preallocated / 2 {
            self.next_segment =
                Some(PreallocatedSegment::begin(&self.fs, &self.directory, self.options.segment_bytes));
        }
    }

    /// Records that the last write is durable, so that recovery does not mistake corruption in it for a torn
    /// write. Appends a sync marker or, if the segment is full, starts the next segment.
    fn seal(&mut self, active: &mut ActiveSegment) -> Result<(), StorageError> {
        let next_file =
            if active.offset >= active.preallocated { self.take_preallocated(active) } else { None };
        active.closed |= next_file.is_some() || active.offset >= self.options.segment_bytes;
        if !active.closed {
            return self.append_sync_marker(active);
        }
        let preallocated = if next_file.is_some() { self.options.segment_bytes } else { 0 };
        let mut segments = active.segments.clone();
        let sequence = segments.current() + 1;
        segments.push(sequence);
        let first = segments.first_needed(active.log_state.base);
        let (file, offset) = self.start_segment(sequence, &active.log_state, first, next_file)?;
        active.file = file;
        active.segments = segments;
        active.path = self.segment_path(sequence);
        active.offset = offset;
        active.synced = offset;
        active.preallocated = preallocated;
        active.writes = 0;
        active.closed = false;
        Ok(())
    }

    /// Appends a sync marker: an empty frame that records that all earlier frames are durable. The marker
    /// becomes durable with the next sync; until then it survives in the page cache unless power fails.
    fn append_sync_marker(&mut self, active: &mut ActiveSegment) -> Result<(), StorageError> {
        self.buffer.clear();
        frame::begin(&mut self.buffer);
        active.append_frame(&mut self.buffer)
    }

    /// Takes the preallocated file if it is ready.
    fn take_preallocated(&mut self, active: &mut ActiveSegment) -> Option<Box<dyn File>> {
        match self.next_segment.as_ref()?.progress() {
            Progress::Filling => None,
            Progress::Ready(file) => {
                self.next_segment = None;
                Some(file)
            }
            Progress::Failed => {
                self.next_segment = None;
                // Back off instead of retrying on every write.
                active.writes = 0;
                None
            }
        }
    }

    /// Appends the writes, one frame at a time. Returns the oldest segment still needed according to their
    /// records. Recovery relies on those records, so only older segments may be deleted.
    fn append_frames(&mut self, active: &mut ActiveSegment, writes: &[Write]) -> Result<u64, StorageError> {
        let mut first_needed_segment = 0;
        let buffer = &mut self.buffer;
        if buffer.capacity() > BUFFER_RETAINED_MAX {
            *buffer = Vec::new();
        }
        buffer.clear();
        self.locations.clear();
        frame::begin(buffer);
        for write in writes {
            if buffer.len() > FRAME_BYTES {
                active.append_frame(buffer)?;
                buffer.clear();
                frame::begin(buffer);
            }
            self.locations.push(Location {
                segment: active.segments.current(),
                frame: active.offset,
                record: active.offset + buffer.len() as u64,
            });
            first_needed_segment = first_needed_segment.max(active.put(buffer, write)?);
        }
        active.append_frame(buffer)?;
        Ok(first_needed_segment)
    }
}

impl ActiveSegment {
    /// Encodes one write into a frame. Returns the oldest segment needed afterwards, or zero if the write
    /// neither resets nor compacts the log.
    fn put(&mut self, buffer: &mut Vec<u8>, write: &Write) -> Result<u64, StorageError> {
        let mut first_needed_segment = 0;
        self.log_state = std::mem::take(&mut self.log_state)
            .after(write)
            .map_err(|detail| invalid_write(self.path.display(), &detail))?;
        if let Some(hard_state) = &write.hard_state {
            record::put_hard_state(buffer, hard_state);
        }
        if let Some(base) = write.reset_to {
            record::put_reset(buffer, base);
            self.segments.reset();
            first_needed_segment = self.segments.current();
        }
        if let Some(from) = write.truncate_from {
            record::put_truncate(buffer, from);
            self.segments.truncated(from);
        }
        for entry in &write.entries {
            record::put_entry(buffer, entry);
        }
        if let Some(entry) = write.entries.last() {
            self.segments.appended(entry.id.index);
        }
        if let Some(through) = write.compact_through {
            let first = self.segments.first_needed(self.log_state.base);
            record::put_compact(buffer, through, first);
            first_needed_segment = first_needed_segment.max(first);
        }
        if let Some(commit) = write.commit {
            record::put_commit(buffer, commit);
        }
        Ok(first_needed_segment)
    }

    /// Appends to the segment. If the disk is full, the partial write is rolled back.
    fn append(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        if let Err(error) = self.file.write_at(self.offset, bytes) {
            if is_full(&error) {
                self.truncate(self.offset)?;
            }
            return Err(StorageError::io("write", self.path.display(), error));
        }
        self.offset += bytes.len() as u64;
        Ok(())
    }

    /// Syncs too: the segment may be closed without another sync, and its zeros must not reappear after a crash.
    fn truncate(&mut self, offset: u64) -> Result<(), StorageError> {
        let truncated = self.file.set_len(offset).and_then(|()| self.file.sync_data());
        truncated.map_err(|error| StorageError::io("write", self.path.display(), io::Error::other(error)))?;
        self.offset = offset;
        self.preallocated = 0;
        Ok(())
    }

    /// Completes the frame that the buffer holds, and appends it.
    fn append_frame(&mut self, buffer: &mut Vec<u8>) -> Result<(), StorageError> {
        frame::finish(buffer, 0, self.segments.current(), self.offset, self.synced)
            .map_err(|detail| invalid_write(self.path.display(), &detail))?;
        self.append(buffer)
    }
}

/// Encodes the preamble and the first frame of a segment.
fn first_frame(
    path: &Path,
    sequence: u64,
    log_state: &LogState,
    first_segment: u64,
) -> Result<Vec<u8>, StorageError> {
    let mut bytes = Vec::with_capacity(256);
    frame::put_preamble(&mut bytes);
    let start = bytes.len();
    frame::begin(&mut bytes);
    record::put_start(
        &mut bytes,
        record::Start { base: log_state.base, last: log_state.last, first_segment },
    );
    record::put_hard_state(&mut bytes, &log_state.hard_state);
    record::put_commit(&mut bytes, log_state.commit);
    frame::finish(&mut bytes, start, sequence, start as u64, 0)
        .map_err(|detail| invalid_write(path.display(), &detail))?;
    Ok(bytes)
}

fn segment_path(directory: &Path, sequence: u64) -> PathBuf {
    directory.join(format!("{sequence:020}.log"))
}

/// A failure only wastes disk space: the segment precedes the start of the log, and the next recovery removes
/// it.
fn remove_segment(fs: &dyn FileSystem, path: &Path) {
    if let Err(error) = fs.remove_file(path) {
        tracing::warn!(path = %path.display(), %error, "could not remove an old log segment");
    }
}

impl LogStore for FileLog {
    fn bind_id(&mut self, id: &raft_types::ServerId) -> Result<(), StorageError> {
        // Only the log of a data directory has an owner.
        match self.directory.parent().filter(|_| self.must_exist) {
            Some(data) => super::identity::bind(self.fs.as_ref(), data, id).map(drop),
            None => Ok(()),
        }
    }

    fn recover(&mut self) -> Result<Recovered, StorageError> {
        self.recover_lazily(usize::MAX)?.load()
    }

    fn recover_lazily(&mut self, bytes: usize) -> Result<LazyLog, StorageError> {
        self.next_segment = None;
        let recovery::Recovery { recovered, active, needs_sync_marker } = recovery::run(self, bytes)?;
        self.poisoned = false;
        self.unsealed = false;
        let length = |sequence| (sequence, self.fs.file_len(&self.segment_path(sequence)).unwrap_or(0));
        let sealed = active.segments.list.iter().rev().skip(1);
        *self.watermark.lengths.lock() = sealed.map(|(sequence, _)| length(*sequence)).collect();
        self.advance_watermark(&active, 0);
        // Recovery has succeeded even if sealing fails.
        if needs_sync_marker {
            self.seal_deferring_error(active);
        } else {
            self.active = Some(active);
        }
        Ok(recovered)
    }

    fn write(&mut self, writes: &[Write]) -> Result<(), StorageError> {
        if self.poisoned {
            let error =
                io::Error::other("an earlier write failed; the on-disk state is unknown until a restart");
            return Err(StorageError::io("write", self.directory.display(), error));
        }
        if writes.iter().all(is_empty) {
            return Ok(());
        }
        let _running = LOG_WRITES.begin();
        let result = self.try_write(writes);
        // A write that was rolled back leaves `active` in place.
        self.poisoned |= self.active.is_none();
        result
    }

    fn may_try_again(&self) -> bool {
        !self.poisoned
    }

    fn rewrite(&mut self, state: &Recovered) -> Result<(), StorageError> {
        rewrite::run(self, state)
    }
}

/// Whether a write changes at most the commit index, which alone is not worth a sync.
const fn is_empty(write: &Write) -> bool {
    let Write { id: _, hard_state, reset_to, truncate_from, entries, compact_through, commit: _ } = write;
    hard_state.is_none()
        && reset_to.is_none()
        && truncate_from.is_none()
        && entries.is_empty()
        && compact_through.is_none()
}
