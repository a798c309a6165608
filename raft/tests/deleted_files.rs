//! Large files are freed in the background, but not while their data is needed.

#![allow(clippy::disallowed_methods, reason = "waits for a real thread")]

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use raft::storage::{FileSystem, StdFileSystem};
use tempfile::TempDir;

const BYTES: usize = 9 << 20;

/// The system's temporary directory may be so small that files are freed at once.
fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Returns a handle that shows the file's length after its deletion. It cannot read, so the file does not count as open.
fn large_file(path: &Path) -> File {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, vec![7; BYTES]).unwrap();
    File::options().read(true).custom_flags(libc::O_PATH).open(path).unwrap()
}

fn wait_until_freed(file: &File) {
    let is_freed = |_| {
        std::thread::sleep(Duration::from_millis(10));
        file.metadata().unwrap().len() == 0
    };
    assert!((0..12_000).any(is_freed), "the file was not shortened; does the disk have 2 GB free?");
}

/// Files are freed in order, so this waits for all that were due before.
fn free_another(directory: &TempDir) {
    let path = directory.path().join("another");
    let file = large_file(&path);
    StdFileSystem.remove_file(&path).unwrap();
    assert!(!path.exists());
    wait_until_freed(&file);
}

#[test]
fn file_is_freed_after_its_last_reader() {
    let directory = directory();
    let snapshot = directory.path().join("snapshot");
    let path = snapshot.join("state.bin");
    let file = large_file(&path);
    let readers = [StdFileSystem.reader(&path).unwrap(), Box::new(File::open(&path).unwrap())];
    StdFileSystem.remove_dir_all(&snapshot).unwrap();
    assert!(!snapshot.exists());
    for mut reader in readers {
        free_another(&directory);
        assert_eq!(reader.read_to_end(&mut Vec::new()).unwrap(), BYTES);
    }
    wait_until_freed(&file);
}

#[test]
fn removing_a_link_leaves_the_file_whole() {
    let directory = directory();
    let [path, hard, soft, parent] =
        ["kept/file", "hard", "soft", "parent"].map(|name| directory.path().join(name));
    let file = large_file(&path);
    fs::hard_link(&path, &hard).unwrap();
    std::os::unix::fs::symlink(&path, &soft).unwrap();
    std::os::unix::fs::symlink(path.parent().unwrap(), &parent).unwrap();
    StdFileSystem.remove_file(&hard).unwrap();
    free_another(&directory);
    StdFileSystem.remove_file(&soft).unwrap();
    StdFileSystem.remove_dir_all(&parent).unwrap();
    StdFileSystem.remove_file(path.parent().unwrap()).expect_err("it is a directory");
    free_another(&directory);
    assert_eq!(file.metadata().unwrap().len(), BYTES as u64);
}

#[test]
fn caller_can_wait_for_the_space_but_not_take_it_from_a_reader() {
    let directory = directory();
    let path = directory.path().join("backup");
    let file = large_file(&path);
    let _reader = File::open(&path).unwrap();
    StdFileSystem::remove_and_free(&path).unwrap();
    assert_eq!(file.metadata().unwrap().len(), BYTES as u64);
    // A process that another test is starting briefly shares the handle that wrote the file.
    assert!((0..10).any(|_| {
        let file = large_file(&path);
        StdFileSystem::remove_and_free(&path).unwrap();
        file.metadata().unwrap().len() == 0
    }));
}
