//! Log recovery: verifies every frame, truncates a torn write at the end, and reports corruption.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use raft_types::{EntryId, LogIndex};

use super::super::fs::FileSystem;
use super::super::validation::{LogState, NUMBER_LIMIT};
use super::super::{LazyLog, Recovered, StorageError};
use super::index::{Index, Location};
use super::record::Record;
use super::segment::{Records, Segment};
use super::{ActiveSegment, FileLog, Segments, frame, remove_segment, segment_path, watermark};
use crate::core::{Entry, HardState, LogSummary};

/// The sequence numbers of the segments in a directory, ascending.
pub(super) fn sequences(fs: &dyn FileSystem, directory: &Path) -> Result<Vec<u64>, StorageError> {
    let names = fs.list(directory).map_err(|error| StorageError::io("list", directory.display(), error))?;
    let mut sequences = Vec::new();
    for name in names {
        if let Some(digits) = name.strip_suffix(".log") {
            let sequence = digits.parse().map_err(|_| StorageError::Foreign {
                path: directory.join(&name).display().to_string(),
                detail: "invalid log segment file name".to_owned(),
            })?;
            sequences.push(sequence);
        }
    }
    sequences.sort_unstable();
    Ok(sequences)
}

/// Like [`sequences`], for a log that must exist.
pub(super) fn existing_sequences(fs: &dyn FileSystem, directory: &Path) -> Result<Vec<u64>, StorageError> {
    let found = match sequences(fs, directory) {
        Err(StorageError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Vec::new(),
        found => found?,
    };
    if found.is_empty() {
        let path = directory.display().to_string();
        let detail = "all log segments are missing".to_owned();
        return Err(StorageError::Corrupt { path, offset: 0, detail });
    }
    Ok(found)
}

pub(super) struct Recovery {
    pub(super) recovered: LazyLog,
    pub(super) active: ActiveSegment,
    /// The last frame is durable but has no sync marker yet.
    pub(super) needs_sync_marker: bool,
}

/// Reads and validates the whole log before changing anything on disk. Only the newest `bytes_max` of entries stay in
/// memory; older committed ones are read from disk again when they are needed.
pub(super) fn run(log: &FileLog, bytes_max: usize) -> Result<Recovery, StorageError> {
    let fs = log.fs.as_ref();
    let mut found =
        if log.must_exist { existing_sequences(fs, &log.directory)? } else { sequences(fs, &log.directory)? };
    if found.is_empty() {
        log.initialise()?;
        found.push(1);
    }
    // Deletions may reach the disk in any order, so segments before a gap are leftovers. `check` fails below
    // if one of them was still needed.
    // The start of the last run of consecutive sequence numbers.
    let run_start = (1..found.len()).rev().find(|at| found[at - 1] + 1 != found[*at]).unwrap_or(0);
    let (leftovers, needed) = found.split_at(run_start);

    let mut replay = Replay { bytes_max, ..Replay::default() };
    let with_path = |sequence: &u64| (*sequence, segment_path(&log.directory, *sequence));
    let needed: Vec<_> = needed.iter().map(with_path).collect();
    let (Some((last, sealed_segments)), Some((first, _))) = (needed.split_last(), needed.first()) else {
        unreachable!("there is at least one segment");
    };
    sealed_segments.iter().try_for_each(|segment| replay.sealed_segment(fs, segment))?;
    let tail = replay.last_segment(fs, last)?;
    let first_needed = replay.first_segment;
    replay.check(&log.directory, *first)?;
    if !log.watermark.is_suspended {
        watermark::check(fs, &tail.path, (last.0, tail.end))?;
    }
    let (log_state, recovered) = replay.finish(log);

    let (file, preallocated) = repair_tail(log, &tail)?;
    for sequence in leftovers {
        remove_segment(fs, &segment_path(&log.directory, *sequence));
    }
    let mut segments = replay.segments;
    while let Some(sequence) = segments.pop_before(first_needed) {
        remove_segment(fs, &segment_path(&log.directory, sequence));
    }
    remove_unfinished(fs, &log.directory)?;

    let active = ActiveSegment {
        file,
        path: tail.path,
        offset: tail.end,
        synced: tail.data_end,
        preallocated,
        writes: 0,
        closed: false,
        log_state,
        segments,
    };
    let needs_sync_marker = tail.synced_through < tail.data_end;
    Ok(Recovery { recovered, active, needs_sync_marker })
}

/// Truncates a torn write and syncs the rest, which may only be in the page cache. After a failed sync a page
/// can be marked clean without being on disk, so all data not covered by a sync marker is rewritten. Returns
/// the file and its preallocated length, or zero if no preallocated space is kept.
fn repair_tail(log: &FileLog, tail: &Tail) -> Result<(Box<dyn super::File>, u64), StorageError> {
    let length = tail.bytes.len() as u64;
    // A segment is closed at the currently configured size, and must have no trailing zeros by then.
    let keep = tail.ends_cleanly && length <= log.options.segment_bytes;
    let repair = || -> io::Result<Box<dyn super::File>> {
        let mut file = log.fs.open(&tail.path)?;
        if !tail.ends_cleanly {
            tracing::warn!(
                path = %tail.path.display(), offset = tail.end, bytes = length - tail.end,
                "truncating an interrupted write at the end of the log"
            );
        }
        if !keep && tail.end < length {
            file.set_len(tail.end)?;
        }
        file.write_at(tail.synced_through, &tail.bytes[tail.unsynced()])?;
        file.sync_data()?;
        // A killed process may have left an unsynced directory entry.
        log.fs.sync_dir(&log.directory)?;
        Ok(file)
    };
    let file = repair().map_err(|error| StorageError::io("repair", tail.path.display(), error))?;
    Ok((file, if keep { length } else { 0 }))
}

/// Removes temporary segment files that were never renamed into place.
fn remove_unfinished(fs: &dyn FileSystem, directory: &Path) -> Result<(), StorageError> {
    let names = fs.list(directory).map_err(|error| StorageError::io("list", directory.display(), error))?;
    for name in names.iter().filter(|name| name.ends_with(".tmp")) {
        remove_segment(fs, &directory.join(name));
    }
    Ok(())
}

/// The contents of the last segment.
struct Tail {
    path: PathBuf,
    bytes: Vec<u8>,
    /// Where the valid frames end.
    end: u64,
    /// Only preallocated zeros, if anything, follow `end`.
    ends_cleanly: bool,
    /// Where the last frame that holds records ends.
    data_end: u64,
    /// A frame records that all bytes before this offset are durable.
    synced_through: u64,
}

impl Tail {
    const fn unsynced(&self) -> Range<usize> {
        // Both are offsets in `bytes`.
        self.synced_through as usize..self.end as usize
    }
}

/// The log state built from the records replayed so far.
#[derive(Default)]
struct Replay {
    hard_state: HardState,
    /// The last compacted entry.
    base: EntryId,
    /// The index before the first entry that was read. It is above `base` until the replay reaches the compaction
    /// record that covers the deleted segments.
    start: LogIndex,
    entries: VecDeque<Entry>,
    /// The size of `entries`, and the size beyond which committed ones move to `summary`.
    bytes: usize,
    bytes_max: usize,
    summary: LogSummary,
    index: Index,
    /// The sequence number of the oldest segment that is still needed.
    first_segment: u64,
    segments: Segments,
    commit: LogIndex,
    /// The path of the segment being read, for errors.
    path: String,
}

impl Replay {
    fn corrupt(&self, offset: u64, detail: impl Into<String>) -> StorageError {
        StorageError::Corrupt { path: self.path.clone(), offset, detail: detail.into() }
    }

    fn last(&self) -> LogIndex {
        self.entries
            .back()
            .map(|entry| entry.id)
            .or(self.summary.last())
            .map_or(self.start, |last| last.index)
    }

    fn restart_after(&mut self, start: LogIndex) {
        self.start = start;
        self.bytes = 0;
        self.entries.clear();
        self.summary = LogSummary::default();
        self.index = Index::default();
    }

    fn truncate(&mut self, from: LogIndex) -> Result<(), String> {
        if from <= self.base.index {
            return Err(format!("entries from {from} on removed, but compacted through {}", self.base));
        }
        if let Some(last) = self.summary.last().filter(|last| from <= last.index) {
            return Err(format!("entries from {from} on removed, but committed through {last}"));
        }
        let kept = self.entries.partition_point(|entry| entry.id.index < from);
        self.bytes -= self.entries.drain(kept..).map(|entry| entry.size()).sum::<usize>();
        self.start = self.start.min(from.previous());
        self.index.truncate_from(from);
        self.segments.truncated(from);
        Ok(())
    }

    /// Drops the oldest committed entries from memory until the rest fit. Call it only after a commit record: until
    /// then, the entries up to the commit index may not be the committed ones.
    fn unload(&mut self, commit: LogIndex) {
        while self.bytes > self.bytes_max
            && self.entries.front().is_some_and(|entry| entry.id.index <= commit)
            && let Some(entry) = self.entries.pop_front()
        {
            self.bytes -= entry.size();
            self.summary.push(&entry);
        }
    }

    /// Reads a segment before the last, which is complete and durable.
    fn sealed_segment(
        &mut self,
        fs: &dyn FileSystem,
        (sequence, path): &(u64, PathBuf),
    ) -> Result<(), StorageError> {
        let mut segment = Segment::open(fs, path, *sequence)?;
        let mut records = Vec::new();
        while !segment.is_at_end() {
            let at = segment.offset();
            segment.consume_durable_frame(&mut records)?;
            self.replay_frame(*sequence, path, at, &mut records)?;
        }
        Ok(())
    }

    /// Reads the last segment, which may end in an interrupted write.
    fn last_segment(
        &mut self,
        fs: &dyn FileSystem,
        (sequence, path): &(u64, PathBuf),
    ) -> Result<Tail, StorageError> {
        let mut segment = Segment::open(fs, path, *sequence)?;
        segment.buffer_all()?;
        let mut records = Vec::new();
        let (mut data_end, mut synced_through, mut ends_cleanly) = (0, 0, true);
        while !segment.is_at_end() {
            let at = segment.offset();
            let first = at == frame::PREAMBLE_LEN as u64;
            match segment.frame()? {
                Ok(frame) => {
                    let synced = frame.synced;
                    let holds_records = !frame.body.is_empty();
                    segment.consume_frame(frame, &mut records)?;
                    self.replay_frame(*sequence, path, at, &mut records)?;
                    if holds_records {
                        data_end = segment.offset();
                    }
                    // The first frame was durable before the segment was renamed into place.
                    synced_through =
                        synced_through.max(if first { segment.offset() } else { synced.min(at) });
                }
                Err(_) if !first && frame::is_zeroed(segment.rest()) => break,
                Err(detail) if first || frame::was_synced(segment.rest(), *sequence, at) => {
                    return Err(segment.corrupt(at, detail));
                }
                Err(_) => {
                    ends_cleanly = false;
                    break;
                }
            }
        }
        Ok(Tail {
            path: path.clone(),
            end: segment.offset(),
            bytes: segment.into_bytes(),
            ends_cleanly,
            data_end,
            synced_through,
        })
    }

    /// Replays and removes the records of the frame at this offset.
    fn replay_frame(
        &mut self,
        sequence: u64,
        path: &Path,
        frame: u64,
        records: &mut Records,
    ) -> Result<(), StorageError> {
        let mut records = records.drain(..);
        if self.segments.list.back().is_none_or(|(current, _)| *current != sequence) {
            self.segments.push(sequence);
            self.path = path.display().to_string();
            self.check_start_record(&mut records)?;
        }
        for (at, record) in records {
            self.apply(record, Location { segment: sequence, frame, record: at })
                .map_err(|detail| self.corrupt(at, detail))?;
        }
        Ok(())
    }

    /// Checks that the segment's start record matches the state left by the previous segments.
    fn check_start_record(
        &mut self,
        records: &mut impl Iterator<Item = (u64, Record)>,
    ) -> Result<(), StorageError> {
        let (Some((at, Record::Start(start))), Some((_, Record::HardState(hard_state)))) =
            (records.next(), records.next())
        else {
            let at = frame::PREAMBLE_LEN as u64;
            return Err(self.corrupt(at, "the segment's start record or hard state is missing"));
        };
        check_numbers(&[start.base.term.0, start.base.index.0, start.last.0, hard_state.term.0])
            .map_err(|detail| self.corrupt(at, detail))?;
        if self.segments.list.len() == 1 {
            self.base = start.base;
            self.start = start.last;
            self.hard_state = hard_state;
        } else if (self.base, self.last(), &self.hard_state) != (start.base, start.last, &hard_state) {
            let detail = format!(
                "the previous segment ends at index {} in term {}, this one starts at index {} in term {}",
                self.last(),
                self.hard_state.term,
                start.last,
                hard_state.term
            );
            return Err(self.corrupt(at, detail));
        }
        self.set_first_needed(start.first_segment).map_err(|detail| self.corrupt(at, detail))
    }

    /// Records that segments before `first_segment` are no longer needed. The current segment always is.
    fn set_first_needed(&mut self, first_segment: u64) -> Result<(), String> {
        let current = self.segments.current();
        if first_segment > current {
            return Err(format!(
                "segment {current} names the later segment {first_segment} as the oldest one needed"
            ));
        }
        self.first_segment = self.first_segment.max(first_segment);
        Ok(())
    }

    fn apply(&mut self, record: Record, at: Location) -> Result<(), String> {
        match record {
            Record::HardState(hard_state) => {
                check_numbers(&[hard_state.term.0])?;
                self.hard_state = hard_state;
            }
            Record::Reset(base) => {
                check_numbers(&[base.term.0, base.index.0])?;
                self.restart_after(base.index);
                self.base = base;
                self.commit = LogIndex::ZERO;
                self.segments.reset();
                self.first_segment = at.segment;
            }
            Record::Truncate(from) => self.truncate(from)?,
            Record::Entry(entry) => {
                check_numbers(&[entry.id.term.0])?;
                if entry.id.index != self.last().next() {
                    return Err(format!("entry {} does not follow index {}", entry.id, self.last()));
                }
                self.segments.appended(entry.id.index);
                self.index.append(entry.id.index, entry.id.index, at);
                self.bytes += entry.size();
                self.entries.push_back(entry);
            }
            Record::Compact { through, first_segment } => {
                check_numbers(&[through.term.0, through.index.0])?;
                if through.index > self.base.index {
                    self.base = through;
                }
                if through.index >= self.last() {
                    self.restart_after(self.base.index);
                }
                self.set_first_needed(first_segment)?;
            }
            Record::Commit(index) => {
                check_numbers(&[index.0])?;
                self.commit = self.commit.max(index);
                self.unload(index);
            }
            Record::Start(_) => return Err("start record in the middle of a segment".to_owned()),
        }
        Ok(())
    }

    /// Checks that no needed segment or entry is missing.
    fn check(&mut self, directory: &Path, first_read: u64) -> Result<(), StorageError> {
        self.path = directory.display().to_string();
        if self.first_segment < first_read {
            return Err(self.corrupt(0, format!("log segment {} is missing", first_read - 1)));
        }
        if self.start > self.base.index {
            let detail = format!("the entries from {} to {} are missing", self.base.index.next(), self.start);
            return Err(self.corrupt(0, detail));
        }
        Ok(())
    }

    fn finish(&mut self, log: &FileLog) -> (LogState, LazyLog) {
        let hard_state = self.hard_state.clone();
        let base = self.base;
        let commit = self.commit;
        let log_state =
            LogState { hard_state: hard_state.clone(), base, last: self.last().max(base.index), commit };
        self.entries.drain(..self.entries.partition_point(|entry| entry.id.index <= base.index));
        self.index.compact_through(base.index);
        *log.reader.index() = std::mem::take(&mut self.index);
        let recent =
            Recovered { hard_state, base, entries: std::mem::take(&mut self.entries).into(), commit };
        (log_state, LazyLog::new(recent, std::mem::take(&mut self.summary), log.reader.clone()))
    }
}

/// Refuses terms and indexes that no cluster reaches.
fn check_numbers(numbers: &[u64]) -> Result<(), String> {
    match numbers.iter().find(|number| **number >= NUMBER_LIMIT) {
        Some(number) => Err(format!("term or index {number} is out of range")),
        None => Ok(()),
    }
}
