//! A data directory and its copy by `cp -al` do not change each other.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use raft::storage::{DataDirectory, FileSystem as _, LogOptions, LogStore as _, StdFileSystem, StorageError};
use tempfile::TempDir;

use super::{STATE, assert_fails, receive};
use crate::support::storage::append;

fn link_all(from: &Path, to: &Path) {
    if from.is_file() {
        return fs::hard_link(from, to).unwrap();
    }
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        link_all(&entry.path(), &to.join(entry.file_name()));
    }
}

fn contents(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    if path.is_file() {
        return [(path.to_owned(), fs::read(path).unwrap())].into();
    }
    fs::read_dir(path).unwrap().flat_map(|entry| contents(&entry.unwrap().path())).collect()
}

fn two_paths() -> (TempDir, PathBuf, PathBuf) {
    let parent = tempfile::tempdir().unwrap();
    let [original, copy] = ["original", "copy"].map(|name| parent.path().join(name));
    (parent, original, copy)
}

/// Appends entry `index`, and receives a snapshot up to the byte `received`.
fn run(path: &Path, index: u64, received: usize) {
    let mut directory = DataDirectory::open(path).unwrap();
    let mut log = directory.log(LogOptions::default()).unwrap();
    assert_eq!(log.recover().unwrap().entries.len() as u64, index - 1);
    log.write(&[append(1, index..=index, 40)]).unwrap();
    receive(&directory.snapshots(2).unwrap(), 9, received).unwrap();
}

#[test]
fn writes_do_not_reach_a_linked_directory() {
    let (_parent, original, copy) = two_paths();
    run(&original, 1, 4);
    // A crash has left this file, which the next progress of the transfer is written to.
    let partial = fs::read_dir(original.join("snapshots")).unwrap().next().unwrap().unwrap().path();
    fs::write(partial.join("held.tmp"), "1").unwrap();
    link_all(&original, &copy);
    for (running, stopped) in [(&copy, &original), (&original, &copy)] {
        let before = contents(stopped);
        run(running, 2, 6);
        run(running, 3, STATE.len());
        assert!(contents(stopped) == before, "{} was changed", stopped.display());
    }
}

#[test]
fn directories_that_were_linked_while_stopped_do_not_lock_each_other() {
    let (_parent, original, copy) = two_paths();
    drop(DataDirectory::open(&original).unwrap());
    link_all(&original, &copy);
    let _both = [&original, &copy].map(|path| DataDirectory::open(path).unwrap());
    for path in [&original, &copy] {
        assert!(matches!(DataDirectory::open(path), Err(StorageError::Locked { .. })));
    }
}

#[test]
fn link_to_a_running_server_does_not_break_its_lock() {
    let (_parent, original, copy) = two_paths();
    let _running = DataDirectory::open(&original).unwrap();
    link_all(&original, &copy);
    for path in [&original, &copy] {
        assert!(matches!(DataDirectory::open(path), Err(StorageError::Locked { .. })));
    }
}

#[test]
fn linked_file_is_written_only_after_a_complete_copy() {
    let (parent, original, copy) = two_paths();
    fs::write(&original, "old").unwrap();
    fs::set_permissions(&original, fs::Permissions::from_mode(0o640)).unwrap();
    fs::hard_link(&original, &copy).unwrap();
    let temporary = parent.path().join("copy.unshared.tmp");
    fs::create_dir(&temporary).unwrap();
    assert_fails(StdFileSystem.open(&copy), "its content is unchanged");
    fs::remove_dir(&temporary).unwrap();
    fs::write(&temporary, "left by a crash").unwrap();
    StdFileSystem.open(&copy).unwrap().write_at(3, b"er").unwrap();
    assert_eq!(fs::metadata(&copy).unwrap().permissions().mode() & 0o777, 0o640);
    assert_eq!(contents(parent.path()), [(original, "old".into()), (copy, "older".into())].into());
}
