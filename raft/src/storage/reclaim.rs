//! Frees the space of large deleted files in steps.
//!
//! A file system frees all blocks of a file when its last name and handle are gone, and syncs of the log wait meanwhile.
//! So a deleted file is kept open, and a thread shortens it once this process no longer reads it. If the process ends
//! first, the file system frees the rest.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use super::pacer;

/// Freeing this much takes about as long as writing one step of a [`pacer::Pacer`].
const STEP_BYTES: u64 = 4 << 20;
/// Each waiting file holds a file descriptor. Further ones are freed at once.
const FILES_MAX: usize = 128;
/// Files are freed at once unless the disk has this much free space, plus [`FREE_FACTOR`] times their size.
const FREE_BYTES_MIN: u64 = 1 << 30;
const FREE_FACTOR: u64 = 4;

/// A device and an inode number.
type FileId = (u64, u64);

static IN_USE: Mutex<BTreeMap<FileId, Weak<InUse>>> = Mutex::new(BTreeMap::new());
/// The files that wait on each device. A device has a thread while it has an entry, so a hung disk delays no other.
static QUEUES: Mutex<BTreeMap<u64, VecDeque<Deleted>>> = Mutex::new(BTreeMap::new());

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Keeps a file from being shortened.
struct InUse {
    id: FileId,
    deleted: OnceLock<Deleted>,
}

impl InUse {
    fn of(file: &Metadata) -> Arc<Self> {
        let id = (file.dev(), file.ino());
        let mut all = lock(&IN_USE);
        all.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| {
            let first = Arc::new(Self { id, deleted: OnceLock::new() });
            all.insert(id, Arc::downgrade(&first));
            first
        })
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        lock(&IN_USE).retain(|_, file| file.strong_count() > 0);
        if let Some(deleted) = self.deleted.take() {
            enqueue(self.id.0, deleted);
        }
    }
}

/// A file that stays whole for as long as it is read.
pub(super) struct Reader {
    /// Declared first, so that closing it does not free the blocks.
    file: File,
    _in_use: Arc<InUse>,
}

impl Reader {
    pub(super) fn new(file: File, path: &Path) -> io::Result<Self> {
        let reader = Self { _in_use: InUse::of(&file.metadata()?), file };
        // It may have been deleted before it was marked.
        fs::metadata(path).map(|_| reader)
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer)
    }
}

/// Calls `remove`, which deletes the file or directory at `path`, and leaves its large files to the background.
pub(super) fn remove_gradually(path: &Path, remove: impl Fn() -> io::Result<()>) -> io::Result<()> {
    let children = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let open = |child: PathBuf| {
        fs::symlink_metadata(&child).ok().filter(|it| it.is_file() && it.len() > STEP_BYTES)?;
        let file = File::options().write(true).open(&child).ok()?;
        let metadata = file.metadata().ok()?;
        let directory = std::path::absolute(path).ok()?.parent()?.to_owned();
        let deleted = Deleted { file, bytes: metadata.len(), directory };
        // On a full disk, the caller counts on the space of a snapshot. The log never waits for that of a segment.
        (child == path || deleted.can_wait(deleted.bytes)).then(|| (InUse::of(&metadata), deleted))
    };
    let files: Vec<_> = children.chain([path.to_owned()]).filter_map(open).take(FILES_MAX).collect();
    match remove() {
        // NFS and FUSE keep an open file in its directory, under another name.
        Err(_) if !files.is_empty() => {
            drop(files);
            remove()
        }
        removed => {
            for (in_use, deleted) in files {
                // Another hard link still needs the data.
                if deleted.file.metadata().is_ok_and(|file| file.nlink() == 0) {
                    let _ = in_use.deleted.set(deleted);
                }
            }
            removed
        }
    }
}

struct Deleted {
    file: File,
    bytes: u64,
    /// Syncing it makes the deletion durable.
    directory: PathBuf,
}

impl Deleted {
    /// Whether its disk can do without this much space for a while.
    fn can_wait(&self, bytes: u64) -> bool {
        let free = rustix::fs::fstatvfs(&self.file).map_or(0, |it| it.f_bavail.saturating_mul(it.f_frsize));
        free.saturating_sub(FREE_BYTES_MIN) / FREE_FACTOR >= bytes
    }

    /// `waiting` returns the size of the files behind this one.
    fn shorten(&self, waiting: impl Fn() -> u64) -> io::Result<()> {
        let has_room = |bytes| self.can_wait(waiting().saturating_add(bytes));
        let mut bytes = self.bytes;
        if !has_room(bytes) {
            return Ok(());
        }
        // Otherwise a power failure could bring back a part of the file.
        File::open(&self.directory)?.sync_all()?;
        while bytes > 0 && has_room(bytes) {
            bytes = bytes.saturating_sub(STEP_BYTES);
            // A file system with a journal frees the blocks only at the sync.
            pacer::step(|| self.file.set_len(bytes).and_then(|()| self.file.sync_data()))?;
        }
        Ok(())
    }
}

fn enqueue(device: u64, deleted: Deleted) {
    let mut queues = lock(&QUEUES);
    let start = || std::thread::Builder::new().name("raft-reclaim".to_owned()).spawn(move || drain(device));
    if queues.get(&device).map_or_else(|| start().is_ok(), |queue| queue.len() < FILES_MAX) {
        queues.entry(device).or_default().push_back(deleted);
    }
}

fn drain(device: u64) {
    let next = || {
        let mut queues = lock(&QUEUES);
        let next = queues.get_mut(&device)?.pop_front();
        if next.is_none() {
            queues.remove(&device);
        }
        next
    };
    let waiting = || lock(&QUEUES).get(&device).into_iter().flatten().map(|file| file.bytes).sum();
    while let Some(deleted) = next() {
        if let Err(error) = deleted.shorten(waiting) {
            tracing::debug!(%error, "freeing the rest of a deleted file at once");
        }
    }
}
