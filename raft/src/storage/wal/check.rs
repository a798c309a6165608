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
        let mut bytes = Vec::new();
        read_chunks(fs, path, throttle, |chunk| bytes.extend_from_slice(chunk))
            .map_err(|error| StorageError::io("read", path.display(), error))?;
        check_frames(path, &bytes, is_active, synced)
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

/// Fails where recovery would. An invalid frame in the active segment passes as a torn write, unless a later frame
/// records that it was synced.
fn check_frames(path: &Path, bytes: &[u8], is_active: bool, synced: u64) -> Result<(), StorageError> {
    let sequence = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok()).unwrap_or(0);
    let path = path.display().to_string();
    frame::check_preamble(&path, bytes)?;
    let mut at = frame::PREAMBLE_LEN;
    while at < bytes.len() || at == frame::PREAMBLE_LEN {
        let (rest, offset) = (&bytes[at..], at as u64);
        match frame::read(rest, sequence, offset) {
            Ok(frame) => at += frame.length,
            Err(_)
                if is_active
                    && at > frame::PREAMBLE_LEN
                    && (frame::is_zeroed(rest) || !frame::was_synced(rest, sequence, offset)) =>
            {
                break;
            }
            Err(detail) => return Err(StorageError::Corrupt { path, offset, detail: detail.to_owned() }),
        }
    }
    if (at as u64) < synced {
        let detail = format!("the segment ends there, but had been synced up to byte {synced}");
        return Err(StorageError::Corrupt { path, offset: at as u64, detail });
    }
    Ok(())
}
