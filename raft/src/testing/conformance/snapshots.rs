//! The conformance suite for snapshot stores.

use std::io::Read;
use std::time::Duration;

use raft_types::{EntryId, History, LogIndex};

use super::common::{assert_same_identity, joint_configuration, succeed};
use crate::core::SnapshotMeta;
use crate::fence::Record;
use crate::storage::{SnapshotStore, StorageError};

/// Checks that a [`SnapshotStore`] keeps its contract. Call it from a test.
///
/// Each call of `open` must open the same storage, as a restarted process would, and the storage must be empty at
/// first. The suite drops a store before it opens the next.
///
/// | subject | rule |
/// |---|---|
/// | visibility | a snapshot exists once `finish` has returned, and survives a restart |
/// | metadata | `finish` sets the size. The configuration keeps its `raw_cluster_id` and `history`, which `==` ignores |
/// | order | the latest has the highest term, then index. Of two at one entry, the later one counts |
/// | retention | the store keeps at least the two newest, and the two that were stored last |
/// | removal | it removes every snapshot at the entry, may be repeated, and does not disturb an open reader |
/// | optional methods | checksums, resumed transfers, marks, checkpoints, fences and promises work if they are supported |
///
/// The suite cannot cut the power or damage a file, so it does not notice a missing sync or an unverified checksum.
///
/// # Panics
/// If the store breaks a rule. The message names the rule.
///
/// # Examples
/// ```
/// let folder = tempfile::tempdir().unwrap();
/// raft::testing::snapshot_store_conformance(|| {
///     // Open your store here.
///     raft::storage::FileSnapshots::open(folder.path(), 2).unwrap()
/// });
/// ```
pub fn snapshot_store_conformance<S: SnapshotStore>(mut open: impl FnMut() -> S) {
    // Each step builds on the ones before it, and a restart lies between any two.
    let steps: [fn(&dyn SnapshotStore); 7] = [
        store_first,
        store_out_of_order,
        replace_and_remove,
        keep_current,
        interrupt_transfer,
        finish_transfer,
        check_transferred,
    ];
    for step in steps {
        step(&open());
    }
    check_marks(&mut open);
    check_records(&mut open);
}

const STATE: &[u8] = b"123456789";
/// The published check value of CRC-64/XZ, which is that of [`STATE`].
const CHECKSUM: u64 = 0x995d_c9bb_df19_39fa;

fn meta(term: u64, index: u64) -> SnapshotMeta {
    SnapshotMeta::new(History::new(None, EntryId::new(term, index)), &joint_configuration(), LogIndex(1))
}

fn with_size(meta: &SnapshotMeta, state: &[u8]) -> SnapshotMeta {
    SnapshotMeta { size: state.len() as u64, ..meta.clone() }
}

fn large_state() -> Vec<u8> {
    (0..900_000_u32).map(|number| (number % 251) as u8).collect()
}

fn save(store: &dyn SnapshotStore, meta: &SnapshotMeta, chunks: &[&[u8]]) {
    let mut sink = succeed("`create`", store.create(meta));
    for chunk in chunks {
        succeed("a write to a sink", sink.write_all(chunk));
    }
    let finished = succeed("`finish`", sink.finish());
    assert_same_meta(&finished, &with_size(meta, &chunks.concat()), "in the result of `finish`");
}

fn read(mut reader: Box<dyn Read + Send>, when: &str) -> Vec<u8> {
    let mut state = Vec::new();
    succeed(format_args!("reading a snapshot ({when})"), reader.read_to_end(&mut state));
    state
}

fn assert_same_meta(found: &SnapshotMeta, stored: &SnapshotMeta, when: &str) {
    assert_eq!(found, stored, "the metadata must be as given, with the size of the state ({when})");
    assert_same_identity(&found.configuration, &stored.configuration, when);
}

fn assert_holds(store: &dyn SnapshotStore, meta: &SnapshotMeta, state: &[u8], rule: &str) {
    let (found, reader) = succeed(format_args!("{rule}: `open({})`", meta.last), store.open(meta.last));
    let found_state = read(reader, rule);
    assert!(found_state == state, "{rule}: the state at {} is not the one written", meta.last);
    assert_same_meta(&found, &with_size(meta, state), "in the result of `open`");
}

fn assert_lacks(store: &dyn SnapshotStore, last: EntryId, rule: &str) {
    match store.open(last) {
        Err(StorageError::NoSnapshot { .. }) => {}
        Err(error) => panic!("`open` must report a missing snapshot as `NoSnapshot`, but returned: {error}"),
        Ok(_) => panic!("{rule}: `open({last})` succeeded"),
    }
}

fn assert_latest(store: &dyn SnapshotStore, expected: Option<EntryId>, rule: &str) {
    let found = succeed("`latest`", store.latest()).map(|meta| meta.last);
    assert_eq!(found, expected, "{rule}: `latest` is wrong");
}

fn store_first(store: &dyn SnapshotStore) {
    let first = meta(1, 5);
    assert_latest(store, None, "a new store must be empty");
    assert_lacks(store, first.last, "a new store must be empty");
    save(store, &first, &[b"first"]);

    let rule = "an unfinished snapshot must be invisible";
    let mut sink = succeed("`create`", store.create(&meta(9, 9)));
    succeed("a write to a sink", sink.write_all(b"never finished"));
    succeed("`flush`", sink.flush());
    assert_latest(store, Some(first.last), rule);
    drop(sink);
    assert_latest(store, Some(first.last), rule);
    assert_lacks(store, EntryId::new(9, 9), rule);
}

fn store_out_of_order(store: &dyn SnapshotStore) {
    let first = meta(1, 5);
    assert_holds(store, &first, b"first", "a snapshot must survive a restart");
    assert_latest(store, Some(first.last), "an unfinished snapshot must be invisible after a restart");
    if let Some(latest) = succeed("`latest`", store.latest()) {
        assert_same_meta(&latest, &with_size(&first, b"first"), "in the result of `latest`");
    }

    let (_, reader) = succeed("`open`", store.open(first.last));
    // Chunks that are smaller and larger than a likely buffer.
    let large = large_state();
    save(
        store,
        &meta(2, 3),
        &[&large[..10], &large[10..600_000], &large[600_000..600_001], &large[600_001..]],
    );
    save(store, &meta(1, 80), &[b"older by term"]);
    assert_latest(store, Some(EntryId::new(2, 3)), "snapshots must be ordered by term, then index");
    save(store, &meta(2, 4), &[]);
    succeed("`remove`", store.remove(first.last));
    let rule = "an open reader must outlive the removal of its snapshot";
    assert_eq!(read(reader, rule), b"first", "{rule}");
}

fn replace_and_remove(store: &dyn SnapshotStore) {
    let newest = meta(2, 4);
    assert_latest(store, Some(newest.last), "snapshots must be ordered by term, then index");
    assert_holds(store, &newest, b"", "a state may be empty");
    assert_holds(store, &meta(2, 3), &large_state(), "the two newest snapshots must be kept");

    save(store, &newest, &[b"again"]);
    assert_holds(store, &newest, b"again", "of two snapshots at one entry, the later one must count");
    succeed("`remove`", store.remove(newest.last));
    assert_lacks(store, newest.last, "`remove` must remove every snapshot at the entry");
    succeed("`remove` of a missing snapshot", store.remove(newest.last));
}

/// If a snapshot that a user restored fails to commit, the server depends on an earlier one until it takes a newer one.
/// Meanwhile any number of incoming snapshots may be stored and rejected.
fn keep_current(store: &dyn SnapshotStore) {
    assert_lacks(store, EntryId::new(2, 4), "a removal must survive a restart");

    let (abandoned, current) = (meta(5, 1000), meta(4, 90));
    save(store, &abandoned, &[b"abandoned"]);
    save(store, &current, &[b"current"]);
    for index in [2000, 2001] {
        save(store, &meta(6, index), &[b"rejected"]);
        succeed("`remove`", store.remove(EntryId::new(6, index)));
        assert_holds(store, &current, b"current", "the two snapshots that were stored last must be kept");
        assert_latest(store, Some(abandoned.last), "the two newest snapshots must be kept");
    }
}

fn interrupt_transfer(store: &dyn SnapshotStore) {
    let incoming = with_size(&meta(7, 1), STATE);
    for (checksum, part) in [(!CHECKSUM, b"abcd".as_slice()), (CHECKSUM, &STATE[..4])] {
        let (mut sink, offset) = succeed("`resume`", store.resume(&incoming, checksum));
        assert_eq!(offset, 0, "a transfer with a new checksum must start at offset zero");
        succeed("a write to a sink", sink.write_all(part));
        drop(sink);
        assert_lacks(store, incoming.last, "a partly received snapshot must be invisible");
    }
}

fn finish_transfer(store: &dyn SnapshotStore) {
    let (mut sink, offset) = succeed("`resume`", store.resume(&with_size(&meta(7, 1), STATE), CHECKSUM));
    assert!(offset <= 4, "`resume` must not skip more than the 4 bytes written, but returned {offset}");
    succeed("a write to a sink", sink.write_all(&STATE[offset as usize..]));
    succeed("`finish` of a resumed transfer", sink.finish());
}

fn check_transferred(store: &dyn SnapshotStore) {
    let received = meta(7, 1);
    assert_holds(store, &received, STATE, "a resumed transfer must keep the bytes before its offset");
    if let Some(checksum) = succeed("`checksum`", store.checksum(received.last)) {
        assert_eq!(checksum, CHECKSUM, "`checksum` must be the CRC-64 (XZ) of the state");
    }
}

/// A lost mark only costs a restore, but a false one skips a restore that is needed.
fn check_marks<S: SnapshotStore>(open: &mut impl FnMut() -> S) {
    let (marked, newer) = (meta(7, 1), meta(7, 2));
    let store = open();
    succeed("`mark_applied`", store.mark_applied(marked.last));
    save(&store, &newer, &[b"newer"]);
    assert!(!store.is_applied(newer.last), "`is_applied` must be false for a snapshot newer than the mark");
    succeed("`clear_applied`", store.clear_applied());
    assert!(!store.is_applied(marked.last), "`clear_applied` must remove the marks");
    drop(store);
    assert!(!open().is_applied(marked.last), "`clear_applied` must survive a restart");
}

fn check_records<S: SnapshotStore>(open: &mut impl FnMut() -> S) {
    let (mut checkpoint, mut fence, mut promise) = (None, Record::default(), Duration::ZERO);
    // The second values are lower, so that a store must replace a record and cannot keep the highest.
    for number in [20, 10] {
        let store = open();
        assert_records(&store, checkpoint.as_ref(), &fence, promise);
        let new_checkpoint = meta(8, number);
        if succeed("`store_checkpoint`", store.store_checkpoint(&new_checkpoint)) {
            checkpoint = Some(new_checkpoint);
        }
        let new_fence = Record { conflict: Some(LogIndex(number)), ..Record::default() };
        if succeed("`store_fence`", store.store_fence(&new_fence)) {
            fence = new_fence;
        }
        let new_promise = Duration::from_millis(number);
        if succeed("`store_promise`", store.store_promise(new_promise)) {
            promise = new_promise;
        }
    }
    assert_records(&open(), checkpoint.as_ref(), &fence, promise);
}

fn assert_records(
    store: &dyn SnapshotStore,
    checkpoint: Option<&SnapshotMeta>,
    fence: &Record,
    promise: Duration,
) {
    let rule = "must return the last value for which its `store_` method returned true, also after a restart";
    let found = succeed("`load_checkpoint`", store.load_checkpoint());
    assert_eq!(found.as_ref(), checkpoint, "`load_checkpoint` {rule}");
    if let (Some(found), Some(stored)) = (found, checkpoint) {
        assert_same_identity(&found.configuration, &stored.configuration, "in a checkpoint");
    }
    assert_eq!(&succeed("`load_fence`", store.load_fence()), fence, "`load_fence` {rule}");
    assert_eq!(succeed("`load_promise`", store.load_promise()), promise, "`load_promise` {rule}");
}
