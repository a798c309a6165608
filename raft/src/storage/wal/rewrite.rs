//! Repairs the log by replacing all its segment files with a single one, written from memory.
//!
//! The new segment skips a sequence number. Recovery ignores the segments before a gap, so one rename replaces the log.

use std::io;
use std::path::Path;

use super::super::validation::LogState;
use super::super::{Recovered, StorageError};
use super::index::Index;
use super::{ActiveSegment, FRAME_BYTES, FileLog, Segments, first_frame, recovery, remove_segment};
use crate::core::{Entry, Write};

/// Replaces the log on disk with `state`.
pub(super) fn run(log: &mut FileLog, state: &Recovered) -> Result<(), StorageError> {
    let Some(current) = log.active.as_ref().filter(|_| !log.poisoned).map(|active| active.segments.current())
    else {
        return Err(StorageError::io(
            "rewrite",
            log.directory.display(),
            io::Error::other("the log is not open"),
        ));
    };
    // A failed rotation may have left segment `current + 1` on disk. Skipping the next number guarantees a gap.
    let highest_possible = current + 1;
    let sequence = highest_possible + 2;
    let path = log.segment_path(sequence);
    let temporary = path.with_extension("tmp");
    let (mut active, index) = write_segment(log, &temporary, sequence, state)
        .inspect_err(|_| drop(log.fs.remove_file(&temporary)))?;

    // If the rename or a sync fails, it is unknown which log is on disk, so the store stays unusable (poisoned).
    log.active = None;
    log.poisoned = true;
    let parent = log.directory.parent().unwrap_or(&log.directory);
    (log.fs.rename(&temporary, &path))
        .and_then(|()| log.fs.sync_dir(&log.directory))
        .and_then(|()| log.fs.sync_dir(parent))
        .map_err(|error| StorageError::io("rewrite", path.display(), error))?;
    active.path = path;
    log.poisoned = false;
    *log.reader.index() = index;
    log.advance_watermark(&active, sequence);
    // Record that the new segment is durable. If that fails, the next write reports it.
    log.seal_deferring_error(active);
    for old in recovery::sequences(&*log.fs, &log.directory)?.into_iter().filter(|old| *old < sequence) {
        remove_segment(&*log.fs, &log.segment_path(old));
    }
    Ok(())
}

/// Writes `state` to a new segment file, and syncs it.
fn write_segment(
    log: &mut FileLog,
    path: &Path,
    sequence: u64,
    state: &Recovered,
) -> Result<(ActiveSegment, Index), StorageError> {
    let failed = |error| StorageError::io("rewrite", path.display(), error);
    let Recovered { hard_state, base, entries, commit } = state;
    let log_state =
        LogState { hard_state: hard_state.clone(), base: *base, last: base.index, commit: *commit };
    let start = first_frame(path, sequence, &log_state, sequence)?;
    let mut segments = Segments::default();
    segments.push(sequence);
    let file = log.fs.create_dir_all(&log.directory).and_then(|()| log.fs.create(path)).map_err(failed)?;
    let mut active = ActiveSegment {
        file,
        path: path.to_owned(),
        offset: 0,
        synced: 0,
        preallocated: 0,
        writes: 0,
        closed: false,
        log_state,
        segments,
    };
    active.append(&start)?;
    let mut index = Index::default();
    let mut rest = entries.as_slice();
    while !rest.is_empty() {
        let mut bytes = 0;
        let within_frame = |entry: &&Entry| {
            let before = bytes;
            bytes += entry.size();
            before < FRAME_BYTES
        };
        let entries: Vec<Entry> = rest.iter().take_while(within_frame).cloned().collect();
        rest = &rest[entries.len()..];
        let writes = [Write { entries, ..Write::default() }];
        log.append_frames(&mut active, &writes)?;
        index.record(&writes, &log.locations);
    }
    active.file.sync_data().map_err(failed)?;
    active.synced = active.offset;
    Ok((active, index))
}
