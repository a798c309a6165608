//! Foreign files in a data directory, the classes of errors, and the real file system.

use std::io;
use std::sync::mpsc;

use raft::core::FetchError;
use raft::storage::{DataDirectory, FileSystem, LogStore, StdFileSystem, StorageError};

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
#[allow(deprecated, reason = "wrappers still forward to the earlier name")]
fn real_file_system_runs_background_work() {
    let (sender, done) = mpsc::channel();
    StdFileSystem.run_beside(Box::new(move || sender.send(()).unwrap()));
    done.recv().unwrap();
}
