//! The file operations that the stores need, abstracted so that the same code runs on real and simulated
//! disks.
//!
//! All calls block. Nothing is durable until it is synced: file contents by [`File::sync_data`], directory
//! entries (creations, renames, removals) by [`FileSystem::sync_dir`].

use std::fmt;
use std::fs;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::Arc;

use super::hard_links;
use super::os::{self, writable};
#[cfg(unix)]
use super::reclaim::remove_gradually;

/// A real or simulated file system.
pub trait FileSystem: fmt::Debug + Send + Sync + 'static {
    /// Creates a directory, and any missing parents, accessible only to the owner. It may already exist.
    ///
    /// # Errors
    /// Any I/O error; some parents may have been created.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Creates a new directory. The parent must exist.
    ///
    /// # Errors
    /// `AlreadyExists` or another I/O error; nothing was created.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Lists the names in a directory, sorted. Invalid UTF-8 is converted to replacement characters.
    ///
    /// # Errors
    /// Any I/O error.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;

    /// Creates an empty file readable only by the owner, or truncates an existing one.
    ///
    /// # Errors
    /// Any I/O error.
    fn create(&self, path: &Path) -> io::Result<Box<dyn File>>;

    /// Opens an existing file for writing without truncating it.
    ///
    /// # Errors
    /// `NotFound` or another I/O error.
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>>;

    /// Opens an existing file for reading from its start. The reader keeps working when the file is removed
    /// meanwhile.
    ///
    /// # Errors
    /// `NotFound` or another I/O error.
    fn reader(&self, path: &Path) -> io::Result<Box<dyn Read + Send>>;

    /// Like [`FileSystem::reader`], from `offset` on. The default reads and discards the bytes before it.
    ///
    /// # Errors
    /// `NotFound` or another I/O error.
    fn reader_at(&self, path: &Path, offset: u64) -> io::Result<Box<dyn Read + Send>> {
        let mut reader = self.reader(path)?;
        io::copy(&mut reader.by_ref().take(offset), &mut io::sink())?;
        Ok(reader)
    }

    /// The length of a file in bytes.
    ///
    /// # Errors
    /// `NotFound` or another I/O error.
    fn file_len(&self, path: &Path) -> io::Result<u64>;

    /// Renames a file or directory within its directory, replacing any file with the new name.
    ///
    /// # Errors
    /// Any I/O error; nothing was renamed.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Returns whether a directory is a mount point or a symbolic link, which must stay in place. If so,
    /// [`FileSystem::rename`] must also move entries between it and its subdirectories. False by default.
    fn is_mount_or_link(&self, path: &Path) -> bool {
        let _ = path;
        false
    }

    /// Removes a file.
    ///
    /// # Errors
    /// Any I/O error; nothing was removed.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory and the files in it.
    ///
    /// # Errors
    /// Any I/O error; some of the contents may have been removed.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Makes a directory's entries durable. The empty path means the current directory.
    ///
    /// # Errors
    /// Any I/O error; it is then unknown which entries are durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Runs optional work in the background, such as preallocating a file. The caller does not wait for it.
    /// The default drops the work without running it.
    fn spawn_background(&self, work: Box<dyn FnOnce() + Send>) {
        drop(work);
    }

    /// Takes an exclusive lock on a file, creating it if needed. Returns `None` if the lock is already held.
    /// The lock is released when the guard is dropped or the process exits.
    ///
    /// # Errors
    /// Any I/O error.
    fn try_lock(&self, path: &Path) -> io::Result<Option<Box<dyn LockGuard>>>;
}

/// A file open for writing.
pub trait File: Send {
    /// Writes all bytes at `offset`, which must not be past the end of the file.
    ///
    /// # Errors
    /// Any I/O error; the data may have been partly written.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Truncates the file to this length.
    ///
    /// # Errors
    /// Any I/O error.
    fn set_len(&mut self, length: u64) -> io::Result<()>;

    /// Makes bytes and length durable (`fdatasync`).
    ///
    /// # Errors
    /// Any I/O error. The on-disk state is then unknown, and a later successful sync proves nothing about
    /// earlier writes.
    fn sync_data(&mut self) -> io::Result<()>;
}

/// Holds a lock of [`FileSystem::try_lock`] until it is dropped.
pub trait LockGuard: fmt::Debug + Send + Sync {}

/// Whether an entry of `log` or `snapshots` belongs to the store. A volume of its own also holds `lost+found`, and what
/// repairs have left as `WORD.SUFFIX`.
pub(super) fn is_store_entry(name: &str) -> bool {
    let has_suffix = name.contains('.') && !name.ends_with(".tmp");
    name.starts_with(|first: char| first.is_ascii_digit()) || !(has_suffix || name == "lost+found")
}

/// Reads a whole file. The allocation is sized by the file's length, never by a length stored in it.
///
/// # Errors
/// `NotFound` or another I/O error.
pub(super) fn read_file(fs: &dyn FileSystem, path: &Path) -> io::Result<Vec<u8>> {
    let length = usize::try_from(fs.file_len(path)?).map_err(io::Error::other)?;
    let mut bytes = Vec::with_capacity(length);
    fs.reader(path)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Called with the size of each chunk that was read. It may sleep, or fail to end the reading.
pub(super) type Throttle<'a> = &'a mut dyn FnMut(usize) -> io::Result<()>;

/// Passes a file to `consume` in chunks.
pub(super) fn read_chunks(
    fs: &dyn FileSystem,
    path: &Path,
    throttle: Throttle<'_>,
    mut consume: impl FnMut(&[u8]),
) -> io::Result<()> {
    let mut reader = fs.reader(path)?;
    let mut buffer = vec![0; 256 << 10];
    loop {
        match reader.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(count) => {
                consume(&buffer[..count]);
                throttle(count)?;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Replaces a file atomically: writes a temporary file, syncs it, renames it and syncs the directory.
///
/// # Errors
/// Any I/O error; the file has either the old or the new content.
pub(super) fn replace_file(fs: &dyn FileSystem, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = fs.create(&temporary)?;
    file.write_at(0, bytes)?;
    file.sync_data()?;
    drop(file);
    fs.rename(&temporary, path)?;
    match path.parent() {
        Some(directory) => fs.sync_dir(directory),
        None => Ok(()),
    }
}

/// The operating system's file system.
///
/// On Unix, it never opens a file for writing that has another hard link: that name keeps the old content.
///
/// On Linux, it frees a large removed file in steps and in the background, once that has no other link or handle.
#[derive(Clone, Copy, Debug, Default)]
pub struct StdFileSystem;

impl StdFileSystem {
    /// Returns a shared handle to pass to a store.
    #[must_use]
    pub fn shared() -> Arc<dyn FileSystem> {
        Arc::new(Self)
    }

    /// Replaces a file that has another hard link with a copy, so that writes do not reach a backup made with `cp -al`.
    /// [`FileSystem::open`] does this itself; call it for a file of your own, while nothing has that open.
    ///
    /// The replacement is atomic and durable. It does nothing if the file is missing, or on Windows.
    ///
    /// # Errors
    /// No space for the copy, or another I/O error; the content is unchanged.
    pub fn unshare(path: &Path) -> io::Result<()> {
        hard_links::unshare(path)
    }

    /// Like [`FileSystem::remove_file`], but frees the space before it returns, unless the file is open elsewhere.
    ///
    /// Both can empty a file that is also bind-mounted elsewhere, so do not use them for files that you hand to others.
    ///
    /// # Errors
    /// Any I/O error; nothing was removed.
    #[cfg(unix)]
    pub fn remove_and_free(path: &Path) -> io::Result<()> {
        for mut file in super::reclaim::unlink(path, || fs::remove_file(path))? {
            // After an error, closing the file frees the rest.
            let _ = file.shorten();
        }
        Ok(())
    }
}

/// Windows may keep the name of a deleted file for as long as it is open.
#[cfg(not(unix))]
fn remove_gradually(_: &Path, remove: impl Fn() -> io::Result<()>) -> io::Result<()> {
    remove()
}

fn directory_builder(recursive: bool) -> fs::DirBuilder {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(recursive);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder
}

impl FileSystem for StdFileSystem {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        directory_builder(true).create(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        directory_builder(false).create(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        if hard_links::is_shared(path) {
            fs::remove_file(path)?;
        }
        let file = writable().create(true).truncate(true).open(path)?;
        Ok(Box::new(StdFile { file, position: 0 }))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        Self::unshare(path)?;
        Ok(Box::new(StdFile { file: writable().open(path)?, position: 0 }))
    }

    fn reader(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(fs::File::open(path)?))
    }

    fn reader_at(&self, path: &Path, offset: u64) -> io::Result<Box<dyn Read + Send>> {
        let mut file = fs::File::open(path)?;
        file.seek(SeekFrom::Start(offset))?;
        Ok(Box::new(file))
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        Ok(fs::metadata(path)?.len())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        // Windows refuses while a file in the directory is open, if only for a moment or in a virus scanner.
        #[cfg(windows)]
        for pause_ms in [1, 4, 15, 60, 250, 1000] {
            const ACCESS_DENIED: i32 = 5;
            const SHARING_VIOLATION: i32 = 32;
            match fs::rename(from, to) {
                Err(error) if matches!(error.raw_os_error(), Some(ACCESS_DENIED | SHARING_VIOLATION)) => {
                    #[allow(clippy::disallowed_methods, reason = "file system calls block")]
                    std::thread::sleep(std::time::Duration::from_millis(pause_ms));
                }
                renamed => return renamed,
            }
        }
        fs::rename(from, to)
    }

    fn is_mount_or_link(&self, path: &Path) -> bool {
        // A bind mount may have its parent's device number. Linux refuses a rename across mounts before it looks for
        // the file.
        const ABSENT: &str = ".no-such-file";
        #[cfg(unix)]
        if let [Ok(own), Ok(parent)] = [path, &path.join("..")].map(fs::metadata) {
            use std::os::unix::fs::MetadataExt as _;
            if own.dev() != parent.dev() {
                return true;
            }
        }
        path.is_symlink()
            || fs::rename(path.join(ABSENT), path.with_file_name(ABSENT))
                .is_err_and(|error| error.kind() == io::ErrorKind::CrossesDevices)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        remove_gradually(path, || fs::remove_file(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        remove_gradually(path, || fs::remove_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        os::sync_dir(path)
    }

    fn spawn_background(&self, work: Box<dyn FnOnce() + Send>) {
        // The work is optional, so it is skipped if no thread can be spawned.
        let span = tracing::Span::current();
        let _ = std::thread::Builder::new()
            .name("raft-disk-beside".to_owned())
            .spawn(move || span.in_scope(work));
    }

    fn try_lock(&self, path: &Path) -> io::Result<Option<Box<dyn LockGuard>>> {
        let Some(file) = hard_links::try_lock(path)? else { return Ok(None) };
        Ok(Some(Box::new(StdLock(file))))
    }
}

struct StdFile {
    file: fs::File,
    /// The cursor position, tracked so that appends need no seek.
    position: u64,
}

impl File for StdFile {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if offset != self.position {
            self.file.seek(SeekFrom::Start(offset))?;
        }
        // Unknown until the write succeeded, so that the next call seeks.
        self.position = u64::MAX;
        self.file.write_all(bytes)?;
        self.position = offset + bytes.len() as u64;
        Ok(())
    }

    fn set_len(&mut self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.file.sync_data()
    }
}

#[derive(Debug)]
struct StdLock(fs::File);

impl Drop for StdLock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child process that another thread starts has a copy of it until `exec`.
        let _ = self.0.unlock();
    }
}

impl LockGuard for StdLock {}

impl LockGuard for (Arc<dyn LockGuard>, StdLock) {}

/// Extends a lock to a directory, if its file system can lock one. Returns `None` if another process holds it.
pub(super) fn also_lock_directory(held: Arc<dyn LockGuard>, path: &Path) -> Option<Arc<dyn LockGuard>> {
    let Ok(directory) = fs::File::open(path) else { return Some(held) };
    let is_taken = matches!(directory.try_lock(), Err(fs::TryLockError::WouldBlock));
    (!is_taken).then(|| Arc::new((held, StdLock(directory))) as _)
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn lock_ends_while_a_child_process_has_its_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("lock");
        let file = hard_links::try_lock(&path).unwrap().unwrap();
        let _inherited = file.try_clone().unwrap();
        drop(StdLock(file));
        assert!(StdFileSystem.try_lock(&path).unwrap().is_some());
    }
}
