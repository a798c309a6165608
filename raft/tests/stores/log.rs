//! What the log keeps in memory, reads from disk, preallocates and deletes.

use std::sync::Arc;

use raft::LogIndex;
use raft::core::{Entry, LogSummary, Write};
use raft::internals::{LazyLog, StoredKind};
use raft::storage::{FileSystem, LogReader, LogStore, MemoryLog, Recovered, StorageError};
use raft::testing::{Faults, Operation};

use super::{Disk, Stores, assert_fails, segment, segments_of};
use crate::support::storage::{LOSE_UNSYNCED, append, command, compact, reset, truncate_and_append};

#[test]
fn lazy_recovery_leaves_the_oldest_committed_entries_on_disk() {
    let Stores { disk, mut log, .. } = Stores::open(Disk::default(), segments_of(1));
    (1..=6).for_each(|index| log.write(&[append(1, index..=index, 40)]).unwrap());
    log.write(&[Write { commit: Some(LogIndex(4)), ..truncate_and_append(6, 2, 6) }]).unwrap();
    let whole = log.recover().unwrap();
    let size = whole.entries[0].size();
    for (bytes, on_disk) in [(6 * size, 0), (6 * size - 1, 1), (4 * size, 2), (0, 4)] {
        let lazy = log.recover_lazily(bytes).unwrap();
        disk.watch("read-start", None);
        assert_eq!((&lazy.load().unwrap(), disk.seen().len()), (&whole, on_disk), "{bytes}");
    }
}

#[test]
fn loading_fails_if_the_reader_makes_no_progress() {
    struct Stuck;
    impl LogReader for Stuck {
        fn read(&self, _: LogIndex, _: LogIndex) -> Result<Vec<Entry>, StorageError> {
            Ok(vec![command(1, 1, 0)])
        }
    }
    let mut summary = LogSummary::default();
    (1..=2).for_each(|index| summary.push(&command(1, index, 0)));
    let lazy = LazyLog::new(Recovered::default(), summary, Arc::new(Stuck));
    assert!(format!("{lazy:?}").contains("Some(LogReader)"));
    assert_fails(lazy.load(), "read entry 2");
}

#[test]
fn reader_returns_neither_replaced_nor_compacted_entries() {
    let mut log = Stores::new().log;
    let reader = log.recover_lazily(0).unwrap().reader().unwrap();
    let writes = [append(1, 1..=3, 40), truncate_and_append(2, 2, 3), compact(1, 1)];
    log.write(&writes).unwrap();
    for _ in 0..2 {
        assert_eq!(reader.read(LogIndex(2), LogIndex(3)).unwrap(), writes[1].entries);
        assert_fails(reader.read(LogIndex(1), LogIndex(3)), "entry 1 is missing");
        log.recover().unwrap();
    }
}

#[test]
fn read_returns_not_much_more_than_a_megabyte() {
    let mut log = Stores::open(Disk::default(), segments_of(2_000_000)).log;
    let reader = log.recover_lazily(0).unwrap().reader().unwrap();
    (1..=7).for_each(|index| log.write(&[append(1, index..=index, 300_000)]).unwrap());
    let whole = log.recover().unwrap();
    let appended = reader.read(LogIndex(1), LogIndex(7)).unwrap();
    log.rewrite(&whole).unwrap();
    for read in [appended, reader.read(LogIndex(1), LogIndex(7)).unwrap()] {
        assert!((1..=4).contains(&read.len()) && whole.entries.starts_with(&read), "{}", read.len());
    }
}

#[test]
fn discarded_entries_do_not_keep_their_segment() {
    for discard in [Write { truncate_from: Some(LogIndex(2)), ..Write::default() }, reset(1, 1)] {
        let mut it = Stores::open(Disk::default(), segments_of(400));
        it.log.write(&[append(1, 1..=9, 40), discard]).unwrap();
        it.log.write(&[append(2, 2..=9, 40), compact(1, 1)]).unwrap();
        let files: Vec<_> =
            it.directory.scrubber().files().unwrap().into_iter().map(|it| (it.path, it.kind)).collect();
        assert_eq!(
            files,
            [(segment(2).into(), StoredKind::SealedSegment), (segment(3).into(), StoredKind::ActiveSegment)]
        );
        it.scrub().unwrap();
    }
}

#[test]
fn rewrite_leaves_a_gap_after_the_segment_of_a_failed_rotation() {
    let Stores { disk, mut log, .. } = Stores::new();
    disk.put(&segment(2), b"left over");
    disk.fail_next("remove 2.log");
    log.rewrite(&Recovered::default()).unwrap();
    assert_eq!(log.recover().unwrap(), Recovered::default());
}

#[test]
fn log_that_has_failed_is_not_rewritten() {
    let Stores { disk, mut log, .. } = Stores::new();
    disk.fail_next("write 1.log");
    log.write(&[append(1, 1..=1, 8)]).unwrap_err();
    assert_fails(log.rewrite(&Recovered::default()), "the log is not open");
}

fn preallocating(segment_bytes: u64) -> Stores {
    let mut options = segments_of(segment_bytes);
    options.spare_after_writes = 1;
    Stores::open(Disk::default(), options)
}

fn spare_bytes(disk: &Disk) -> Option<u64> {
    disk.files.file_len("data/log/next.tmp".as_ref()).ok()
}

#[test]
fn spare_segment_is_prepared_halfway_through_a_preallocated_one() {
    let Stores { disk, mut log, .. } = preallocating(4000);
    // The first segment is not preallocated, so the second write ends it. Four writes fill the next one.
    for (index, has_spare) in (1..).zip([true, false, false, true, true, false]) {
        log.write(&[append(1, index..=index, 1000)]).unwrap();
        assert_eq!(spare_bytes(&disk).is_some(), has_spare, "{index}");
    }
    log.recover().unwrap();
    assert_eq!(disk.get(&segment(3)).len(), 4000, "a restart should keep the preallocated space");
}

#[test]
fn spare_segment_is_complete_or_absent() {
    for (failing, expected) in
        [("nothing", Some(1_100_000)), ("write next.tmp", None), ("sync next.tmp", None)]
    {
        let Stores { disk, mut log, .. } = preallocating(1_100_000);
        disk.fail_next(failing);
        log.write(&[append(1, 1..=1, 1)]).unwrap();
        assert_eq!(spare_bytes(&disk), expected, "{failing}");
        log.recover().unwrap();
        assert_eq!(spare_bytes(&disk), None);
    }
}

#[test]
fn last_write_is_recorded_as_durable_despite_an_error_or_a_crash() {
    let Stores { disk, mut log, .. } = Stores::new();
    let earlier = disk.get("data/log/synced");
    disk.fail_next("write synced");
    log.write(&[append(1, 1..=1, 1)]).unwrap();
    assert_ne!(disk.get("data/log/synced"), earlier);
    let with_marker = disk.get(&segment(1));
    disk.files.crash(&mut LOSE_UNSYNCED.clone());
    assert_ne!(disk.get(&segment(1)), with_marker);
    log.recover().unwrap();
    assert_eq!(disk.get(&segment(1)), with_marker);
}

#[test]
fn commit_index_alone_does_not_touch_the_disk() {
    let Stores { disk, mut log, .. } = Stores::new();
    log.write(&[append(1, 1..=1, 1)]).unwrap();
    disk.fail_next("");
    log.write(&[Write { commit: Some(LogIndex(1)), ..Write::default() }]).unwrap();
    assert!(format!("{log:?}").contains("poisoned: false"));
}

#[test]
fn faulty_log_fails_once_and_otherwise_forwards() {
    let (faults, memory) = (Faults::new(), MemoryLog::new());
    assert!(memory.never_waits());
    let mut log = faults.store(memory);
    log.take(vec![append(1, 1..=1, 1)]).unwrap();
    faults.fail(Operation::Recover, 0);
    faults.fail(Operation::Write, 0);
    assert_fails(log.recover(), "injected");
    assert_eq!(log.recover().unwrap().entries, [command(1, 1, 1)]);
    assert_fails(log.rewrite(&Recovered::default()), "injected");
    assert_fails(log.rewrite(&Recovered::default()), "unsupported");
}

#[test]
fn scrub_ignores_a_large_write_that_began_after_it() {
    let Stores { disk, directory, mut log, .. } = Stores::new();
    let scrubber = directory.scrubber();
    let active = || scrubber.files().unwrap().remove(0);
    let earlier = active();
    log.write(&[append(1, 1..=1, 300_000)]).unwrap();
    disk.files.flip(&earlier.path, 1000, 1);
    assert_eq!([earlier, active()].map(|file| scrubber.check(&file, |_| Ok(())).is_ok()), [true, false]);
}
