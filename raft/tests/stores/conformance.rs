//! Our stores and the simplest valid ones pass the conformance suites. For a broken store, they name the rule.

use std::io::Read;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use raft::core::{EntryKind, SnapshotMeta, Write};
use raft::storage::{
    DataDirectory, LogStore, MemoryLog, MemorySnapshots, Recovered, SnapshotSink, SnapshotStore, StorageError,
};
use raft::testing::{log_store_conformance, snapshot_store_conformance};
use raft::{EntryId, Incarnation, LogIndex};

use crate::support::run_in_own_process;
use crate::support::storage::{disk, open_log_with, segment_layouts};

#[test]
fn memory_stores_conform() {
    let (log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    log_store_conformance(|| log.clone());
    snapshot_store_conformance(|| snapshots.clone());
}

#[test]
fn file_log_conforms_on_a_simulated_disk() {
    for options in segment_layouts() {
        let fs = disk();
        log_store_conformance(|| open_log_with(&fs, options));
    }
}

#[test]
fn file_log_conforms_on_a_real_disk() {
    run_in_own_process!();
    for options in segment_layouts() {
        let dir = tempfile::tempdir().unwrap();
        log_store_conformance(|| DataDirectory::open(dir.path()).unwrap().log(options).unwrap());
    }
}

#[test]
fn file_snapshots_conform() {
    run_in_own_process!();
    let dir = tempfile::tempdir().unwrap();
    snapshot_store_conformance(|| DataDirectory::open(dir.path()).unwrap().snapshots(2).unwrap());
}

#[track_caller]
fn assert_complains(complaint: &str, suite: impl FnOnce()) {
    let Err(panic) = catch_unwind(AssertUnwindSafe(suite)) else { panic!("expected {complaint:?}") };
    let message = match panic.downcast_ref::<String>() {
        Some(formatted) => formatted.as_str(),
        None => panic.downcast_ref::<&str>().expect("a message"),
    };
    assert!(message.contains(complaint), "expected {complaint:?}, got {message:?}");
}

type Edit = fn(&mut Write);

/// Changes each write before it stores it.
#[derive(Clone)]
struct EditedLog(MemoryLog, Edit);

impl LogStore for EditedLog {
    fn recover(&mut self) -> Result<Recovered, StorageError> {
        self.0.recover()
    }

    fn write(&mut self, writes: &[Write]) -> Result<(), StorageError> {
        let mut writes = writes.to_vec();
        writes.iter_mut().for_each(self.1);
        self.0.write(&writes)
    }
}

fn check_edited_log(edit: Edit) {
    let log = EditedLog(MemoryLog::new(), edit);
    log_store_conformance(|| log.clone());
}

#[test]
fn log_need_not_compact_or_store_the_commit_index() {
    check_edited_log(|write| write.compact_through = None);
    check_edited_log(|write| write.commit = None);
}

#[test]
fn log_suite_names_the_broken_rule() {
    let defects: [(&str, Edit); 8] = [
        ("the hard state must be the last one written (after a vote,", |write| write.hard_state = None),
        ("the hard state must be", |write| {
            if let Some(hard_state) = &mut write.hard_state {
                hard_state.incarnation = Incarnation::BOOTSTRAP;
            }
        }),
        ("and no others (after a truncation,", |write| write.truncate_from = None),
        ("a write that resets and appends must succeed", |write| write.reset_to = None),
        ("an entry must keep every field", |write| {
            for entry in &mut write.entries {
                entry.extensions.clear();
            }
        }),
        ("must keep its `raw_cluster_id`", |write| {
            for entry in &mut write.entries {
                if let EntryKind::Configuration(configuration) = &mut entry.kind {
                    *configuration = configuration.clone().with_raw_cluster_id(0);
                }
            }
        }),
        ("or an entry up to `compact_through`", |write| {
            if let Some(through) = &mut write.compact_through {
                through.index = through.index.next();
            }
        }),
        ("the commit index must not exceed", |write| write.commit = write.commit.map(LogIndex::next)),
    ];
    for (complaint, edit) in defects {
        assert_complains(complaint, || check_edited_log(edit));
    }
    assert_complains("after a vote, and a restart", || log_store_conformance(MemoryLog::new));
}

#[derive(Clone, Copy, PartialEq)]
enum Defect {
    DropsHistory,
    ShowsUnfinished,
    KeepsOne,
    NeverRemoves,
    SkipsBytes,
    WrongChecksum,
    AlwaysApplied,
    ForgetsPromise,
}

/// Without a defect, it keeps every snapshot and supports nothing optional.
#[derive(Clone)]
struct PlainSnapshots(MemorySnapshots, Option<Defect>);

impl PlainSnapshots {
    fn check(defect: Option<Defect>) {
        let store = Self(MemorySnapshots::new(usize::MAX), defect);
        snapshot_store_conformance(|| store.clone());
    }

    fn has(&self, defect: Defect) -> bool {
        self.1 == Some(defect)
    }
}

impl SnapshotStore for PlainSnapshots {
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        let mut meta = meta.clone();
        if self.has(Defect::DropsHistory) {
            meta.configuration = meta.configuration.with_history(None);
        }
        if self.has(Defect::ShowsUnfinished) {
            self.0.create(&meta)?.finish()?;
        }
        self.0.create(&meta)
    }

    fn latest(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        self.0.latest()
    }

    fn open(&self, last: EntryId) -> Result<(SnapshotMeta, Box<dyn Read + Send>), StorageError> {
        if self.has(Defect::KeepsOne) && self.latest()?.is_some_and(|latest| latest.last != last) {
            return Err(StorageError::NoSnapshot { last });
        }
        self.0.open(last)
    }

    fn remove(&self, last: EntryId) -> Result<(), StorageError> {
        if self.has(Defect::NeverRemoves) { Ok(()) } else { self.0.remove(last) }
    }

    fn resume(&self, meta: &SnapshotMeta, _: u64) -> Result<(Box<dyn SnapshotSink>, u64), StorageError> {
        Ok((self.create(meta)?, u64::from(self.has(Defect::SkipsBytes))))
    }

    fn checksum(&self, _: EntryId) -> Result<Option<u64>, StorageError> {
        Ok(self.has(Defect::WrongChecksum).then_some(0))
    }

    fn is_applied(&self, _: EntryId) -> bool {
        self.has(Defect::AlwaysApplied)
    }

    fn store_promise(&self, _: Duration) -> Result<bool, StorageError> {
        Ok(self.has(Defect::ForgetsPromise))
    }
}

#[test]
fn snapshot_store_may_keep_everything_and_support_nothing_optional() {
    PlainSnapshots::check(None);
}

#[test]
fn snapshot_suite_names_the_broken_rule() {
    for (complaint, defect) in [
        ("must keep its `history`", Defect::DropsHistory),
        ("an unfinished snapshot must be invisible", Defect::ShowsUnfinished),
        ("the two newest snapshots must be kept", Defect::KeepsOne),
        ("`remove` must remove every snapshot", Defect::NeverRemoves),
        ("must start at offset zero", Defect::SkipsBytes),
        ("must be the CRC-64", Defect::WrongChecksum),
        ("`is_applied` must be false", Defect::AlwaysApplied),
        ("`load_promise` must return the last value", Defect::ForgetsPromise),
    ] {
        assert_complains(complaint, || PlainSnapshots::check(Some(defect)));
    }
    assert_complains("must survive a restart", || snapshot_store_conformance(MemorySnapshots::default));
}
