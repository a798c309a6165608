//! Preallocated log segments under damage, crashes and a full disk.
//!
//! The tests rely on the file format: a frame starts with `LGFR`, and a sync marker takes 40 bytes.

use std::path::{Path, PathBuf};

use raft::storage::{FileSystem, LogOptions, LogStore, StorageError};
use raft::testing::MemoryFileSystem;

use crate::support::storage::{DIRECTORY, LOSE_UNSYNCED, append, disk, open_log_with};

/// A log whose last segment is preallocated and holds one acknowledged write.
fn preallocated_segment() -> (MemoryFileSystem, LogOptions, PathBuf) {
    let (fs, mut options) = (disk(), LogOptions::default());
    options.segment_bytes = 4000;
    options.spare_after_writes = 1;
    let mut log = open_log_with(&fs, options);
    log.recover().unwrap();
    for index in 1..=3 {
        log.write(&[append(1, index..=index, 50)]).unwrap();
    }
    let name = fs.list(Path::new(DIRECTORY)).unwrap().into_iter().rfind(|name| name != "synced").unwrap();
    let path = Path::new(DIRECTORY).join(name);
    assert_eq!(fs.file_len(&path).unwrap(), 4000);
    (fs, options, path)
}

#[test]
fn preallocated_space_is_distinguished_from_damage() {
    let (fs, options, path) = preallocated_segment();
    let intact = open_log_with(&fs, options).recover().unwrap();
    assert_eq!(
        (intact.entries.len(), fs.file_len(&path).unwrap()),
        (3, 4000),
        "the preallocated segment should be reused"
    );
    let bytes = fs.content(&path).unwrap();
    let marker = bytes.windows(4).rposition(|magic| magic == b"LGFR").unwrap() as u64;
    for offset in 0..4000 {
        let fs = fs.image();
        fs.flip(&path, offset, 1 << (offset % 8));
        let result = open_log_with(&fs, options).recover();
        if offset < marker {
            assert!(matches!(result, Err(StorageError::Corrupt { .. })), "{offset}: {result:?}");
            continue;
        }
        assert_eq!(result.expect("damage after the last frame should be harmless"), intact, "{offset}");
        assert_eq!(
            fs.file_len(&path).unwrap(),
            marker + 40,
            "{offset}: the damaged tail should be truncated"
        );
        let mut log = open_log_with(&fs, options);
        log.recover().unwrap();
        log.write(&[append(1, 4..=4, 50)]).expect("the store should be usable");
        assert_eq!(open_log_with(&fs, options).recover().unwrap().entries.len(), 4, "{offset}");
    }
}

#[test]
fn preallocated_segment_closes_after_segment_size_shrinks() {
    let (fs, mut options, _) = preallocated_segment();
    options.segment_bytes = 100;
    let mut log = open_log_with(&fs, options);
    log.recover().unwrap();
    log.write(&[append(1, 4..=4, 50)]).unwrap();
    assert_eq!(open_log_with(&fs, options).recover().unwrap().entries.len(), 4);
}

#[test]
fn full_disk_reclaims_preallocated_segment() {
    let (fs, options, _) = preallocated_segment();
    let mut log = open_log_with(&fs, options);
    log.recover().unwrap();
    log.write(&[append(1, 4..=4, 2500)]).expect("the write should fit, and preallocate the next segment");
    fs.set_capacity(Some(fs.used()));
    let large = append(1, 5..=5, 3000);
    assert!(
        log.write(std::slice::from_ref(&large))
            .expect_err("the segment should not be able to grow")
            .is_full()
    );
    log.write(&[large]).expect("deleting the preallocated segment should free enough space");
    fs.crash(&mut LOSE_UNSYNCED.clone());
    assert_eq!(open_log_with(&fs, options).recover().unwrap().entries.len(), 5);
}

/// The last write fits into the preallocated segment, its marker does not, and the next segment is started.
#[test]
fn segment_closed_on_full_disk_survives_power_failure() {
    for size in (1000..1500).step_by(4) {
        let (fs, options, _) = preallocated_segment();
        let mut log = open_log_with(&fs, options);
        log.recover().unwrap();
        log.write(&[append(1, 4..=4, 2500)]).unwrap();
        fs.set_capacity(Some(fs.used()));
        let written =
            (5..=6).take_while(|index| log.write(&[append(1, *index..=*index, size)]).is_ok()).count();
        fs.crash(&mut LOSE_UNSYNCED.clone());
        fs.set_capacity(None);
        let recovered =
            open_log_with(&fs, options).recover().unwrap_or_else(|error| panic!("{size}: {error}"));
        assert_eq!(recovered.entries.len(), 4 + written, "{size}");
    }
}
