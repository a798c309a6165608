//! Frees the space of large deleted files in steps.
//!
//! A file system frees all blocks of a file when its last name and handle are gone, and syncs of the log wait meanwhile.
//! So a deleted file is kept open, and shortened once no other handle is left. If the process ends first, the file system
//! frees the rest.
//!
//! Shortening a file would cut off a program that is still copying it, and that program would report success. Only the
//! kernel knows every handle, and it tells through a file lease, which neither the standard library nor `rustix` offers.
//! That `fcntl` is the only unsafe code in the libraries and the binary. A file with another hard link is never shortened.
//!
//! A lease does not show a bind mount of the file, so only the log and the snapshots are shortened, and never a backup,
//! which operators mount into containers. On overlayfs it also misses mappings and readers of the upper directory.
//!
//! A file is freed in one piece, which can pause writes, if:
//!
//! * its directory, which may have a quota, has less free space than 1 GiB plus four times the size of the deleted files
//!   that wait;
//! * 128 files already wait;
//! * it stays open elsewhere for another minute;
//! * a node deletes it itself: a backup, a temporary file, data that was set aside, or a file deleted to free disk space;
//! * the file system is overlayfs or has no leases, or the system is not Linux.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::pacer;

/// Freeing this much takes about as long as writing one step of a [`pacer::Pacer`].
const STEP_BYTES: u64 = 4 << 20;
/// Each waiting file holds a file descriptor. Further ones are freed at once.
const FILES_MAX: usize = 128;
/// Files are freed at once unless the disk has this much free space, plus [`FREE_FACTOR`] times their size.
const FREE_BYTES_MIN: u64 = 1 << 30;
const FREE_FACTOR: u64 = 4;
/// A file that is still open elsewhere is tried again this often, and then left to its last reader.
const RETRIES: u32 = 600;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The files that wait on each device. A device has a thread while it has an entry, so a hung disk delays no other.
fn queues() -> MutexGuard<'static, BTreeMap<u64, VecDeque<Deleted>>> {
    static QUEUES: Mutex<BTreeMap<u64, VecDeque<Deleted>>> = Mutex::new(BTreeMap::new());
    QUEUES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Calls `remove`, which deletes the file or directory at `path`, and leaves its large files to the background.
pub(super) fn remove_gradually(path: &Path, remove: impl Fn() -> io::Result<()>) -> io::Result<()> {
    unlink(path, remove).map(|files| files.into_iter().for_each(enqueue))
}

/// Like [`remove_gradually`], but returns the large files.
pub(super) fn unlink(path: &Path, remove: impl Fn() -> io::Result<()>) -> io::Result<Vec<Deleted>> {
    let children = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let open = |child: PathBuf| {
        fs::symlink_metadata(&child).ok().filter(|it| it.is_file() && it.len() > STEP_BYTES)?;
        let file = File::options().write(true).open(&child).ok()?;
        let (device, bytes) = file.metadata().map(|it| (it.dev(), it.len())).ok()?;
        let directory = std::path::absolute(path).ok()?.parent()?.to_owned();
        // On a full disk, the caller counts on the space of a snapshot. The log never waits for that of a segment.
        Some(Deleted { file, device, bytes, directory, retries: 0 })
            .filter(|it| child == path || it.can_wait())
    };
    let mut files: Vec<_> = children.chain([path.to_owned()]).filter_map(open).take(FILES_MAX).collect();
    match remove() {
        // NFS and FUSE keep an open file in its directory, under another name.
        Err(_) if !files.is_empty() => {
            files.clear();
            remove()?;
        }
        removed => removed?,
    }
    // Another hard link still needs the data.
    files.retain(|deleted| deleted.file.metadata().is_ok_and(|file| file.nlink() == 0));
    Ok(files)
}

/// Dropping it frees the rest of the file at once, unless that is open elsewhere.
pub(super) struct Deleted {
    file: File,
    device: u64,
    bytes: u64,
    /// Syncing it makes the deletion durable.
    directory: PathBuf,
    retries: u32,
}

impl Deleted {
    /// Whether its disk can do without the space of all deleted files for a while.
    fn can_wait(&self) -> bool {
        let queued: u64 = queues().get(&self.device).into_iter().flatten().map(|file| file.bytes).sum();
        // Linux reports a project quota only for a directory.
        let disk = rustix::fs::statvfs(&self.directory);
        let free = disk.map_or(0, |it| it.f_bavail.saturating_mul(it.f_frsize));
        free.saturating_sub(FREE_BYTES_MIN) / FREE_FACTOR >= self.bytes + queued
    }

    /// Fails with `WouldBlock` while the file is open elsewhere.
    pub(super) fn shorten(&mut self) -> io::Result<()> {
        let mut is_durable = false;
        while self.bytes > 0 && self.can_wait() {
            check_only_handle(&self.file)?;
            if std::mem::replace(&mut is_durable, true) {
                self.bytes = self.bytes.saturating_sub(STEP_BYTES);
                // A file system with a journal frees the blocks only at the sync.
                pacer::step(|| self.file.set_len(self.bytes).and_then(|()| self.file.sync_data()))?;
            } else {
                // Otherwise a power failure could bring back a part of the file.
                File::open(&self.directory)?.sync_all()?;
            }
        }
        Ok(())
    }
}

/// Linux grants a write lease only if no other handle of the file exists, in any process.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "neither std nor rustix has leases")]
fn check_only_handle(file: &File) -> io::Result<()> {
    use std::os::fd::AsRawFd;

    const F_SETSIG: libc::c_int = 10;
    const OVERLAYFS: rustix::fs::FsWord = 0x794c_7630;
    // There, a lease misses mappings, and readers of the upper directory.
    if rustix::fs::fstatfs(file)?.f_type == OVERLAYFS {
        return Err(io::ErrorKind::Unsupported.into());
    }
    // An open during the lease raises a signal. SIGIO would end the process, whereas SIGURG is ignored.
    let calls =
        [(F_SETSIG, libc::SIGURG), (libc::F_SETLEASE, libc::F_WRLCK), (libc::F_SETLEASE, libc::F_UNLCK)];
    for (command, argument) in calls {
        // SAFETY: The descriptor is open, and these commands take an integer and access no memory.
        if unsafe { libc::fcntl(file.as_raw_fd(), command, argument) } < 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn check_only_handle(_: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

fn enqueue(deleted: Deleted) {
    let (mut queues, device) = (queues(), deleted.device);
    let start = || std::thread::Builder::new().name("raft-reclaim".to_owned()).spawn(move || drain(device));
    if queues.get(&device).map_or_else(|| start().is_ok(), |queue| queue.len() < FILES_MAX) {
        queues.entry(device).or_default().push_back(deleted);
    }
}

fn drain(device: u64) {
    let next = || {
        let mut queues = queues();
        let next = queues.get_mut(&device)?.pop_front();
        if next.is_none() {
            queues.remove(&device);
        }
        next
    };
    while let Some(mut deleted) = next() {
        match deleted.shorten() {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && deleted.retries < RETRIES => {
                deleted.retries += 1;
                enqueue(deleted);
                // One pause for each pass through the queue.
                let files = queues().get(&device).map_or(1, VecDeque::len).max(1);
                #[allow(clippy::disallowed_methods, reason = "nothing signals the end of another handle")]
                std::thread::sleep(RETRY_PAUSE / u32::try_from(files).unwrap_or(1));
            }
            Err(error) => tracing::debug!(%error, "cannot free a deleted file in steps"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_a_large_file_is_kept_open_and_then_a_refused_removal_is_retried() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        for (excess, is_refused, kept) in
            [(0, false, Some(0)), (1, false, Some(1)), (0, true, None), (1, true, Some(0))]
        {
            File::create(&path).unwrap().set_len(STEP_BYTES + excess).unwrap();
            let refuses = Cell::new(is_refused);
            let remove = || {
                if refuses.take() { Err(io::ErrorKind::ResourceBusy.into()) } else { fs::remove_file(&path) }
            };
            assert_eq!(unlink(&path, remove).ok().map(|files| files.len()), kept, "{excess} {is_refused}");
        }
    }

    #[test]
    fn file_as_large_as_the_free_space_cannot_wait() {
        let file = tempfile::tempfile().unwrap();
        let bytes = rustix::fs::fstatvfs(&file).map(|it| it.f_bavail * it.f_frsize).unwrap();
        assert!(!Deleted { file, device: 0, bytes, directory: std::env::temp_dir(), retries: 0 }.can_wait());
    }

    #[test]
    fn free_space_is_that_of_the_directory() {
        // Like a directory whose quota is used up, `/proc` has no free space.
        let (file, directory) = (tempfile::tempfile().unwrap(), PathBuf::from("/proc"));
        assert!(!Deleted { file, device: 0, bytes: 1, directory, retries: 0 }.can_wait());
    }
}
