//! The contract of log stores and snapshot stores, checked against every implementation.

use std::fs;
use std::io::{self, Read, Write as _};
use std::path::Path;
use std::sync::Arc;

use proptest::prelude::*;
use raft::core::{HardState, SnapshotMeta, Write};
use raft::storage::{
    DataDirectory, File, FileLog, FileSnapshots, FileSystem, LockGuard, LogOptions, LogStore, MemoryLog,
    MemorySnapshots, SnapshotStore, StdFileSystem, StorageError,
};
use raft::testing::MemoryFileSystem;
use raft::{Configuration, EntryId, Incarnation, LogIndex, Server, Suffrage, Term};

use crate::support::run_in_own_process;
use crate::support::storage::{
    append, command, compact, disk, expected_states, open_log, open_log_with, reset, segment_layouts,
    write_script,
};

/// `open` reopens the store, as a restarted process would.
fn log_conforms<L: LogStore>(mut open: impl FnMut() -> L) {
    let calls = write_script();
    let states = expected_states(&calls);
    let mut log = open();
    assert_eq!(log.recover().unwrap(), states[0]);
    for (call, expected) in calls.iter().zip(&states[1..]) {
        log.write(call).unwrap();
        drop(log);
        log = open();
        assert_eq!(&log.recover().unwrap(), expected);
    }
    // The same without restarts between the calls.
    log.write(&[reset(8, 0)]).unwrap();
    drop(log);
    let mut log = open();
    log.recover().unwrap();
    let last = max_entries(&states);
    for index in 1..=last {
        log.write(&[append(8, index..=index, 20)]).unwrap();
    }
    log.write(&[]).expect("a no-op should succeed");
    log.write(&[Write::default()]).expect("a no-op should succeed");
    drop(log);
    assert_eq!(open().recover().unwrap().entries.len() as u64, last);

    for invalid in [
        append(8, last + 2..=last + 2, 1),
        append(8, last..=last, 1),
        Write { truncate_from: Some(LogIndex(0)), ..Write::default() },
        Write { hard_state: Some(HardState::default()), ..Write::default() },
    ] {
        let mut log = open();
        let before = log.recover().unwrap();
        assert!(matches!(log.write(&[invalid]), Err(StorageError::Io { .. })));
        drop(log);
        assert_eq!(open().recover().unwrap(), before, "an invalid write changed the log");
    }
}

fn max_entries(states: &[raft::storage::Recovered]) -> u64 {
    states.iter().map(|state| state.entries.len() as u64).max().unwrap_or(0)
}

#[test]
fn memory_log_conforms() {
    let log = MemoryLog::new();
    log_conforms(|| log.clone());
}

#[test]
fn file_log_conforms_on_a_simulated_disk() {
    for options in segment_layouts() {
        let fs = disk();
        log_conforms(|| open_log_with(&fs, options));
    }
}

#[test]
fn file_log_conforms_on_a_real_disk() {
    run_in_own_process!();
    let dir = tempfile::tempdir().unwrap();
    for (number, options) in segment_layouts().into_iter().enumerate() {
        log_conforms(|| {
            let path = dir.path().join(number.to_string());
            DataDirectory::open(path).unwrap().log(options).unwrap()
        });
    }
}

#[test]
fn old_segments_are_deleted_by_compaction_and_reset() {
    let dir = tempfile::tempdir().unwrap();
    let segments =
        || fs::read_dir(dir.path()).unwrap().flatten().filter(|it| it.file_name() != "synced").count();
    let mut options = LogOptions::default();
    options.segment_bytes = 1000;
    let mut log = FileLog::new(StdFileSystem::shared(), dir.path(), options);
    log.recover().unwrap();
    for index in 1..=20 {
        log.write(&[append(1, index..=index, 1000)]).unwrap();
    }
    assert_eq!(segments(), 21, "expected 20 full segments and a new one");
    log.write(&[compact(1, 15)]).unwrap();
    assert_eq!(segments(), 6, "expected the segments of entries 16 to 20 and of the compaction record");
    log.write(&[reset(3, 500)]).unwrap();
    assert_eq!(segments(), 1);
}

#[test]
fn commit_index_survives_rollover_but_not_reset() {
    let fs = disk();
    let commit_index = || open_log(&fs, 1).recover().unwrap().commit;
    let write = |write: Write| {
        let mut log = open_log(&fs, 1);
        log.recover().unwrap();
        log.write(&[write]).unwrap();
    };
    write(Write { commit: Some(LogIndex(2)), ..append(1, 1..=4, 20) });
    assert_eq!(commit_index(), LogIndex(2));
    for index in 5..9 {
        write(append(1, index..=index, 20));
    }
    assert_eq!(commit_index(), LogIndex(2));
    write(compact(1, 8));
    write(append(1, 9..=9, 20));
    assert_eq!(commit_index(), LogIndex(8), "the commit index should outlive its segment");
    write(reset(2, 7));
    assert_eq!(commit_index(), LogIndex::ZERO, "a reset should clear the commit index");
}

#[test]
fn write_before_recovery_is_rejected() {
    let fs = disk();
    open_log(&fs, 1000).write(&[append(1, 1..=1, 1)]).unwrap_err();
}

/// A random operation. [`write_for`] adapts it to the current log.
#[derive(Clone, Debug)]
enum Step {
    Append { count: u64, length: usize },
    Truncate { back: u64, append: u64 },
    Compact { forward: u64 },
    Reset { index: u64 },
    Vote,
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1..6_u64, 0..300_usize).prop_map(|(count, length)| Step::Append { count, length }),
        2 => (0..8_u64, 0..4_u64).prop_map(|(back, append)| Step::Truncate { back, append }),
        2 => (0..12_u64).prop_map(|forward| Step::Compact { forward }),
        1 => (0..100_u64).prop_map(|index| Step::Reset { index }),
        1 => Just(Step::Vote),
        2 => Just(Step::Reopen),
    ]
}

fn write_for(step: &Step, state: &raft::storage::Recovered, term: u64) -> Write {
    let base = state.base.index.0;
    let last = base + state.entries.len() as u64;
    match step {
        Step::Append { count, length } => append(term, last + 1..=last + count, *length),
        Step::Truncate { back, append: more } => {
            let from = (last + 1).saturating_sub(*back).max(base + 1);
            let entries = (from..from + more).map(|index| command(term, index, 9)).collect();
            Write { truncate_from: Some(LogIndex(from)), entries, ..Write::default() }
        }
        Step::Compact { forward } => compact(term, (base + forward).min(last)),
        Step::Reset { index } => reset(term, *index),
        Step::Vote => {
            let incarnation = Incarnation(term % 3);
            let hard_state = HardState { term: Term(term), voted_for: Some("a".into()), incarnation };
            Write { hard_state: Some(hard_state), ..Write::default() }
        }
        Step::Reopen => Write::default(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_writes_match_model(
        steps in proptest::collection::vec(proptest::collection::vec(step(), 1..4), 1..40),
        segment_bytes in 1..2000_u64,
        spare_after_writes in 0..6_u32,
    ) {
        let fs = disk();
        let mut options = LogOptions::default();
        (options.segment_bytes, options.spare_after_writes) = (segment_bytes, spare_after_writes);
        let mut log = open_log_with(&fs, options);
        log.recover().unwrap();
        let mut model = MemoryLog::new();
        let mut term = 0;
        for call in &steps {
            let mut writes = Vec::new();
            for step in call {
                term += 1;
                let write = write_for(step, &model.recover().unwrap(), term);
                model.write(std::slice::from_ref(&write)).unwrap();
                writes.push(write);
            }
            log.write(&writes).unwrap();
            if call.iter().any(|step| matches!(step, Step::Reopen)) {
                log = open_log_with(&fs, options);
                prop_assert_eq!(log.recover().unwrap(), model.recover().unwrap());
            }
        }
        let recovered = open_log_with(&fs, options).recover().unwrap();
        prop_assert_eq!(recovered, model.recover().unwrap());
    }
}

fn meta(term: u64, index: u64) -> SnapshotMeta {
    SnapshotMeta {
        last: EntryId::new(term, index),
        configuration: Configuration::new(vec![Server::voter("a<&>\u{2028}", "a:1")]),
        configuration_index: LogIndex(1),
        size: 0,
    }
}

fn save(store: &dyn SnapshotStore, meta: &SnapshotMeta, state: &[u8]) -> SnapshotMeta {
    let mut sink = store.create(meta).unwrap();
    sink.write_all(state).unwrap();
    sink.finish().unwrap()
}

fn read(store: &dyn SnapshotStore, last: EntryId) -> Vec<u8> {
    let (_, mut reader) = store.open(last).unwrap();
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    bytes
}

fn snapshots_conform<S: SnapshotStore>(open: impl Fn() -> S) {
    let store = open();
    assert_eq!(store.latest().unwrap(), None);
    assert!(matches!(store.open(EntryId::new(1, 1)), Err(StorageError::NoSnapshot { .. })));

    let first = save(&store, &meta(1, 5), b"first");
    assert_eq!(first, SnapshotMeta { size: 5, ..meta(1, 5) });
    let mut dropped = store.create(&meta(9, 9)).unwrap();
    dropped.write_all(b"never finished").unwrap();
    drop(dropped);
    assert_eq!(store.latest().unwrap(), Some(first));

    // A large snapshot, written in chunks of every size class while an older one is being read.
    let (_, mut reader) = store.open(EntryId::new(1, 5)).unwrap();
    save(&store, &meta(1, 80), b"older by term");
    let large: Vec<u8> = (0..900_000_u32).map(|n| (n % 251) as u8).collect();
    let mut sink = store.create(&meta(2, 3)).unwrap();
    sink.write_all(&large[..10]).unwrap();
    sink.write_all(&large[10..600_000]).unwrap();
    sink.write_all(&large[600_000..600_001]).unwrap();
    sink.write_all(&large[600_001..]).unwrap();
    sink.finish().unwrap();
    save(&store, &meta(2, 4), b"");
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).expect("an open reader should outlive the removal");
    assert_eq!(bytes, b"first");
    drop(reader);

    // Two are kept: the newest by term, then index.
    drop(store);
    let store = open();
    assert_eq!(store.latest().unwrap().map(|meta| meta.last), Some(EntryId::new(2, 4)));
    assert_eq!(read(&store, EntryId::new(2, 3)), large);
    assert_eq!(read(&store, EntryId::new(2, 4)), b"");
    for removed in [EntryId::new(1, 80), EntryId::new(1, 5), EntryId::new(9, 9)] {
        assert!(matches!(store.open(removed), Err(StorageError::NoSnapshot { .. })));
    }
    // Of two snapshots with the same last entry, the later one wins.
    save(&store, &meta(2, 4), b"again");
    assert_eq!(read(&store, EntryId::new(2, 4)), b"again");
    // Removal deletes every version, and is idempotent.
    store.remove(EntryId::new(2, 4)).unwrap();
    store.remove(EntryId::new(2, 4)).expect("a no-op should succeed");
    drop(store);
    let store = open();
    assert!(matches!(store.open(EntryId::new(2, 4)), Err(StorageError::NoSnapshot { .. })));
    let newest = store.latest().unwrap().map(|meta| meta.last);
    assert_ne!(newest, Some(EntryId::new(2, 4)));
}

/// If a snapshot that a user restored fails to commit, the server depends on an earlier one until it takes a newer one.
/// Meanwhile any number of incoming snapshots may be stored and rejected.
fn assert_current_snapshot_is_kept(store: &dyn SnapshotStore) {
    save(store, &meta(5, 1000), b"left");
    save(store, &meta(4, 90), b"state");
    for index in [2000, 2001] {
        save(store, &meta(6, index), b"refused");
        store.remove(EntryId::new(6, index)).unwrap();
        assert_eq!(read(store, EntryId::new(4, 90)), b"state");
    }
    save(store, &meta(6, 2002), b"taken");
    save(store, &meta(6, 2003), b"and the next");
    for removed in [EntryId::new(5, 1000), EntryId::new(4, 90)] {
        assert!(matches!(store.open(removed), Err(StorageError::NoSnapshot { .. })));
    }
}

#[test]
fn incoming_snapshot_does_not_evict_current_one() {
    assert_current_snapshot_is_kept(&MemorySnapshots::default());
    let dir = tempfile::tempdir().unwrap();
    let data = DataDirectory::open(dir.path().join("data")).unwrap();
    assert_current_snapshot_is_kept(&data.snapshots(2).unwrap());
}

#[test]
fn memory_snapshots_conform() {
    let store = MemorySnapshots::default();
    snapshots_conform(|| store.clone());
}

#[test]
fn file_snapshots_conform() {
    run_in_own_process!();
    let dir = tempfile::tempdir().unwrap();
    snapshots_conform(|| {
        let path = dir.path().join("data");
        DataDirectory::open(path).unwrap().snapshots(2).unwrap()
    });
}

fn copy_example() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join("snapshots");
    for snapshot in fs::read_dir(example).unwrap() {
        let snapshot = snapshot.unwrap();
        let to = dir.path().join(snapshot.file_name());
        fs::create_dir(&to).unwrap();
        for file in fs::read_dir(snapshot.path()).unwrap() {
            let file = file.unwrap();
            fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
    }
    dir
}

/// Written by hashicorp/raft itself.
#[test]
fn reads_hashicorp_raft_snapshots() {
    let example = copy_example();
    let store = FileSnapshots::open(example.path(), 5).unwrap();
    let latest = store.latest().unwrap().unwrap();
    assert_eq!(latest.last, EntryId::new(8, 9000), "the unfinished snapshot 8-10000 should be ignored");
    let (meta, mut reader) = store.open(EntryId::new(7, 42)).unwrap();
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    assert_eq!((meta.size, bytes.len(), meta.configuration_index), (12, 12, LogIndex(3)));
    let servers = meta.configuration.servers();
    assert_eq!(servers[0], Server::voter("n1", "127.0.0.1:8300"));
    assert_eq!((servers[2].id.as_str(), servers[2].suffrage), ("n3 <&> é", Suffrage::Nonvoter));
    assert!(!example.path().join("8-10000-1795176681956.tmp").exists(), "leftovers should be deleted");
}

#[test]
fn writes_snapshots_byte_identical_to_hashicorp_raft() {
    let example = copy_example();
    let name = "7-42-1795176681949";
    let go_store = FileSnapshots::open(example.path(), 5).unwrap();
    let (meta, mut reader) = go_store.open(EntryId::new(7, 42)).unwrap();
    let mut state = Vec::new();
    reader.read_to_end(&mut state).unwrap();

    let dir = tempfile::tempdir().unwrap();
    let rust_store = FileSnapshots::open(dir.path(), 5).unwrap().with_clock(|| 1_795_176_681_949);
    save(&rust_store, &meta, &state);
    for file in ["meta.json", "state.bin"] {
        let written = fs::read(dir.path().join(name).join(file)).unwrap();
        let expected = fs::read(example.path().join(name).join(file)).unwrap();
        assert_eq!(String::from_utf8_lossy(&written), String::from_utf8_lossy(&expected));
    }
}

#[test]
fn metadata_is_case_insensitive_and_skipped_if_malformed() {
    let example = copy_example();
    let file = example.path().join("8-9000-1795176681952").join("meta.json");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("\"Index\"", "\"inDEX\"").replace("\"CRC\"", "\"More\":{},\"crc\""))
        .unwrap();
    let store = FileSnapshots::open(example.path(), 5).unwrap();
    let latest = || store.latest().unwrap().unwrap().last;
    assert_eq!(latest(), EntryId::new(8, 9000));
    for malformed in
        ["", "{", "[]", "{\"Version\":1}", &text.replace("\"Version\":1", "\"Version\":7"), &text[..300]]
    {
        fs::write(&file, malformed).unwrap();
        assert_eq!(latest(), EntryId::new(7, 42), "{malformed}");
    }
    fs::write(example.path().join("a file"), "not a directory").unwrap();
    assert_eq!(latest(), EntryId::new(7, 42));
}

/// A file system whose root is read-only and cannot be synced.
#[derive(Debug)]
struct UnsyncableRoot(MemoryFileSystem, io::ErrorKind);

impl FileSystem for UnsyncableRoot {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.0.list(path)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.0.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.0.open(path)
    }

    fn reader(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        self.0.reader(path)
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.0.file_len(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        if path == Path::new("/") { Err(self.1.into()) } else { self.0.sync_dir(path) }
    }

    fn try_lock(&self, path: &Path) -> io::Result<Option<Box<dyn LockGuard>>> {
        self.0.try_lock(path)
    }
}

#[test]
fn first_start_tolerates_unsyncable_root() {
    for (kind, starts) in [
        (io::ErrorKind::InvalidInput, true),
        (io::ErrorKind::Unsupported, true),
        (io::ErrorKind::ReadOnlyFilesystem, true),
        (io::ErrorKind::Other, false),
    ] {
        let fs = Arc::new(UnsyncableRoot(MemoryFileSystem::new(), kind));
        let opened = DataDirectory::open_on(fs, "/disk/data").and_then(|data| data.snapshots(2));
        assert_eq!(opened.is_ok(), starts, "{kind}: {opened:?}");
    }
}
