//! The conformance suite for log stores.

use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use raft_types::{EntryId, Incarnation, LogIndex, Term};

use super::common::{assert_same_identity, joint_configuration, succeed};
use crate::core::{Entry, EntryKind, HardState, Write, WriteId};
use crate::storage::{LogReader, LogStore, MemoryLog, Recovered, StorageError};

/// Checks that a [`LogStore`] keeps its contract. Call it from a test.
///
/// Each call of `open` must open the same storage, as a restarted process would, and the storage must be empty at
/// first. The suite drops a store before it opens the next.
///
/// | subject | rule |
/// |---|---|
/// | writes | they apply in order, through `write` and `take`, and so do the fields of each |
/// | hard state | the term, the vote and the incarnation survive a restart |
/// | entries | every field survives, including a configuration's `raw_cluster_id`, which `==` ignores |
/// | compaction | it may drop fewer entries than allowed, but not more. [`Recovered::base`] is the last one dropped |
/// | commit index | it may be lower than the one written, but not higher. A reset clears it |
/// | optional methods | `recover_lazily`, its [`LogReader`] and `rewrite` agree with the writes |
///
/// The suite cannot cut the power or fail a disk, so it does not notice a missing sync or an ignored I/O error.
///
/// # Panics
/// If the store breaks a rule. The message names the rule and the last write.
///
/// # Examples
/// ```
/// use raft::storage::{DataDirectory, LogOptions};
///
/// let folder = tempfile::tempdir().unwrap();
/// raft::testing::log_store_conformance(|| {
///     // Open your store here.
///     DataDirectory::open(folder.path()).unwrap().log(LogOptions::default()).unwrap()
/// });
/// ```
pub fn log_store_conformance<L: LogStore>(mut open: impl FnMut() -> L) {
    let mut model = Model::default();
    let mut running = restart(&mut open, &mut model, "in a new store");
    // Frequent restarts show which write was lost. Rare ones show mistakes in what a store keeps in memory.
    for (calls_per_start, by_value) in [(1, false), (3, true), (5, false)] {
        let script = Script { start: model.state().last() };
        for (number, (what, writes)) in script.calls().into_iter().enumerate() {
            model.apply(&writes);
            running.write(writes, by_value, what);
            running.check_reader(&mut model, what);
            if (number + 1) % calls_per_start == 0 {
                drop(running);
                running = restart(&mut open, &mut model, &format!("after {what}, and a restart"));
            }
        }
    }

    match running.store.rewrite(&model.state()) {
        Err(StorageError::Io { source, .. }) if source.kind() == ErrorKind::Unsupported => {}
        result => succeed("`rewrite`, if it is supported,", result),
    }
    let writes = vec![Script { start: model.state().last() }.append(0, 1..=2, 20)];
    model.apply(&writes);
    running.write(writes, false, "an append that follows `rewrite`");
    drop(running);
    restart(&mut open, &mut model, "after `rewrite`, an append and a restart");
}

/// Opens the store twice, because a server recovers it only once.
fn restart<L: LogStore>(open: &mut impl FnMut() -> L, model: &mut Model, when: &str) -> Running<L> {
    let recovered = succeed(format_args!("`recover` ({when})"), open().recover());
    model.check(&recovered, when);

    let when = format!("{when}, with `recover_lazily`");
    let mut store = open();
    let lazy = succeed(format_args!("recovery ({when})"), store.recover_lazily(100));
    let reader = lazy.reader();
    model.check(&succeed(format_args!("`LogReader::read` ({when})"), lazy.load()), &when);
    Running { store, reader, writes: 0 }
}

/// A store between two restarts.
struct Running<L> {
    store: L,
    reader: Option<Arc<dyn LogReader>>,
    writes: u64,
}

impl<L: LogStore> Running<L> {
    fn write(&mut self, mut writes: Vec<Write>, by_value: bool, what: &str) {
        for write in &mut writes {
            self.writes += 1;
            write.id = WriteId(self.writes);
        }
        let result = if by_value { self.store.take(writes) } else { self.store.write(&writes) };
        succeed(what, result);
    }

    fn check_reader(&self, model: &mut Model, what: &str) {
        let Some(reader) = &self.reader else { return };
        let state = model.state();
        let (from, through) = (model.compacted.max(state.base.index).next(), state.commit);
        if from > through {
            return;
        }
        let when = format!("in `LogReader::read({from}, {through})` after {what}");
        let found = succeed(format_args!("reading ({when})"), reader.read(from, through));
        let count = found.len() as u64;
        assert!(
            (1..=through.0 - from.0 + 1).contains(&count),
            "a reader must return at least one entry and none after `through`, but returned {count} ({when})"
        );
        let skipped = state.entries.partition_point(|entry| entry.id.index < from);
        assert_same_entries(&found, &state.entries[skipped..][..found.len()], &when);
    }
}

/// What the store may hold.
#[derive(Default)]
struct Model {
    /// Never compacted, because a store may keep more than it must.
    log: MemoryLog,
    /// The last entry that the store may drop.
    compacted: LogIndex,
}

impl Model {
    fn state(&mut self) -> Recovered {
        self.log.recover().expect("a log in memory is readable")
    }

    fn apply(&mut self, writes: &[Write]) {
        for mut write in writes.iter().cloned() {
            if write.reset_to.is_some() {
                self.compacted = LogIndex::ZERO;
            }
            if let Some(through) = write.compact_through.take() {
                self.compacted = through.index;
            }
            self.log.write(&[write]).expect("the suite's writes are valid");
        }
    }

    fn check(&mut self, found: &Recovered, when: &str) {
        let written = self.state();
        assert_eq!(
            found.hard_state, written.hard_state,
            "the hard state must be the last one written ({when})"
        );

        let mut expected = written.entries.as_slice();
        if found.base != written.base {
            let position = expected.iter().position(|entry| entry.id == found.base);
            let Some(position) = position.filter(|_| found.base.index <= self.compacted) else {
                panic!(
                    "`base` must be {}, or an entry up to `compact_through` (index {}), but is {} ({when})",
                    written.base, self.compacted, found.base
                );
            };
            expected = &expected[position + 1..];
        }
        assert_same_entries(&found.entries, expected, when);

        assert!(
            found.commit <= written.commit,
            "the commit index must not exceed {}, the highest one written since the last reset, but is {} ({when})",
            written.commit,
            found.commit
        );
    }
}

fn assert_same_entries(found: &[Entry], written: &[Entry], when: &str) {
    let ids =
        |entries: &[Entry]| entries.iter().map(|entry| entry.id.to_string()).collect::<Vec<_>>().join(" ");
    assert_eq!(ids(found), ids(written), "the log must hold the entries written, and no others ({when})");
    for (found, written) in found.iter().zip(written) {
        assert_eq!(found, written, "an entry must keep every field ({when})");
        if let (EntryKind::Configuration(found), EntryKind::Configuration(written)) =
            (&found.kind, &written.kind)
        {
            assert_same_identity(found, written, when);
        }
    }
}

/// Builds writes whose terms and indexes count from `start`, so that the script can be repeated on one log.
struct Script {
    start: EntryId,
}

impl Script {
    /// Returns calls of [`LogStore::write`] that cover every operation, each with a description.
    fn calls(&self) -> Vec<(&'static str, Vec<Write>)> {
        let none = Write::default;
        let commit = |index, write| Write { commit: Some(self.id(0, index).index), ..write };
        let compact =
            |term, index| commit(index, Write { compact_through: Some(self.id(term, index)), ..none() });
        let truncate = |from, write| Write { truncate_from: Some(self.id(0, from).index), ..write };
        let reset = |term, index, write| Write { reset_to: Some(self.id(term, index)), ..write };
        let vote = |term, candidate: Option<&str>, write| {
            let (term, incarnation) = (self.id(term, 0).term, Incarnation(term));
            Write {
                hard_state: Some(HardState { term, voted_for: candidate.map(Into::into), incarnation }),
                ..write
            }
        };
        vec![
            ("a vote", vec![vote(1, Some("a"), none())]),
            ("an append of every kind of entry", vec![self.every_kind()]),
            (
                "two appends in one call",
                vec![self.append(1, 5..=5, 700), commit(3, self.append(1, 6..=9, 30))],
            ),
            ("a call without writes", vec![]),
            ("an empty write", vec![none()]),
            ("a new term without a vote", vec![vote(2, None, self.append(2, 10..=14, 50))]),
            ("a truncation", vec![truncate(13, none())]),
            (
                "a write that truncates and appends",
                vec![vote(3, Some("c"), none()), truncate(4, self.append(3, 4..=7, 40))],
            ),
            ("an append with a commit index", vec![commit(7, self.append(3, 8..=20, 60))]),
            ("a compaction", vec![compact(3, 6), commit(8, self.append(3, 21..=21, 1))]),
            (
                "a truncation and a compaction",
                vec![vote(4, None, truncate(9, self.append(4, 9..=12, 40))), compact(3, 8)],
            ),
            ("an append to a compacted log", vec![commit(11, self.append(4, 13..=13, 10))]),
            (
                "a write that resets and appends",
                vec![vote(5, None, reset(5, 1000, self.append(5, 1001..=1003, 100)))],
            ),
            ("an append and a compaction of it", vec![self.append(5, 1004..=1030, 25), compact(5, 1020)]),
            ("a compaction of every entry", vec![compact(5, 1030)]),
            ("an append to an empty log", vec![vote(6, None, self.append(6, 1031..=1033, 600))]),
            ("a reset to an earlier index", vec![reset(6, 50, none())]),
            (
                "a vote and an append",
                vec![vote(7, Some("b"), none()), commit(53, self.append(7, 51..=55, 33))],
            ),
        ]
    }

    fn id(&self, term: u64, index: u64) -> EntryId {
        EntryId { term: Term(self.start.term.0 + term), index: LogIndex(self.start.index.0 + index) }
    }

    fn append(&self, term: u64, indexes: RangeInclusive<u64>, length: usize) -> Write {
        let mut write = Write::default();
        for index in indexes {
            let data = Bytes::from(vec![index as u8; length]);
            write.entries.push(Entry::new(self.id(term, index), EntryKind::Command, data));
        }
        write
    }

    fn every_kind(&self) -> Write {
        let configuration = EntryKind::Configuration(joint_configuration());
        let mut write = Write::default();
        for (index, kind) in
            (1..).zip([configuration, EntryKind::Noop, EntryKind::Barrier, EntryKind::Command])
        {
            let extensions = Bytes::from_static(b"\0\xff opaque");
            write.entries.push(Entry { extensions, ..Entry::new(self.id(1, index), kind, Bytes::new()) });
        }
        write
    }
}
