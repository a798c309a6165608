//! Foreign files in a data directory, the classes of errors, and the real file system.

use std::io::{self, Read};
use std::path::Path;
use std::sync::{Arc, mpsc};

use raft::core::FetchError;
use raft::storage::{DataDirectory, File, FileSystem, LockGuard, LogStore, StdFileSystem, StorageError};
use raft::testing::MemoryFileSystem;

use super::{Disk, Stores, assert_fails};

#[test]
fn files_of_another_program_are_rejected() {
    let open = |magic: &str, length: usize| {
        let (disk, mut text) =
            (Disk::default(), format!(r#"{{"magic": "{magic}", "format": 1}}"#).into_bytes());
        text.resize(length, b' ');
        disk.put("data/identity", &text);
        DataDirectory::open_on(disk.shared(), "data")
    };
    open("raft data directory", 65_536).unwrap();
    assert_fails(open("raft data directory", 65_537), "too large");
    assert_fails(open("another", 99), "wrong magic");
    let Stores { disk, mut log, .. } = Stores::new();
    disk.put("data/log/server.log", b"");
    assert!(matches!(log.recover(), Err(StorageError::Foreign { .. })));
}

#[test]
fn only_corrupt_or_unreadable_data_is_damage() {
    let device = || io::Error::from_raw_os_error(if cfg!(windows) { 1117 } else { 5 });
    let corrupt = StorageError::Corrupt { path: String::new(), offset: 0, detail: String::new() };
    for (error, expected) in [
        (corrupt, (true, false, FetchError::Corrupt)),
        (StorageError::io("read", "", device()), (true, false, FetchError::Io)),
        (StorageError::io("write", "", device()), (false, false, FetchError::Io)),
        (StorageError::io("write", "", io::ErrorKind::QuotaExceeded.into()), (false, true, FetchError::Io)),
    ] {
        assert_eq!((error.is_damage(), error.is_full(), FetchError::from(&error)), expected, "{error}");
    }
}

#[test]
fn real_file_system_reports_errors() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    assert!(!StdFileSystem.is_mount_or_link(directory.path()));
    assert!(StdFileSystem.sync_dir(&path).is_err());
    assert!(StdFileSystem.create(&path).unwrap().write_at(1 << 63, b"x").is_err());
    assert!(StdFileSystem.reader_at(&path, 1 << 63).is_err());
    // Linux cannot sync this device, which shows that the call reaches the kernel.
    #[cfg(target_os = "linux")]
    assert!(StdFileSystem.open("/dev/null".as_ref()).unwrap().sync_data().is_err());
}

#[cfg(unix)]
#[test]
fn link_to_a_missing_volume_fails_only_its_store() {
    let root = tempfile::tempdir().unwrap();
    std::fs::write(root.path().join("identity"), r#"{"magic": "raft data directory", "format": 1}"#).unwrap();
    std::os::unix::fs::symlink("missing", root.path().join("snapshots")).unwrap();
    assert_fails(DataDirectory::open(root.path()).unwrap().snapshots(2), "create");
}

#[test]
fn real_file_system_runs_background_work() {
    let (sender, done) = mpsc::channel();
    StdFileSystem.spawn_background(Box::new(move || sender.send(()).unwrap()));
    done.recv().unwrap();
}

/// A file system whose root is read-only and cannot be synced.
#[derive(Debug)]
struct UnsyncableRoot(MemoryFileSystem, io::ErrorKind);

impl FileSystem for UnsyncableRoot {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.0.list(path)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.0.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.0.open(path)
    }

    fn reader(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        self.0.reader(path)
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.0.file_len(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        if path == Path::new("/") { Err(self.1.into()) } else { self.0.sync_dir(path) }
    }

    fn try_lock(&self, path: &Path) -> io::Result<Option<Box<dyn LockGuard>>> {
        self.0.try_lock(path)
    }
}

#[test]
fn first_start_tolerates_unsyncable_root() {
    for (kind, starts) in [
        (io::ErrorKind::InvalidInput, true),
        (io::ErrorKind::Unsupported, true),
        (io::ErrorKind::ReadOnlyFilesystem, true),
        (io::ErrorKind::Other, false),
    ] {
        let fs = Arc::new(UnsyncableRoot(MemoryFileSystem::new(), kind));
        let opened = DataDirectory::open_on(fs, "/disk/data").and_then(|data| data.snapshots(2));
        assert_eq!(opened.is_ok(), starts, "{kind}: {opened:?}");
    }
}
