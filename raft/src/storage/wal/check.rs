//! Verifies a segment of a log that is in use.

use std::path::{Path, PathBuf};

use super::super::StorageError;
use super::super::fs::{FileSystem, Throttle, read_chunks};
use super::{frame, recovery, segment_path};

/// The segments of a log, oldest first. There is at least one.
pub(in crate::storage) fn existing_segments(
    fs: &dyn FileSystem,
    directory: &Path,
) -> Result<Vec<PathBuf>, StorageError> {
    let sequences = recovery::existing_sequences(fs, directory)?;
    Ok(sequences.into_iter().map(|sequence| segment_path(directory, sequence)).collect())
}

pub(in crate::storage) fn check_segment(
    fs: &dyn FileSystem,
    path: &Path,
    is_active: bool,
    throttle: Throttle<'_>,
) -> Result<(), StorageError> {
    let mut check = || {
        let mut bytes = Vec::new();
        read_chunks(fs, path, throttle, |chunk| bytes.extend_from_slice(chunk))
            .map_err(|error| StorageError::io("read", path.display(), error))?;
        check_frames(path, &bytes, is_active)
    };
    match check() {
        // The reader may have passed a frame before it was written, and then found a later one. Damage stays in place.
        Err(StorageError::Corrupt { offset: first, .. }) if is_active => match check() {
            Err(StorageError::Corrupt { offset, .. }) if offset != first => Ok(()),
            again => again,
        },
        checked => checked,
    }
}

/// Fails where recovery would. Recovery truncates an invalid frame that no later one records as durable.
fn check_frames(path: &Path, bytes: &[u8], is_active: bool) -> Result<(), StorageError> {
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
    Ok(())
}
