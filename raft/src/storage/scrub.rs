//! Rereads the files of a running server, so that damage is found while the server still has its state in memory.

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
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) path: PathBuf,
}

/// A log segment, the directory of a snapshot, or the checkpoint file (the log position of an on-disk state machine).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredFile {
    /// Its path.
    pub path: PathBuf,
    /// What it holds.
    pub kind: StoredKind,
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
    /// The [checkpoint](super::SnapshotStore::store_checkpoint): the log position of a state machine on disk.
    Checkpoint,
}

impl Scrubber {
    /// Lists the log segments, the checkpoint and the finished snapshots.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] if the log is missing, or any I/O error.
    pub fn files(&self) -> Result<Vec<StoredFile>, StorageError> {
        let (log, snapshots) = (self.path.join("log"), self.path.join("snapshots"));
        let segments = wal::existing_segments(&*self.fs, &log)?;
        let last = segments.len() - 1;
        let segments = segments.into_iter().enumerate().map(|(position, path)| StoredFile {
            path,
            kind: if position == last { StoredKind::ActiveSegment } else { StoredKind::SealedSegment },
        });
        let names =
            self.fs.list(&snapshots).map_err(|error| StorageError::io("list", snapshots.display(), error))?;
        let snapshots = names.into_iter().filter_map(|name| {
            let is_snapshot = name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
            let kind = if is_snapshot { StoredKind::Snapshot } else { StoredKind::Checkpoint };
            (is_snapshot || name == checkpoint::NAME).then(|| StoredFile { path: snapshots.join(name), kind })
        });
        Ok(segments.chain(snapshots).collect())
    }

    /// Reads a file and verifies its checksums. A file that the server has deleted meanwhile passes.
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
        let result = match file.kind {
            StoredKind::Snapshot => snapshot_file::check_directory(&*self.fs, &file.path, &mut throttle),
            StoredKind::Checkpoint => checkpoint::load(&*self.fs, &file.path).map(drop),
            kind => {
                wal::check_segment(&*self.fs, &file.path, kind == StoredKind::ActiveSegment, &mut throttle)
            }
        };
        match result {
            Err(_) if !self.files()?.iter().any(|listed| listed.path == file.path) => Ok(()),
            result => result,
        }
    }
}
