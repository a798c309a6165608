//! Recovery distinguishes a damaged log from an interrupted write.
//!
//! An acknowledged record that is corrupt must be reported, never truncated as a torn write (D07 in
//! `tests/simulation/catalogue.md`).

use std::collections::BTreeMap;
use std::path::Path;

use raft::storage::{FileSystem, LogStore, StorageError};
use raft::testing::{LostPages, MemoryFileSystem};

use crate::support::storage::{DIRECTORY, append, disk, open_log, vote, write_script};

/// The contents of every segment, by name.
fn contents(fs: &MemoryFileSystem) -> BTreeMap<String, Vec<u8>> {
    let names = fs.list(Path::new(DIRECTORY)).unwrap();
    names
        .into_iter()
        .filter(|name| name != "synced")
        .map(|name| (name.clone(), fs.content(&Path::new(DIRECTORY).join(name)).unwrap()))
        .collect()
}

/// Flips one bit in each byte of a synced log in turn.
#[test]
fn d07_every_bit_flip_in_acknowledged_log_is_reported() {
    let fs = disk();
    let mut log = open_log(&fs, 400);
    log.recover().unwrap();
    for call in &write_script()[..6] {
        log.write(call).unwrap();
    }
    log.write(&[vote(6, "a")]).unwrap();
    drop(log);
    let before = contents(&fs);
    let intact = open_log(&fs, 400).recover().unwrap();
    assert_eq!(contents(&fs), before, "recovering an intact log changed it");
    assert!(before.len() >= 3, "expected several segments");
    let (last, _) = before.last_key_value().unwrap();

    let mut reported = 0;
    for (name, bytes) in &before {
        let path = Path::new(DIRECTORY).join(name);
        for offset in 0..bytes.len() {
            fs.flip(&path, offset as u64, 1 << (offset % 8));
            let damaged = contents(&fs);
            // The sync marker after the last write was never synced and holds no data.
            if name == last && offset >= bytes.len() - 40 {
                assert_eq!(
                    open_log(&fs, 400).recover().expect("damage to the marker should be harmless"),
                    intact
                );
                // Restores the marker.
                let mut file = fs.create(&path).unwrap();
                file.write_at(0, bytes).unwrap();
                continue;
            }
            match open_log(&fs, 400).recover() {
                Err(StorageError::Corrupt { path: reported_path, offset: reported_offset, .. }) => {
                    assert!(reported_path.ends_with(name.as_str()), "{reported_path}");
                    assert!(
                        reported_offset <= offset as u64,
                        "reported at {reported_offset}, flipped at {offset}"
                    );
                }
                other => panic!("{name} at {offset}: {other:?}"),
            }
            assert_eq!(contents(&fs), damaged, "a failed recovery changed the files");
            fs.flip(&path, offset as u64, 1 << (offset % 8));
            reported += 1;
        }
    }
    assert!(reported > 1000, "only {reported} bits");
}

/// A large `write` call is split into frames of complete writes, so a crash may keep just the first frames.
#[test]
fn large_write_is_split_into_frames() {
    let large = [1, 2, 3].map(|index| append(1, index..=index, 9 << 20));
    for damaged in [false, true] {
        let fs = disk();
        let mut log = open_log(&fs, 1 << 30);
        log.recover().unwrap();
        // The sync fails, but its dirty pages are kept, so the data is in the file without being acknowledged.
        fs.fail_syncs(1, LostPages::Kept);
        log.write(&large).expect_err("the sync should fail");
        fs.kill();
        let path = Path::new(DIRECTORY).join("00000000000000000001.log");
        if damaged {
            fs.flip(&path, fs.file_len(&path).unwrap() - 100, 1);
        }
        let recovered = open_log(&fs, 1 << 30).recover().unwrap();
        assert_eq!(recovered.entries.len(), if damaged { 2 } else { 3 });
    }
}

/// With entries as large as a segment, every write fills its segment.
#[test]
fn damage_to_write_filling_segment_is_reported() {
    let fs = disk();
    let mut log = open_log(&fs, 1);
    log.recover().unwrap();
    log.write(&[append(1, 1..=2, 50)]).unwrap();
    drop(log);
    let path = Path::new(DIRECTORY).join("00000000000000000001.log");
    fs.flip(&path, fs.file_len(&path).unwrap() - 60, 1);
    let recovered = open_log(&fs, 1).recover();
    assert!(matches!(recovered, Err(StorageError::Corrupt { .. })), "{recovered:?}");
}

/// Only a record that was never acknowledged may be truncated silently.
#[test]
fn d07_damaged_unsynced_record_is_truncated() {
    let fs = disk();
    let mut log = open_log(&fs, 1 << 20);
    log.recover().unwrap();
    log.write(&[append(1, 1..=2, 50)]).unwrap();
    let path = Path::new(DIRECTORY).join("00000000000000000001.log");
    let before = fs.file_len(&path).unwrap();
    fs.fail_syncs(1, LostPages::Kept);
    log.write(&[append(1, 3..=4, 50)]).expect_err("the sync should fail");
    for offset in [before, before + 20, before + 60] {
        fs.kill();
        fs.flip(&path, offset, 4);
        assert_eq!(open_log(&fs, 1 << 20).recover().unwrap().entries.len(), 2);
        assert!(fs.file_len(&path).unwrap() <= before + 40);
        let mut log = open_log(&fs, 1 << 20);
        log.recover().unwrap();
        fs.fail_syncs(1, LostPages::Kept);
        log.write(&[append(1, 3..=4, 50)]).expect_err("the sync should fail");
    }
}

/// The configured segment size, not the actual one, decides whether recovery uses several threads.
#[test]
fn parallel_recovery_keeps_order_and_reports_damage() {
    let fs = disk();
    let mut log = open_log(&fs, 200);
    log.recover().unwrap();
    for index in 1..=40 {
        log.write(&[append(1, index..=index, 300)]).unwrap();
    }
    drop(log);
    let intact = open_log(&fs, 200).recover().unwrap();
    assert_eq!(intact.entries.len(), 40);
    assert_eq!(open_log(&fs, 1 << 30).recover().unwrap(), intact);
    for sequence in [1, 2, 23, 40] {
        let path = Path::new(DIRECTORY).join(format!("{sequence:020}.log"));
        fs.flip(&path, 150, 1);
        match open_log(&fs, 1 << 30).recover() {
            Err(StorageError::Corrupt { path: reported_path, .. }) => {
                assert_eq!(Path::new(&reported_path), path);
            }
            other => panic!("{sequence}: {other:?}"),
        }
        fs.flip(&path, 150, 1);
    }
}

#[test]
fn missing_segment_is_reported() {
    let fs = disk();
    let mut log = open_log(&fs, 200);
    log.recover().unwrap();
    for index in 1..=8 {
        log.write(&[append(1, index..=index, 300)]).unwrap();
    }
    drop(log);
    let names = fs.list(Path::new(DIRECTORY)).unwrap();
    for name in &names[..names.len() - 1] {
        let path = Path::new(DIRECTORY).join(name);
        let bytes = fs.content(&path).unwrap();
        fs.remove_file(&path).unwrap();
        let error = open_log(&fs, 200).recover().expect_err("the gap should be detected");
        assert!(matches!(error, StorageError::Corrupt { .. } | StorageError::ShortLog { .. }), "{error}");
        fs.create(&path).unwrap().write_at(0, &bytes).unwrap();
    }
    assert_eq!(open_log(&fs, 200).recover().unwrap().entries.len(), 8);
}
