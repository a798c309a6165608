//! File snapshots, complete and partial, under crashes, damage and failed syncs.
//!
//! A crash while a snapshot is written must leave a complete one (D05 in `tests/simulation/catalogue.md`).

use std::io::{ErrorKind, Read, Write as _};
use std::path::Path;
use std::sync::Arc;

use raft::core::SnapshotMeta;
use raft::storage::{FileSnapshots, FileSystem, SnapshotStore, StorageError};
use raft::testing::{LostPages, MemoryFileSystem};
use raft::{Configuration, EntryId, LogIndex, Server};

use super::crashed_disks;
use crate::support::storage::{DIRECTORY, KEEP_DIR_ENTRIES, LOSE_UNSYNCED, disk};

fn meta(term: u64, index: u64) -> SnapshotMeta {
    SnapshotMeta {
        last: EntryId::new(term, index),
        configuration: Configuration::new(vec![Server::voter("a", "a:1"), Server::nonvoter("b", "b:1")]),
        configuration_index: LogIndex(1),
        size: 0,
        annex: Default::default(),
    }
}

fn state(index: u64) -> Vec<u8> {
    (0..700_u64).map(|byte| (byte * index) as u8).collect()
}

fn save(snapshots: &FileSnapshots, index: u64) -> Result<(), StorageError> {
    let mut sink = snapshots.create(&meta(2, index))?;
    for part in state(index).chunks(300) {
        sink.write_all(part).map_err(|error| StorageError::io("write", "snapshot", error))?;
        sink.flush().map_err(|error| StorageError::io("write", "snapshot", error))?;
    }
    sink.finish().map(drop)
}

fn snapshots_on(fs: &MemoryFileSystem) -> Result<FileSnapshots, StorageError> {
    Ok(FileSnapshots::open_on(Arc::new(fs.clone()), DIRECTORY, 2)?.with_clock(|| 1_795_176_681_949))
}

fn load(snapshots: &FileSnapshots) -> Option<(u64, Vec<u8>)> {
    let latest = snapshots.latest().unwrap()?;
    let (meta, mut reader) = snapshots.open(latest.last).expect("the latest snapshot should be intact");
    assert_eq!(meta, latest);
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    Some((latest.last.index.0, bytes))
}

/// A log sync may have to wait for all dirty data on the disk, so snapshots must not accumulate it.
#[test]
fn large_snapshot_is_synced_incrementally() {
    let fs = disk();
    let mut sink = snapshots_on(&fs).unwrap().create(&meta(2, 5)).unwrap();
    for _ in 0..80 {
        sink.write_all(&[1; 64 << 10]).unwrap();
    }
    // Crashes a copy of the disk. Only synced file contents survive, but all directory entries do.
    let crashed = fs.image();
    crashed.crash(&mut KEEP_DIR_ENTRIES.clone());
    let state = Path::new(DIRECTORY).join("2-5-1795176681949.tmp/state.bin");
    assert!(crashed.content(&state).unwrap().len() >= 3 << 20);

    let before = fs.operations();
    sink.write_all(&vec![1; 5 << 20]).unwrap();
    assert!(fs.operations() - before >= 10, "one large write needs a write and a sync per MiB too");
}

#[test]
fn d05_crash_leaves_last_finished_or_newer_snapshot() {
    for operations in 0.. {
        let running = disk();
        running.stop_after(Some(operations));
        let save_all =
            |snapshots| (1..=4).take_while(|index| save(&snapshots, *index).is_ok()).count() as u64;
        let finished = snapshots_on(&running).map_or(0, save_all);
        for (fs, outcome) in crashed_disks(&running, DIRECTORY) {
            let snapshots = snapshots_on(&fs).unwrap();
            let found = load(&snapshots);
            let index = found.as_ref().map_or(0, |(index, _)| *index);
            assert!(index == finished || index == finished + 1, "{index} after {finished}: {outcome:?}");
            assert!(found.is_none_or(|(index, bytes)| bytes == state(index)), "{outcome:?}");
            let names = fs.list(Path::new(DIRECTORY)).unwrap();
            let intact =
                |name: &String| fs.content(&Path::new(DIRECTORY).join(name).join("meta.json")).is_ok();
            assert!(
                names.iter().all(|name| !name.ends_with(".tmp") && intact(name)),
                "{names:?} {outcome:?}"
            );
            save(&snapshots, 9).expect("the store should be usable");
            assert_eq!(load(&snapshots), Some((9, state(9))));
        }
        if finished == 4 {
            assert!(operations > 30, "the saves used too few disk operations");
            break;
        }
    }
}

/// The metadata and checksum that a leader announces for the snapshot at `index`.
fn announced(index: u64) -> (SnapshotMeta, u64) {
    let source = snapshots_on(&disk()).unwrap();
    save(&source, index).unwrap();
    let checksum = source.checksum(EntryId::new(2, index)).unwrap().unwrap();
    (SnapshotMeta { size: 700, ..meta(2, index) }, checksum)
}

/// Receives `range`, which must start at the store's resume offset, and leaves the snapshot unfinished.
fn receive(snapshots: &FileSnapshots, index: u64, range: std::ops::Range<usize>) -> Result<(), StorageError> {
    let (meta, checksum) = announced(index);
    let (mut sink, offset) = snapshots.resume(&meta, checksum)?;
    assert_eq!(offset, range.start as u64);
    for part in state(index)[range].chunks(50) {
        sink.write_all(part).map_err(|error| StorageError::io("write", "snapshot", error))?;
    }
    Ok(())
}

/// Receives the remainder, and returns the offset at which it resumed.
fn receive_rest(snapshots: &FileSnapshots, index: u64) -> u64 {
    let (meta, checksum) = announced(index);
    let (mut sink, offset) = snapshots.resume(&meta, checksum).expect("the store should be usable");
    sink.write_all(&state(index)[usize::try_from(offset).unwrap()..]).unwrap();
    sink.finish().expect("the final checksum should match");
    assert_eq!(load(snapshots), Some((index, state(index))));
    offset
}

fn partial_snapshots(fs: &MemoryFileSystem) -> Vec<String> {
    let names = fs.list(Path::new(DIRECTORY)).unwrap();
    names.into_iter().filter(|name| name.ends_with(".tmp")).collect()
}

#[test]
fn crash_leaves_valid_partial_snapshot_or_none() {
    for operations in 0.. {
        let running = disk();
        running.stop_after(Some(operations));
        let receive_prefix = || {
            // Saves the progress of the transfer every 100 bytes.
            let snapshots = snapshots_on(&running)?.with_checkpoint(100);
            save(&snapshots, 1)?;
            receive(&snapshots, 3, 0..230)?;
            receive(&snapshots, 3, 230..440)
        };
        let completed = receive_prefix().is_ok();
        for (fs, outcome) in crashed_disks(&running, DIRECTORY) {
            let snapshots = snapshots_on(&fs).unwrap();
            assert!(partial_snapshots(&fs).len() <= 1, "{:?} {outcome:?}", partial_snapshots(&fs));
            let offset = receive_rest(&snapshots, 3);
            assert!(offset <= 440, "{offset} {outcome:?}");
            // The last chunk becomes durable after the call returns, which takes a few more operations.
            if completed && operations > 100 {
                assert_eq!(
                    offset, 440,
                    "the bytes received before the disconnect should be durable: {outcome:?}"
                );
            }
            assert_eq!(partial_snapshots(&fs), [""; 0], "{outcome:?}");
            fs.crash(&mut LOSE_UNSYNCED.clone());
            assert_eq!(load(&snapshots_on(&fs).unwrap()), Some((3, state(3))), "{outcome:?}");
        }
        if completed && operations > 101 {
            break;
        }
    }
}

#[test]
fn mismatched_or_outdated_partial_snapshot_is_discarded() {
    let fs = disk();
    let snapshots = snapshots_on(&fs).unwrap();
    receive(&snapshots, 3, 0..500).unwrap();
    let (meta, checksum) = announced(3);
    // A different checksum, a different size, and a later index.
    for (other, other_checksum) in [
        (meta.clone(), checksum ^ 1),
        (SnapshotMeta { size: 701, ..meta.clone() }, checksum),
        (SnapshotMeta { last: EntryId::new(2, 4), ..meta }, checksum),
    ] {
        let (mut sink, offset) =
            snapshots.resume(&other, other_checksum).expect("the store should be usable");
        assert_eq!(
            (offset, partial_snapshots(&fs).len()),
            (0, 1),
            "expected a single empty partial snapshot"
        );
        sink.write_all(&[7; 10]).unwrap();
        assert!(snapshots.resume(&other, other_checksum).is_err(), "a concurrent resume should fail");
    }
    receive(&snapshots, 3, 0..500).unwrap();
    assert_eq!(receive_rest(&snapshots_on(&fs).unwrap(), 3), 500);

    receive(&snapshots, 4, 0..500).unwrap();
    save(&snapshots, 5).unwrap();
    assert_eq!(partial_snapshots(&fs), [""; 0], "an outdated partial snapshot should be deleted");
    receive(&snapshots, 4, 0..500).unwrap();
    snapshots_on(&fs).unwrap();
    assert_eq!(partial_snapshots(&fs), [""; 0], "reopening should delete it too");
}

#[test]
fn damaged_partial_snapshot_is_received_again() {
    let part = |fs: &MemoryFileSystem| Path::new(DIRECTORY).join(&partial_snapshots(fs)[0]);
    let disk_with_prefix = || {
        let fs = disk();
        receive(&snapshots_on(&fs).unwrap(), 3, 0..500).unwrap();
        fs
    };
    for damaged in ["state.bin", "held"] {
        let fs = disk_with_prefix();
        fs.flip(&part(&fs).join(damaged), 1, 1);
        assert_eq!(receive_rest(&snapshots_on(&fs).unwrap(), 3), 0, "{damaged}");
    }
    // A self-consistent partial snapshot is also discarded if the final checksum differs from the announced one.
    let fs = disk_with_prefix();
    let snapshots = snapshots_on(&fs).unwrap();
    let (meta, checksum) = announced(3);
    let (mut sink, offset) = snapshots.resume(&meta, checksum).expect("the store should be usable");
    sink.write_all(&vec![9; 700 - usize::try_from(offset).unwrap()]).unwrap();
    let refused = sink.finish().expect_err("the checksum should not match");
    assert!(
        matches!(&refused, StorageError::Io { source, .. } if source.kind() == ErrorKind::InvalidData),
        "{refused}"
    );
    assert_eq!((load(&snapshots), partial_snapshots(&fs)), (None, Vec::new()));
    assert_eq!(receive_rest(&snapshots, 3), 0);
}

/// Fails every sync in turn: of the state, the metadata, either directory, and the removal of older snapshots.
#[test]
fn failed_sync_leaves_complete_snapshot() {
    let mut failed = 0;
    for skip in 0..12 {
        for pages in [LostPages::Kept, LostPages::Lost] {
            for power_failure in [false, true] {
                let context = || format!("sync {skip}, {pages:?}, power lost: {power_failure}");
                let fs = disk();
                let snapshots = snapshots_on(&fs).unwrap();
                (1..=2).for_each(|index| save(&snapshots, index).unwrap());
                fs.fail_syncs_after(skip, 1, pages);
                let saved = save(&snapshots, 3).is_ok();
                failed += u32::from(!saved);
                let newest = if saved { 3 } else { 2 };
                assert_eq!(load(&snapshots), Some((newest, state(newest))), "{}", context());
                drop(snapshots);
                if power_failure {
                    fs.crash(&mut LOSE_UNSYNCED.clone());
                } else {
                    fs.kill();
                }
                let snapshots = snapshots_on(&fs).unwrap_or_else(|error| panic!("{}: {error}", context()));
                let found = load(&snapshots).map(|(index, _)| index);
                // A snapshot whose save failed may reappear if its name had already become durable.
                assert!(found == Some(newest) || found == Some(3), "{}: {found:?}", context());
                save(&snapshots, 4).unwrap();
                fs.crash(&mut LOSE_UNSYNCED.clone());
                let snapshots = snapshots_on(&fs).unwrap();
                assert_eq!(load(&snapshots), Some((4, state(4))), "{}", context());
            }
        }
    }
    assert!(failed >= 4 * 4, "expected failures for the state, the metadata and both directories");
}

/// A save that fails after its rename deletes the snapshot again, but that deletion may exist only in the page cache.
#[test]
fn removal_is_durable_even_if_already_unlinked() {
    let fs = disk();
    let snapshots = snapshots_on(&fs).unwrap();
    save(&snapshots, 1).unwrap();
    let last = snapshots.latest().unwrap().unwrap().last;
    let names = fs.list(Path::new(DIRECTORY)).unwrap();
    fs.remove_dir_all(&Path::new(DIRECTORY).join(&names[0])).unwrap();
    snapshots.remove(last).unwrap();
    fs.crash(&mut LOSE_UNSYNCED.clone());
    assert_eq!(snapshots_on(&fs).unwrap().latest().unwrap(), None);
}

#[test]
fn snapshot_in_new_directory_survives_power_failure() {
    let fs = MemoryFileSystem::new();
    let open = || FileSnapshots::open_on(Arc::new(fs.clone()), "srv/raft/snapshots", 2).unwrap();
    save(&open(), 3).unwrap();
    fs.crash(&mut LOSE_UNSYNCED.clone());
    assert_eq!(load(&open()).map(|(index, _)| index), Some(3));
}
