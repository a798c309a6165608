//! Records how far the log has been synced, outside the log, because a log that has lost its end looks intact.
//!
//! The file `synced` holds `segment:u64le offset:u64le crc32:u32le`. It is overwritten after each sync of the log, so it
//! is never ahead of the log. It is rarely synced itself, so after a power failure it may be behind, torn or missing.
//! That only weakens the check, and so does an error in writing it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::super::StorageError;
use super::super::fs::{File, FileSystem, read_file, replace_file};

/// A segment's sequence number, and an offset in it.
type Position = (u64, u64);

const NAME: &str = "synced";
/// The most writes of the log by which the file can be behind after a power failure.
const UNSYNCED_MAX: u32 = 256;

/// The synced length of each segment that an open log needs. The scrubber compares the files with it.
#[derive(Clone, Debug, Default)]
pub(in crate::storage) struct SyncedLengths(Arc<Mutex<BTreeMap<u64, u64>>>);

impl SyncedLengths {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
pub(super) struct Watermark {
    pub(super) lengths: SyncedLengths,
    file: Option<Box<dyn File>>,
    position: Position,
    unsynced: u32,
    /// The file is neither checked nor written, so that a short log stays recognizable while it is being accepted.
    pub(super) is_suspended: bool,
}

impl Watermark {
    /// Records that the log begins in the segment `first`, and is durable up to `end`.
    pub(super) fn advance(&mut self, fs: &dyn FileSystem, directory: &Path, first: u64, end: Position) {
        let mut lengths = self.lengths.lock();
        lengths.insert(end.0, end.1);
        while let Some(oldest) = lengths.first_entry().filter(|oldest| *oldest.key() < first) {
            oldest.remove();
        }
        drop(lengths);
        if end != self.position
            && !self.is_suspended
            && let Err(error) = self.store(fs, directory, end)
        {
            tracing::debug!(%error, "cannot record how far the log is synced");
        }
    }

    fn store(&mut self, fs: &dyn FileSystem, directory: &Path, end: Position) -> io::Result<()> {
        // Opening the file again from time to time replaces one that was deleted.
        let mut file = match self.file.take().filter(|_| end.0 == self.position.0) {
            Some(file) => file,
            None => fs.open(&directory.join(NAME)).or_else(|_| fs.create(&directory.join(NAME)))?,
        };
        file.write_at(0, &encode(end))?;
        self.position = end;
        self.unsynced = (self.unsynced + 1) % UNSYNCED_MAX;
        if self.unsynced == 0 {
            return file.sync_data();
        }
        self.file = Some(file);
        Ok(())
    }
}

fn encode((segment, offset): Position) -> [u8; 20] {
    let mut bytes = [0; 20];
    bytes[..8].copy_from_slice(&segment.to_le_bytes());
    bytes[8..16].copy_from_slice(&offset.to_le_bytes());
    let checksum = crc32fast::hash(&bytes[..16]);
    bytes[16..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<Position> {
    let [segment, offset] = bytes.as_chunks().0 else { return None };
    Some((u64::from_le_bytes(*segment), u64::from_le_bytes(*offset))).filter(|it| encode(*it) == bytes)
}

/// Fails if the log, whose valid frames reach to `end` in the file `last_segment`, had been synced further.
pub(super) fn check(fs: &dyn FileSystem, last_segment: &Path, end: Position) -> Result<(), StorageError> {
    let path = last_segment.with_file_name(NAME);
    let synced = match read_file(fs, &path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        read => decode(&read.map_err(|error| StorageError::io("read", path.display(), error))?),
    };
    let Some((segment, offset)) = synced.filter(|synced| *synced > end) else { return Ok(()) };
    let detail = format!("the log ends there, but had been synced up to byte {offset} of segment {segment}");
    Err(StorageError::ShortLog { path: last_segment.display().to_string(), offset: end.1, detail })
}

/// Moves the mark beyond any position, so that no later write makes a short log look complete.
pub(super) fn raise(fs: &dyn FileSystem, directory: &Path) -> Result<(), StorageError> {
    let path = directory.join(NAME);
    replace_file(fs, &path, &encode((u64::MAX, 0)))
        .map_err(|error| StorageError::io("write", path.display(), error))
}

pub(super) fn remove(fs: &dyn FileSystem, directory: &Path) -> Result<(), StorageError> {
    let path = directory.join(NAME);
    let removed = fs.remove_file(&path).and_then(|()| fs.sync_dir(directory));
    removed.map_err(|error| StorageError::io("remove", path.display(), error))
}
