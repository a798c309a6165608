//! Reads the history of a log that may be damaged.
//!
//! A missing frame may have begun a term or truncated entries. So each run of valid frames gives a history of its own,
//! and only a commit index in the same run applies to it.

use raft_types::{EntryId, History, LogIndex};

use super::super::fs::read_file;
use super::record::{Reader, Record};
use super::{FileLog, frame, recovery, segment_path};
use crate::core::landmark;

#[derive(Default)]
struct Runs {
    committed: Vec<History>,
    current: History,
    commit: LogIndex,
}

impl FileLog {
    /// Returns the committed part of each run, and all of the last one. Skips whatever cannot be read.
    pub(crate) fn salvage(&self) -> (Vec<History>, History) {
        let mut runs = Runs::default();
        let mut expected = 0;
        for sequence in recovery::existing_sequences(&*self.fs, &self.directory).unwrap_or_default() {
            let Ok(bytes) = read_file(&*self.fs, &segment_path(&self.directory, sequence)) else { continue };
            if std::mem::replace(&mut expected, sequence + 1) != sequence {
                runs.end_run();
            }
            runs.read_segment(&bytes, sequence);
        }
        let last = runs.current.clone();
        runs.end_run();
        (runs.committed, last)
    }
}

impl Runs {
    fn read_segment(&mut self, bytes: &[u8], sequence: u64) {
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        let mut offset = frame::PREAMBLE_LEN;
        while offset < end {
            let rest = &bytes[offset..];
            let Ok(frame) = frame::read(rest, sequence, offset as u64) else {
                self.end_run();
                offset += frame::invalid_length(rest, sequence, offset as u64);
                continue;
            };
            let mut records = Reader::new(rest, frame.body);
            while let Ok(Some(record)) = records.next() {
                self.apply(record, sequence);
            }
            offset += frame.length;
        }
    }

    fn apply(&mut self, record: Record, sequence: u64) {
        match record {
            Record::Reset(_) => *self = Self::default(),
            // The log was rewritten.
            Record::Start(start) if start.first_segment == sequence => *self = Self::default(),
            // The previous segment has lost its end.
            Record::Start(start) if start.last != self.current.last().index => self.end_run(),
            Record::Truncate(from) => self.truncate_after(from.previous()),
            Record::Commit(index) => self.commit = index,
            Record::Entry(entry) => {
                landmark::append(&mut self.current, entry.id, &entry.kind, &entry.extensions);
            }
            Record::HardState(_) | Record::Compact { .. } | Record::Start(_) => {}
        }
    }

    fn truncate_after(&mut self, index: LogIndex) {
        let index = index.min(self.current.last().index);
        let last = self.current.mark_at(index).map(|(term, _)| EntryId { term, index });
        self.current.truncate_after(last.unwrap_or_default());
    }

    fn end_run(&mut self) {
        let commit = std::mem::take(&mut self.commit);
        self.truncate_after(commit);
        self.committed
            .extend(Some(std::mem::take(&mut self.current)).filter(|it| it.last().index > LogIndex::ZERO));
    }
}
