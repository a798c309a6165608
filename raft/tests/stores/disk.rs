//! A simulated disk that can fail any single operation, reads included.

use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use raft::storage::{File, FileSystem, LockGuard};
use raft::testing::MemoryFileSystem;

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    /// The same files, without the fault.
    pub(super) files: MemoryFileSystem,
    /// Whether the stores are mount points.
    pub(super) has_mounts: bool,
    fault: Arc<Mutex<Fault>>,
}

#[derive(Debug, Default)]
struct Fault {
    pattern: &'static str,
    seen: Vec<Operation>,
    failure: Option<(usize, ErrorKind)>,
}

#[derive(Debug)]
pub(super) struct Operation(&'static str, PathBuf);

impl Operation {
    /// A pattern has a prefix of the operation's name, and optionally a part of its path.
    pub(super) fn matches(&self, pattern: &str) -> bool {
        let (name, path) = pattern.split_once(' ').unwrap_or((pattern, ""));
        self.0.starts_with(name) && self.1.to_string_lossy().contains(path)
    }
}

impl Disk {
    pub(super) fn shared(&self) -> Arc<dyn FileSystem> {
        Arc::new(self.clone())
    }

    pub(super) fn image(&self) -> Self {
        Self { files: self.files.image(), has_mounts: self.has_mounts, ..Self::default() }
    }

    /// Records the operations that match, and fails the one at the given position.
    pub(super) fn watch(&self, pattern: &'static str, failure: Option<(usize, ErrorKind)>) {
        *self.fault.lock().unwrap() = Fault { pattern, seen: Vec::new(), failure };
    }

    pub(super) fn fail_next(&self, pattern: &'static str) {
        self.watch(pattern, Some((0, ErrorKind::Other)));
    }

    /// Ends the watch.
    pub(super) fn seen(&self) -> Vec<Operation> {
        std::mem::take(&mut *self.fault.lock().unwrap()).seen
    }

    pub(super) fn put(&self, path: &str, bytes: &[u8]) {
        self.files.create_dir_all(Path::new(path).parent().unwrap()).unwrap();
        self.files.create(path.as_ref()).unwrap().write_at(0, bytes).unwrap();
    }

    pub(super) fn get(&self, path: &str) -> Vec<u8> {
        self.files.content(path.as_ref()).unwrap()
    }

    pub(super) fn names(&self, path: &str) -> Vec<String> {
        self.files.list(path.as_ref()).unwrap()
    }

    fn before(&self, name: &'static str, path: &Path) -> io::Result<&MemoryFileSystem> {
        let (mut fault, operation) = (self.fault.lock().unwrap(), Operation(name, path.to_owned()));
        if operation.matches(fault.pattern) {
            fault.seen.push(operation);
            if let Some((_, kind)) = fault.failure.filter(|(at, _)| at + 1 == fault.seen.len()) {
                return Err(io::Error::new(kind, "injected"));
            }
        }
        Ok(&self.files)
    }

    fn handle<T>(&self, path: &Path, inner: T) -> Box<Handle<T>> {
        Box::new(Handle { disk: self.clone(), path: path.to_owned(), inner })
    }
}

impl FileSystem for Disk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.before("create", path)?.create_dir_all(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.before("create", path)?.create_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.before("read-names", path)?.list(path)
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.before("read-length", path)?.file_len(path)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.before("remove", path)?.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.before("remove", path)?.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.before("sync", path)?.sync_dir(path)
    }

    fn try_lock(&self, path: &Path) -> io::Result<Option<Box<dyn LockGuard>>> {
        self.before("lock", path)?.try_lock(path)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        Ok(self.handle(path, self.before("create", path)?.create(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        Ok(self.handle(path, self.before("open", path)?.open(path)?))
    }

    fn reader(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(self.handle(path, self.before("read-start", path)?.reader(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let files = self.before("rename", from)?;
        // The simulated disk cannot move an entry to another directory, so with mounts only errors can be tested.
        if self.has_mounts && from.parent() != to.parent() { Ok(()) } else { files.rename(from, to) }
    }

    fn is_mount_or_link(&self, _: &Path) -> bool {
        self.has_mounts
    }

    fn spawn_background(&self, work: Box<dyn FnOnce() + Send>) {
        self.files.spawn_background(work);
    }
}

struct Handle<T> {
    disk: Disk,
    path: PathBuf,
    inner: T,
}

impl<T> Handle<T> {
    fn before(&mut self, name: &'static str) -> io::Result<&mut T> {
        self.disk.before(name, &self.path).map(|_| &mut self.inner)
    }
}

impl File for Handle<Box<dyn File>> {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.before("write")?.write_at(offset, bytes)
    }

    fn set_len(&mut self, length: u64) -> io::Result<()> {
        self.before("truncate")?.set_len(length)
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.before("sync")?.sync_data()
    }
}

impl Read for Handle<Box<dyn Read + Send>> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.before("read-data")?.read(buffer)
    }
}
