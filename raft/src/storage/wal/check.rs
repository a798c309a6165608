//! Verifies the frames in a segment of a log that is in use.

use std::path::{Path, PathBuf};

use super::super::StorageError;
use super::super::fs::{FileSystem, Throttle, read_chunks};
use super::{SyncedLengths, frame, recovery, segment_path};

/// Returns the segments that an open log needs, oldest first, each with its synced length. For a closed log, it returns
/// those that exist. There is at least one.
pub(in crate::storage) fn needed_segments(
    fs: &dyn FileSystem,
    directory: &Path,
    synced: &SyncedLengths,
) -> Result<Vec<(PathBuf, u64)>, StorageError> {
    let mut lengths = synced.lock().clone();
    if lengths.is_empty() {
        lengths
            .extend(recovery::existing_sequences(fs, directory)?.into_iter().map(|sequence| (sequence, 0)));
    }
    Ok(lengths.into_iter().map(|(sequence, length)| (segment_path(directory, sequence), length)).collect())
}

pub(in crate::storage) fn check_segment(
    fs: &dyn FileSystem,
    path: &Path,
    is_active: bool,
    synced: u64,
    throttle: Throttle<'_>,
) -> Result<(), StorageError> {
    let mut check = || {
        let mut frames = FrameCheck { path, is_active, synced, offset: 0, rest: Vec::new() };
        read_chunks(fs, path, throttle, |chunk| frames.push(chunk))
            .map_err(|error| StorageError::io("read", path.display(), error))?;
        frames.finish()
    };
    match check() {
        // A concurrent append can look like corruption: the read may pass a frame before it is written, and then find
        // a later one. Real corruption stays at the same offset on a second read.
        Err(StorageError::Corrupt { offset: first, .. }) if is_active => match check() {
            Err(StorageError::Corrupt { offset, .. }) if offset != first => Ok(()),
            second_result => second_result,
        },
        result => result,
    }
}

/// Checks a segment as it is read, so that an intact one is never in memory as a whole.
struct FrameCheck<'a> {
    path: &'a Path,
    is_active: bool,
    /// Zero if it is unknown.
    synced: u64,
    /// The end of the last valid frame.
    offset: u64,
    /// The bytes after it.
    rest: Vec<u8>,
}

impl FrameCheck<'_> {
    fn sequence(&self) -> u64 {
        self.path.file_stem().and_then(|stem| stem.to_str()?.parse().ok()).unwrap_or(0)
    }

    /// What follows the synced part is preallocated or still being written.
    fn is_complete(&self) -> bool {
        self.is_active && (1..=self.offset).contains(&self.synced)
    }

    fn check_preamble(&self) -> Result<(), StorageError> {
        frame::check_preamble(&self.path.display().to_string(), &self.rest)
    }

    fn push(&mut self, chunk: &[u8]) {
        if self.is_complete() {
            return;
        }
        self.rest.extend_from_slice(chunk);
        let mut at = match self.offset {
            0 if self.check_preamble().is_err() => return,
            0 => frame::PREAMBLE_LEN,
            _ => 0,
        };
        let sequence = self.sequence();
        while let Ok(frame) = frame::read(&self.rest[at..], sequence, self.offset + at as u64) {
            at += frame.length;
        }
        self.rest.drain(..at);
        self.offset += at as u64;
    }

    /// Fails where recovery would. An invalid frame in the active segment passes as a torn write, unless a later frame
    /// records that it was synced.
    fn finish(&self) -> Result<(), StorageError> {
        let Self { path, is_active, synced, offset, ref rest } = *self;
        if offset == 0 {
            self.check_preamble()?;
        }
        let corrupt =
            |detail| Err(StorageError::Corrupt { path: path.display().to_string(), offset, detail });
        let is_torn =
            || is_active && (frame::is_zeroed(rest) || !frame::was_synced(rest, self.sequence(), offset));
        let may_end_here = offset > frame::PREAMBLE_LEN as u64 && (rest.is_empty() || is_torn());
        match frame::read(rest, self.sequence(), offset) {
            Err(detail) if !may_end_here => corrupt(detail.to_owned()),
            _ if offset < synced => {
                corrupt(format!("the segment ends there, but had been synced up to byte {synced}"))
            }
            _ => Ok(()),
        }
    }
}
