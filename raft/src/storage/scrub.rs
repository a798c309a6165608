//! Scrubbing rereads the files of a running server, so that damage is found while the server still has its state in
//! memory.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::fs::FileSystem;
use super::snapshot_file::checkpoint;
use super::{StorageError, snapshot_file, wal};

/// Checks the files of a [`DataDirectory`](super::DataDirectory) while its stores are in use. It changes and locks
/// nothing. All calls block.
#[derive(Clone, Debug)]
pub struct Scrubber {
    fs: Arc<dyn FileSystem>,
    path: PathBuf,
    pub(super) segments: wal::SyncedLengths,
    pub(super) newest: snapshot_file::Newest,
}

/// A log segment, the directory of a snapshot, or the checkpoint file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredFile {
    /// Its path.
    pub path: PathBuf,
    /// What it holds.
    pub kind: StoredKind,
    /// How many bytes of a segment the open log has synced; otherwise zero.
    pub synced_bytes: u64,
}

/// What a [`StoredFile`] holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoredKind {
    /// The log segment that is being appended to.
    ActiveSegment,
    /// An earlier log segment.
    SealedSegment,
    /// A snapshot.
    Snapshot,
    /// The file that [`store_checkpoint`](super::SnapshotStore::store_checkpoint) writes.
    Checkpoint,
}

impl Scrubber {
    pub(super) fn new(fs: Arc<dyn FileSystem>, path: PathBuf) -> Self {
        Self { fs, path, segments: wal::SyncedLengths::default(), newest: snapshot_file::Newest::default() }
    }

    /// Lists the log segments, the checkpoint and the finished snapshots. That includes those that the open stores
    /// have written and still need, even if they are missing.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] if a closed log is missing, or any I/O error.
    pub fn files(&self) -> Result<Vec<StoredFile>, StorageError> {
        let (log, snapshots) = (self.path.join("log"), self.path.join("snapshots"));
        let segments = wal::needed_segments(&*self.fs, &log, &self.segments)?;
        let last = segments.len() - 1;
        let segments = segments.into_iter().enumerate().map(|(position, (path, synced_bytes))| StoredFile {
            path,
            kind: if position == last { StoredKind::ActiveSegment } else { StoredKind::SealedSegment },
            synced_bytes,
        });
        let listed = match self.fs.list(&snapshots) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => listed.map_err(|error| StorageError::io("list", snapshots.display(), error))?,
        };
        let names: BTreeSet<String> = listed.into_iter().chain(self.newest.lock().clone()).collect();
        let snapshots = names.into_iter().filter_map(|name| {
            let is_snapshot = name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
            let kind = if is_snapshot { StoredKind::Snapshot } else { StoredKind::Checkpoint };
            (is_snapshot || name == checkpoint::NAME).then(|| StoredFile {
                path: snapshots.join(name),
                kind,
                synced_bytes: 0,
            })
        });
        Ok(segments.chain(snapshots).collect())
    }

    /// Reads a file and verifies its length and checksums. A missing file is damaged, unless the server has deleted it.
    ///
    /// `throttle` gets the size of each chunk that was read. It may sleep, or return an error to abort.
    ///
    /// # Errors
    /// [`StorageError::is_damage`] tells damage from other errors.
    pub fn check(
        &self,
        file: &StoredFile,
        mut throttle: impl FnMut(usize) -> io::Result<()>,
    ) -> Result<(), StorageError> {
        let fs = &*self.fs;
        let path = &file.path;
        let data = if file.kind == StoredKind::Snapshot { path.join("state.bin") } else { path.clone() };
        // An open file keeps its disk space, so the check ends once the file is deleted.
        let mut throttle = |bytes| throttle(bytes).and_then(|()| fs.file_len(&data).map(drop));
        let missing = || StorageError::Corrupt {
            path: path.display().to_string(),
            offset: 0,
            detail: "it is missing".to_owned(),
        };
        let result = match file.kind {
            StoredKind::Snapshot => snapshot_file::check_directory(fs, path, &mut throttle),
            StoredKind::Checkpoint => {
                checkpoint::load(fs, path).and_then(|meta| meta.map(drop).ok_or_else(missing))
            }
            kind => wal::check_segment(
                fs,
                path,
                kind == StoredKind::ActiveSegment,
                file.synced_bytes,
                &mut throttle,
            ),
        };
        match result {
            Err(_) if !self.files()?.iter().any(|listed| listed.path == *path) => Ok(()),
            Err(StorageError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                Err(missing())
            }
            result => result,
        }
    }
}
