//! The next segment, made ready beside the writes: a file that has its size before it is needed, with zeros in
//! it.
//!
//! A write into such a file changes nothing but bytes. A file that grows costs the file system a note in its
//! journal at each sync, and the sync waits for that too.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, TryRecvError};

use super::super::fs::{File, FileSystem};

/// So much is written and synced at a time, for the syncs of the log wait behind it.
const PIECE: usize = 1 << 20;

/// A file that is being filled, or was.
pub(super) struct Spare {
    /// Gives the file once; closed without one where that failed.
    filled: Receiver<Box<dyn File>>,
    unwanted: Arc<AtomicBool>,
}

/// What has become of a [`Spare`].
pub(super) enum Progress {
    Filling,
    Ready(Box<dyn File>),
    Failed,
}

impl Spare {
    /// Where it stands until it is a segment. Recovery removes what has this ending.
    pub(super) fn path(directory: &Path) -> PathBuf {
        directory.join("next.tmp")
    }

    pub(super) fn begin(fs: &Arc<dyn FileSystem>, directory: &Path, bytes: u64) -> Self {
        let path = Self::path(directory);
        let unwanted = Arc::new(AtomicBool::new(false));
        let (ready, filled) = mpsc::channel();
        let work = {
            let (fs, unwanted) = (Arc::clone(fs), Arc::clone(&unwanted));
            move || match fill(fs.as_ref(), &path, bytes, &unwanted) {
                Ok(file) => drop(ready.send(file)),
                Err(error) => {
                    tracing::debug!(path = %path.display(), %error, "no log segment was made ready");
                    // It may have taken the last room.
                    let _ = fs.remove_file(&path);
                }
            }
        };
        fs.run_beside(Box::new(work));
        Self { filled, unwanted }
    }

    pub(super) fn progress(&self) -> Progress {
        match self.filled.try_recv() {
            Ok(file) => Progress::Ready(file),
            Err(TryRecvError::Empty) => Progress::Filling,
            Err(TryRecvError::Disconnected) => Progress::Failed,
        }
    }

    /// Gives its room back to the disk, which has it once the removal is durable.
    pub(super) fn remove(self, fs: &dyn FileSystem, directory: &Path) {
        drop(self);
        let _ = fs.remove_file(&Self::path(directory)).and_then(|()| fs.sync_dir(directory));
    }
}

impl Drop for Spare {
    /// Nobody writes into the directory of a log that is closed.
    fn drop(&mut self) {
        self.unwanted.store(true, Ordering::Relaxed);
        while self.filled.recv().is_ok() {}
    }
}

fn fill(fs: &dyn FileSystem, path: &Path, bytes: u64, unwanted: &AtomicBool) -> io::Result<Box<dyn File>> {
    let zeros = vec![0; usize::try_from(bytes).map_or(PIECE, |bytes| bytes.min(PIECE))];
    let mut file = fs.create(path)?;
    let mut at = 0;
    while at < bytes {
        if unwanted.load(Ordering::Relaxed) {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "the log was closed"));
        }
        let piece = usize::try_from(bytes - at).map_or(PIECE, |left| left.min(PIECE));
        file.write_at(at, &zeros[..piece])?;
        file.sync_data()?;
        at += piece as u64;
    }
    Ok(file)
}
