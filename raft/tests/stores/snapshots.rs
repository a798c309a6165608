//! Snapshots, partly received ones, and the records that are stored beside them.

use std::io::{ErrorKind, Read};
use std::time::Duration;

use raft::core::SnapshotMeta;
use raft::storage::{
    FileSnapshots, FileSystem, LogStore, MemorySnapshots, Recovered, SnapshotSink, SnapshotStore,
    StorageError,
};
use raft::testing::{DiscardSnapshots, Faults, Operation};
use raft::{Configuration, EntryId, Incarnation, Server};

use super::{CHECKSUM, Disk, STATE, Stores, assert_fails, fence, meta, receive, save};
use crate::support::logs::capture_thread;
use crate::support::storage::{LOSE_UNSYNCED, reset};
use crate::support::{Counter, memory_builder};

/// Opens a store without a data directory, so that it holds the records too.
fn open(disk: &Disk) -> FileSnapshots {
    FileSnapshots::open_on(disk.shared(), "store", 9).unwrap().with_clock(|| 7)
}

fn new_store() -> (FileSnapshots, Disk) {
    let disk = Disk::default();
    (open(&disk), disk)
}

#[test]
fn marks_and_records_are_stored() {
    let (logs, promise) = (capture_thread(), Duration::from_micros(1234));
    let stores: [&dyn SnapshotStore; 2] = [&MemorySnapshots::default(), &Faults::new().store(new_store().0)];
    for store in stores {
        assert_eq!(store.load_promise().unwrap(), Duration::ZERO);
        assert!(store.store_promise(promise).unwrap() && store.store_fence(&fence(3)).unwrap());
        assert_eq!((store.load_promise().unwrap(), store.load_fence().unwrap()), (promise, fence(3)));
        (1..=2).for_each(|index| save(store, &meta(index)).unwrap());
        store.mark_applied(meta(1).last).unwrap();
        assert_eq!([1, 2].map(|index| store.is_applied(meta(index).last)), [true, false]);
        store.clear_applied().unwrap();
        assert!(!store.is_applied(meta(1).last));
        store.remove(meta(2).last).unwrap();
        assert_eq!(store.latest().unwrap(), Some(meta(1)));
    }
    assert!(!logs.contains(&["skipping"]), "a record is not a damaged snapshot");
}

#[test]
fn older_snapshots_are_removed_once_two_newer_ones_are_stored() {
    let it = Stores::new();
    let stores: [&dyn SnapshotStore; 2] = [&MemorySnapshots::default(), &it.snapshots];
    for store in stores {
        for index in [1000, 90, 2002, 2003] {
            save(store, &meta(index)).unwrap();
        }
        for removed in [1000, 90] {
            assert!(matches!(store.open(meta(removed).last), Err(StorageError::NoSnapshot { .. })));
        }
    }
}

#[test]
fn store_supports_nothing_optional_by_default() {
    let (store, last) = (DiscardSnapshots, meta(1).last);
    store.mark_applied(last).unwrap();
    assert!(!store.is_applied(last));
    let stored =
        [store.store_checkpoint(&meta(1)), store.store_fence(&fence(1)), store.store_promise(Duration::MAX)];
    assert_eq!(stored.map(Result::unwrap), [false; 3]);
    assert_eq!((store.checksum(last).unwrap(), store.load_checkpoint().unwrap()), (None, None));
    assert_eq!(store.create(&meta(1)).unwrap().write(STATE).unwrap(), STATE.len());
    assert_fails(store.open(last), "there is no snapshot");
}

#[test]
fn faulty_snapshots_fail_once_and_otherwise_forward() {
    let (faults, last) = (Faults::new(), meta(1).last);
    let store = faults.store(new_store().0);
    (0..2).for_each(|_| faults.fail(Operation::CreateSnapshot, 0));
    (0..3).for_each(|_| faults.fail(Operation::ReadSnapshot, 0));
    assert_fails(store.resume(&meta(1), CHECKSUM), "injected");
    assert_fails(store.store_checkpoint(&meta(1)), "injected");
    assert_fails(store.load_checkpoint(), "injected");
    assert_fails(store.latest(), "injected");
    assert_fails(store.open(last), "injected");
    receive(&store, 1, 9).unwrap();
    assert!(store.store_checkpoint(&meta(1)).unwrap());
    assert_eq!(
        (store.checksum(last).unwrap(), store.load_checkpoint().unwrap().unwrap().last),
        (Some(CHECKSUM), last)
    );
}

#[test]
fn conflicting_snapshot_that_survives_its_removal_is_an_error() {
    struct ReadOnly;
    impl SnapshotStore for ReadOnly {
        fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> {
            DiscardSnapshots.create(meta)
        }
        fn latest(&self) -> Result<Option<SnapshotMeta>, StorageError> {
            Ok(Some(meta(1)))
        }
        fn open(&self, last: EntryId) -> Result<(SnapshotMeta, Box<dyn Read + Send>), StorageError> {
            DiscardSnapshots.open(last)
        }
        fn remove(&self, _: EntryId) -> Result<(), StorageError> {
            Ok(())
        }
    }
    let log = Recovered { base: EntryId::new(2, 1), ..Recovered::default() };
    assert_fails(log.newest_snapshot(&ReadOnly), "still exists");
}

#[test]
fn fence_needs_one_intact_copy_and_rewrites_only_the_other() {
    let (store, disk) = new_store();
    store.store_fence(&fence(3)).unwrap();
    let damage = |path: &str| disk.files.flip(path.as_ref(), 3, 1);
    damage("store/fence");
    assert_eq!(store.load_fence().unwrap(), fence(3));
    disk.fail_next("create fence-copy");
    store.store_fence(&fence(3)).unwrap();
    damage("store/fence-copy");
    assert_eq!(store.load_fence().unwrap(), fence(3));
    damage("store/fence");
    assert_fails(store.load_fence(), "no intact copy");
}

#[test]
fn metadata_keeps_identities_and_is_validated() {
    let it = Stores::new();
    let server = Server { incarnation: Incarnation(5), ..Server::voter("a", "a:1") };
    let configuration = Configuration::new(vec![server.clone()]).with_raw_cluster_id(6);
    save(&it.snapshots, &SnapshotMeta { configuration, ..meta(1) }).unwrap();
    let stored = it.snapshots.latest().unwrap().unwrap().configuration;
    assert_eq!((stored.servers(), stored.raw_cluster_id()), (&[server][..], 6));
    let path = "data/snapshots/1-1-7/meta.json";
    let text = String::from_utf8(it.disk.get(path)).unwrap();
    for (from, to, detail) in [
        (r#""CRC":"#, r#""CRC":null,"x":"#, "never completed"),
        (r#""CRC":"#, r#""CRC":1,"x":"#, "CRC is not a string"),
        (r#""Suffrage":0"#, r#""Suffrage":3"#, "unknown suffrage 3"),
        (r#""Term":1"#, r#""Term":9223372036854775808"#, "out of range"),
    ] {
        it.disk.put(path, text.replace(from, to).as_bytes());
        assert_fails(it.scrub(), detail);
    }
    for (length, detail) in [(16 << 20, "expected value"), ((16 << 20) + 1, "too large")] {
        it.disk.put(path, &vec![0; length]);
        assert_fails(it.scrub(), detail);
    }
}

#[test]
fn unreadable_snapshot_is_an_error_only_if_it_is_the_newest() {
    let (store, disk) = new_store();
    [1, 2, 2].into_iter().for_each(|index| save(&store, &meta(index)).unwrap());
    for older_or_equal in ["read 1-1-7", "read 1-2-8"] {
        disk.fail_next(older_or_equal);
        assert_eq!(store.latest().unwrap(), Some(meta(2)));
    }
    save(&store, &meta(3)).unwrap();
    disk.fail_next("read 1-3-7");
    assert_fails(store.latest(), "injected");
    disk.watch("read-data state.bin", Some((0, ErrorKind::Interrupted)));
    assert_eq!(store.open(meta(3).last).unwrap().0, meta(3));
}

#[test]
fn scrub_reports_the_loss_of_the_snapshot_that_a_restart_needs() {
    let it = Stores::new();
    (1..=2).for_each(|index| save(&it.snapshots, &meta(index)).unwrap());
    it.snapshots.remove(meta(2).last).unwrap();
    it.disk.remove_dir_all("data/snapshots/1-1-7".as_ref()).unwrap();
    assert_fails(it.scrub(), "1-1-7 is corrupt");
}

#[test]
fn name_has_the_next_free_millisecond() {
    let (store, disk) = new_store();
    let unfinished = store.create(&meta(1)).unwrap();
    save(&store, &meta(1)).unwrap();
    unfinished.finish().unwrap();
    receive(&store.with_checkpoint(1), 1, 9).unwrap();
    assert_eq!(disk.names("store"), ["1-1-7", "1-1-8", "1-1-9"]);
    assert_eq!(disk.names("store/1-1-9"), ["meta.crc", "meta.json", "state.bin"]);

    save(&FileSnapshots::open_on(disk.shared(), "dated", 2).unwrap(), &meta(1)).unwrap();
    assert_eq!(disk.names("dated")[0].len(), "1-1-1795176681949".len(), "the default counts from 1970");
}

#[test]
fn snapshot_with_a_failed_write_is_never_kept() {
    let (store, disk) = new_store();
    let store = Faults::new().store(store);
    let sinks = [store.create(&meta(1)).unwrap(), store.resume(&meta(2), CHECKSUM).unwrap().0];
    let [created, received] = sinks.map(|mut sink| {
        sink.write_all(STATE).and_then(|()| sink.flush()).unwrap();
        disk.fail_next("write state.bin");
        for expected in ["injected", "an earlier write"] {
            (0..2).for_each(|_| sink.write_all(&[0; 1000]).expect("small writes should be buffered"));
            assert_fails(sink.flush(), expected);
        }
        sink
    });
    assert_fails(created.finish(), "an earlier write");
    drop(received);
    receive(&store, 2, 0).unwrap();
    assert_eq!(disk.names("store"), [""; 0]);
}

#[test]
fn crash_loses_only_the_bytes_since_progress_was_saved() {
    let (store, disk) = new_store();
    let mut sink = store.with_checkpoint(3).resume(&meta(1), CHECKSUM).unwrap().0;
    for (byte, expected) in STATE.chunks(1).zip([0, 0, 3, 3, 3, 6, 6]) {
        sink.write_all(byte).unwrap();
        let crashed = disk.image();
        crashed.files.crash(&mut LOSE_UNSYNCED.clone());
        assert_eq!(open(&crashed).resume(&meta(1), CHECKSUM).unwrap().1, expected);
    }
}

#[test]
fn transfer_starts_over_if_its_data_cannot_be_verified() {
    let held = "store/1-1-9-995dc9bbdf1939fa.part.tmp/held";
    for (error, length, offset) in
        [(Some(ErrorKind::Interrupted), 64, 4), (Some(ErrorKind::Other), 64, 0), (None, 65, 0)]
    {
        let (store, disk) = new_store();
        receive(&store, 1, 4).unwrap();
        let mut progress = disk.get(held);
        progress.resize(length, b' ');
        disk.put(held, &progress);
        disk.watch("read-data state.bin", error.map(|kind| (0, kind)));
        assert_eq!(store.resume(&meta(1), CHECKSUM).unwrap().1, offset, "{error:?}");
    }
}

#[test]
fn transfer_starts_over_if_its_saved_state_is_short() {
    let (store, disk) = new_store();
    receive(&store, 1, 4).unwrap();
    disk.put("store/1-1-9-995dc9bbdf1939fa.part.tmp/state.bin", &STATE[..3]);
    assert_eq!(store.resume(&meta(1), CHECKSUM).unwrap().1, 0);
}

#[test]
fn received_state_with_another_checksum_is_not_kept() {
    let (store, disk) = new_store();
    let mut sink = store.resume(&meta(1), CHECKSUM).unwrap().0;
    sink.write_all(b"987654321").unwrap();
    assert_fails(sink.finish(), "instead of 995dc9bbdf1939fa");
    assert_eq!(disk.names("store"), [""; 0]);
}

#[test]
fn start_keeps_only_a_sole_partial_snapshot_that_is_newer() {
    for (partials, kept) in [(&[3][..], 1), (&[2], 0), (&[3, 4], 0)] {
        let (store, disk) = new_store();
        save(&store, &meta(2)).unwrap();
        partials.iter().for_each(|index| disk.put(&format!("store/1-{index}-9-0.part.tmp/held"), b"0 0"));
        open(&disk);
        assert_eq!(disk.names("store").len(), 1 + kept, "{partials:?}");
    }
}

#[test]
fn store_opens_on_a_full_disk_and_without_reading_its_snapshots() {
    let (store, disk) = new_store();
    save(&store, &meta(1)).unwrap();
    for pattern in ["create probe.tmp", "read 1-1-7"] {
        disk.watch(pattern, Some((0, ErrorKind::StorageFull)));
        open(&disk);
    }
}

#[tokio::test(start_paused = true)]
async fn short_state_file_is_not_blamed_on_the_metadata_or_the_log() {
    let (logs, mut it) = (capture_thread(), Stores::new());
    save(&it.snapshots, &meta(5)).unwrap();
    it.log.write(&[reset(1, 5)]).unwrap();
    it.disk.put("data/snapshots/1-5-7/state.bin", &STATE[..4]);
    let builder = memory_builder("a", Counter::default()).log_store(it.log).snapshots(it.snapshots);
    assert_fails(builder.start().await, "a snapshot is missing or damaged");
    assert!(logs.contains(&["skipping a damaged snapshot", "1-5-7", "state.bin has 4 bytes instead of 9"]));
}
