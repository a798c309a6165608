//! What our logs do beyond the contract of `LogStore`: they validate writes, compact at once and keep the commit index.

use std::fs;

use proptest::prelude::*;
use raft::core::{HardState, Write};
use raft::storage::{FileLog, LogOptions, LogStore, MemoryLog, StdFileSystem, StorageError};
use raft::{Incarnation, LogIndex, Term};

use crate::support::storage::{
    append, command, compact, disk, expected_states, open_log, open_log_with, reset, segment_layouts, vote,
    write_script,
};

fn assert_rejects_invalid_writes<L: LogStore>(open: impl Fn() -> L) {
    let mut log = open();
    log.recover().unwrap();
    log.write(&[vote(8, "a"), append(8, 1..=20, 20)]).unwrap();
    drop(log);
    for invalid in [
        append(8, 22..=22, 1),
        append(8, 20..=20, 1),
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

#[test]
fn invalid_write_is_rejected_and_changes_nothing() {
    let log = MemoryLog::new();
    assert_rejects_invalid_writes(|| log.clone());
    for options in segment_layouts() {
        let fs = disk();
        assert_rejects_invalid_writes(|| open_log_with(&fs, options));
    }
}

#[test]
fn restart_keeps_every_compaction_and_commit_index() {
    let calls = write_script();
    for options in segment_layouts() {
        let fs = disk();
        for (number, expected) in expected_states(&calls).iter().enumerate() {
            let mut log = open_log_with(&fs, options);
            assert_eq!(&log.recover().unwrap(), expected);
            if let Some(call) = calls.get(number) {
                log.write(call).unwrap();
            }
        }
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
