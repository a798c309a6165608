//! Windows refuses to rename a directory while a file in it is open. This applies that rule on every system.

use std::io::{self, Read, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use raft::core::SnapshotMeta;
use raft::storage::{DataDirectory, File, FileSystem, LockGuard, SnapshotStore, StdFileSystem};
use raft::{EntryId, LogIndex};

use crate::support::voters;

#[derive(Debug, Default)]
struct Strict(Mutex<Vec<Weak<PathBuf>>>);

struct Open<T> {
    file: T,
    _path: Arc<PathBuf>,
}

impl Strict {
    fn track<T>(&self, path: &Path, file: T) -> Box<Open<T>> {
        let path = Arc::new(path.to_owned());
        self.0.lock().unwrap().push(Arc::downgrade(&path));
        Box::new(Open { file, _path: path })
    }
}

impl Read for Open<io::Cursor<Vec<u8>>> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer)
    }
}

impl File for Open<Box<dyn File>> {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }

    fn set_len(&mut self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.file.sync_data()
    }
}

macro_rules! forward {
    ($($name:ident -> $result:ty),*) => {
        $(fn $name(&self, path: &Path) -> io::Result<$result> { StdFileSystem.$name(path) })*
    };
}

impl FileSystem for Strict {
    forward!(create_dir_all -> (), create_dir -> (), list -> Vec<String>, file_len -> u64, remove_file -> ());
    forward!(remove_dir_all -> (), sync_dir -> (), try_lock -> Option<Box<dyn LockGuard>>);

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        Ok(self.track(path, StdFileSystem.create(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        Ok(self.track(path, StdFileSystem.open(path)?))
    }

    fn reader(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(self.track(path, io::Cursor::new(std::fs::read(path)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let is_inside = |path: Arc<PathBuf>| path.parent().unwrap().starts_with(from);
        if self.0.lock().unwrap().iter().filter_map(Weak::upgrade).any(is_inside) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        StdFileSystem.rename(from, to)
    }
}

#[test]
fn files_are_closed_before_their_directory_moves() {
    let meta = |index| SnapshotMeta {
        last: EntryId::new(1, index),
        configuration: voters(&["a"]),
        configuration_index: LogIndex(1),
        size: 5,
        annex: Default::default(),
    };
    let root = tempfile::tempdir().unwrap();
    let mut directory = DataDirectory::open_on(Arc::new(Strict::default()), root.path()).unwrap();
    let snapshots = directory.snapshots(1).unwrap();
    for index in 1..=4 {
        let mut sink = match snapshots.checksum(meta(index - 1).last).unwrap() {
            None => snapshots.create(&meta(index)).unwrap(),
            Some(checksum) => snapshots.resume(&meta(index), checksum).unwrap().0,
        };
        sink.write_all(b"state").unwrap();
        sink.finish().unwrap();
    }
    let reader = cfg!(windows).then(|| snapshots.open(meta(4).last).unwrap());
    snapshots.remove(meta(4).last).unwrap();
    assert_eq!(snapshots.latest().unwrap(), Some(meta(3)));

    drop((reader, snapshots));
    directory.replace_damaged(&meta(6), &mut &b"state"[..], "damaged").unwrap();
    assert_eq!(directory.snapshots(1).unwrap().latest().unwrap(), Some(meta(6)));
}
