//! Preallocates the next log segment in the background by filling a file with zeros.
//!
//! A write to a preallocated file changes no metadata. Growing a file costs a file system journal entry on
//! each sync, and the sync has to wait for it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, TryRecvError};

use super::super::fs::{File, FileSystem};
use super::super::pacer::{self, Pacer};

/// A preallocated segment file, finished or in progress.
pub(super) struct PreallocatedSegment {
    /// Delivers the finished file. Closed without one if preallocation failed.
    filled: Receiver<Box<dyn File>>,
    cancelled: Arc<AtomicBool>,
}

pub(super) enum Progress {
    Filling,
    Ready(Box<dyn File>),
    Failed,
}

impl PreallocatedSegment {
    /// The file's path until it becomes a segment. Recovery removes all `.tmp` files.
    pub(super) fn path(directory: &Path) -> PathBuf {
        directory.join("next.tmp")
    }

    pub(super) fn begin(fs: &Arc<dyn FileSystem>, directory: &Path, bytes: u64) -> Self {
        let path = Self::path(directory);
        let cancelled = Arc::new(AtomicBool::new(false));
        let (ready, filled) = mpsc::channel();
        let work = {
            let (fs, cancelled) = (Arc::clone(fs), Arc::clone(&cancelled));
            move || match fill(fs.as_ref(), &path, bytes, &cancelled) {
                Ok(file) => drop(ready.send(file)),
                Err(error) => {
                    tracing::debug!(path = %path.display(), %error, "failed to preallocate a log segment");
                    // The partial file may have used up the free disk space.
                    let _ = fs.remove_file(&path);
                }
            }
        };
        fs.spawn_background(Box::new(work));
        Self { filled, cancelled }
    }

    pub(super) fn progress(&self) -> Progress {
        match self.filled.try_recv() {
            Ok(file) => Progress::Ready(file),
            Err(TryRecvError::Empty) => Progress::Filling,
            Err(TryRecvError::Disconnected) => Progress::Failed,
        }
    }

    /// Deletes the file. Its space is freed once the removal is durable.
    pub(super) fn remove(self, fs: &dyn FileSystem, directory: &Path) {
        drop(self);
        let _ = fs.remove_file(&Self::path(directory)).and_then(|()| fs.sync_dir(directory));
    }
}

impl Drop for PreallocatedSegment {
    /// Waits for the background work, so that nothing writes to the directory of a closed log.
    fn drop(&mut self) {
        self.cancelled.store(true, Ordering::Relaxed);
        while self.filled.recv().is_ok() {}
    }
}

fn fill(fs: &dyn FileSystem, path: &Path, bytes: u64, cancelled: &AtomicBool) -> io::Result<Box<dyn File>> {
    let zeros =
        vec![0; usize::try_from(bytes).map_or(Pacer::STEP_BYTES, |bytes| bytes.min(Pacer::STEP_BYTES))];
    let mut file = fs.create(path)?;
    let mut at = 0;
    while at < bytes {
        if cancelled.load(Ordering::Relaxed) {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "the log was closed"));
        }
        let length =
            usize::try_from(bytes - at).map_or(Pacer::STEP_BYTES, |left| left.min(Pacer::STEP_BYTES));
        file.write_at(at, &zeros[..length])?;
        pacer::step(|| file.sync_data())?;
        at += length as u64;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::StdFileSystem;

    #[test]
    fn dropping_the_segment_cancels_its_filling() {
        let (cancelled, (_, filled)) = (Arc::default(), mpsc::channel());
        drop(PreallocatedSegment { filled, cancelled: Arc::clone(&cancelled) });
        let directory = tempfile::tempdir().unwrap();
        let error = fill(&StdFileSystem, &directory.path().join("next"), 1, &cancelled).err();
        assert_eq!(error.map(|error| error.kind()), Some(io::ErrorKind::Interrupted));
    }
}
