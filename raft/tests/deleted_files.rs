//! Large files are freed in the background, but not while their data is needed.

#![allow(clippy::disallowed_methods, reason = "waits for a real thread")]

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use raft::storage::{FileSystem, StdFileSystem};
use tempfile::TempDir;

const BYTES: usize = 9 << 20;

/// The system's temporary directory may be so small that files are freed at once.
fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Returns a handle that shows the file's length after its deletion.
fn large_file(path: &Path) -> File {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, vec![7; BYTES]).unwrap();
    File::open(path).unwrap()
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
    let readers = [0, 5].map(|offset| (offset, StdFileSystem.reader_at(&path, offset as u64).unwrap()));
    StdFileSystem.remove_dir_all(&snapshot).unwrap();
    assert!(!snapshot.exists());
    for (offset, mut reader) in readers {
        free_another(&directory);
        assert_eq!(reader.read_to_end(&mut Vec::new()).unwrap(), BYTES - offset);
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
    StdFileSystem.remove_file(&soft).unwrap();
    StdFileSystem.remove_dir_all(&parent).unwrap();
    StdFileSystem.remove_file(path.parent().unwrap()).expect_err("it is a directory");
    free_another(&directory);
    assert_eq!(file.metadata().unwrap().len(), BYTES as u64);
}
