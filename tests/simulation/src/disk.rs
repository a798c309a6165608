//! A server's disk: durable state and pending writes.
//!
//! [`Disk`] models what must be durable, and the invariants are checked against it. The real stores ([`files`]) run
//! underneath. They are read back at every start and must match the model, with or without the whole interrupted batch.
//! Without the stores the model itself acts as the disk, which is faster and lets planted defects alter what a restart
//! recovers.

pub mod files;

use std::collections::VecDeque;

use raft::core::{Entry, EntryKind, HardState, SnapshotMeta, Write, WriteId};
use raft::storage::StorageError;
use raft::{Configuration, EntryId, LogIndex, ServerId, Term, Time};
use rand::RngExt;

use self::files::Files;
use crate::machine::Snapshot;
use crate::mutant::Mutant;
use crate::random::{Random, chance};

/// A log rebuilt from a core's writes. Each server has one for its in-memory log and one for its durable log.
#[derive(Clone, Debug, Default)]
pub struct LogImage {
    /// The entry before the first one.
    pub base: EntryId,
    /// Consecutive entries.
    pub entries: VecDeque<Entry>,
    /// The highest commit index that a write carried.
    pub commit: LogIndex,
}

impl LogImage {
    /// The last entry.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.entries.back().map_or(self.base, |entry| entry.id)
    }

    /// The term at an index, if the log contains it.
    #[must_use]
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.get(index).map(|entry| entry.id.term)
    }

    /// The entry at an index, if the log contains it.
    #[must_use]
    pub fn get(&self, index: LogIndex) -> Option<&Entry> {
        let offset = index.0.checked_sub(self.base.index.0 + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Whether the log contains this entry or has compacted its index.
    #[must_use]
    pub fn holds(&self, id: EntryId) -> bool {
        id.index < self.base.index || self.term_at(id.index) == Some(id.term)
    }

    /// Whether the log contains this entry.
    #[must_use]
    pub fn lists(&self, id: EntryId) -> bool {
        self.get(id.index).is_some_and(|entry| entry.id == id)
    }

    /// The newest configuration in the log or, failing that, in the snapshot.
    #[must_use]
    pub fn configuration(&self, snapshot: Option<&SnapshotMeta>) -> (LogIndex, Configuration) {
        let logged = self.entries.iter().rev().find_map(|entry| match &entry.kind {
            EntryKind::Configuration(configuration) => Some((entry.id.index, configuration.clone())),
            EntryKind::Command | EntryKind::Noop | EntryKind::Barrier => None,
        });
        let stored = snapshot.map(|meta| (meta.configuration_index, meta.configuration.clone()));
        match (logged, stored) {
            (Some(logged), Some(stored)) if stored.0 > logged.0 => stored,
            (Some(logged), _) => logged,
            (None, stored) => stored.unwrap_or_default(),
        }
    }

    /// Applies the log operations of a write.
    ///
    /// # Errors
    /// If the write would leave a gap or remove entries that the log does not contain.
    pub fn apply(&mut self, write: &Write) -> Result<(), String> {
        if let Some(base) = write.reset_to {
            self.base = base;
            self.entries.clear();
            self.commit = LogIndex::ZERO;
        }
        if let Some(from) = write.truncate_from {
            if from <= self.base.index {
                return Err(format!("truncates from {from}, but the log starts after {}", self.base));
            }
            while self.last().index >= from && self.entries.pop_back().is_some() {}
        }
        for entry in &write.entries {
            if entry.id.index != self.last().index.next() || entry.id.term < self.last().term {
                return Err(format!("writes {} after {}", entry.id, self.last()));
            }
            self.entries.push_back(entry.clone());
        }
        if let Some(through) = write.compact_through {
            if through.index > self.last().index {
                return Err(format!("compacts through {through}, but the log ends at {}", self.last()));
            }
            while self.base.index < through.index {
                self.base = self.entries.pop_front().expect("the log reaches the compaction index").id;
            }
        }
        self.commit = self.commit.max(write.commit.unwrap_or_default());
        Ok(())
    }
}

/// One server's disk.
#[derive(Debug, Default)]
pub struct Disk {
    /// Durable term and vote.
    pub hard_state: HardState,
    /// The durable log.
    pub log: LogImage,
    /// Durable snapshots, oldest first.
    pub snapshots: Vec<Snapshot>,
    /// The snapshot that represents a checkpoint.
    pub checkpoint: Option<EntryId>,
    /// Pending writes, which a crash may lose.
    pub queue: VecDeque<Write>,
    /// When the last pending write completes.
    pub busy_until: Time,
    /// Writes are slowed down until this time.
    pub slow_until: Time,
    /// Added to the time of every write.
    pub sync_delay: std::time::Duration,
    /// When the last scheduled sync begins, on a disk that is permanently slow.
    pub sync_begins: Time,
    /// Whether the device has failed. It then completes no writes.
    pub failed: bool,
    /// The real stores; `None` if this model acts as the disk.
    pub files: Option<Files>,
    /// A snapshot that is being written.
    pub writing: Option<Snapshot>,
    /// An interrupted batch. Either all or none of its writes reached the disk.
    doubtful: Vec<Write>,
    /// Snapshots that may or may not be on the disk.
    doubtful_snapshots: Vec<Snapshot>,
}

/// The result of opening a disk.
#[derive(Debug)]
pub enum Start {
    /// The recovered state matches the model.
    Sound,
    /// The store detected corruption.
    Refused(StorageError),
}

impl Disk {
    /// Copies the durable state. With real stores the server must be down, so that the files do not change meanwhile.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self {
            hard_state: self.hard_state.clone(),
            log: self.log.clone(),
            snapshots: self.snapshots.clone(),
            checkpoint: self.checkpoint,
            files: self.files.as_ref().map(Files::image),
            doubtful: self.doubtful.clone(),
            doubtful_snapshots: self.doubtful_snapshots.clone(),
            ..Self::default()
        }
    }

    /// The newest snapshot.
    #[must_use]
    pub fn newest(&self) -> Option<&Snapshot> {
        self.snapshots.last()
    }

    /// Whether the disk has failed or its next write may fail.
    #[must_use]
    pub fn is_doomed(&self) -> bool {
        self.failed || self.files.as_ref().is_some_and(Files::is_armed)
    }

    /// Stores a snapshot durably, retaining at most three. Returns `None` if the disk failed.
    ///
    /// # Errors
    /// If the store fails on a healthy disk.
    pub fn store(&mut self, mut snapshot: Snapshot) -> Result<Option<SnapshotMeta>, String> {
        if let Some(files) = &mut self.files {
            let Some(meta) = files.store(&snapshot)? else {
                self.doubtful_snapshots.push(snapshot);
                return Ok(None);
            };
            snapshot.meta = meta;
        }
        let meta = snapshot.meta.clone();
        self.keep(snapshot);
        Ok(Some(meta))
    }

    fn keep(&mut self, snapshot: Snapshot) {
        let stored = snapshot.meta.last;
        self.snapshots.retain(|known| known.meta.last != stored);
        self.snapshots.push(snapshot);
        self.snapshots.sort_by_key(|snapshot| snapshot.meta.last);
        if self.snapshots.len() > files::RETAIN {
            // Never drop the snapshot that was just stored.
            self.snapshots.remove(usize::from(self.snapshots[0].meta.last == stored));
        }
    }

    /// Removes a snapshot durably. Returns false if the disk failed, in which case the snapshot may still exist.
    pub fn remove(&mut self, last: EntryId) -> bool {
        let removed = self.files.as_mut().is_none_or(|files| files.remove(last));
        let (gone, kept) =
            std::mem::take(&mut self.snapshots).into_iter().partition(|snapshot| snapshot.meta.last == last);
        self.snapshots = kept;
        if !removed {
            self.doubtful_snapshots.extend::<Vec<Snapshot>>(gone);
        }
        removed
    }

    /// Snapshots that may or may not be on the disk.
    #[must_use]
    pub fn doubtful_snapshots(&self) -> &[Snapshot] {
        &self.doubtful_snapshots
    }

    /// Reads a snapshot; `None` if there is none at this entry.
    ///
    /// # Errors
    /// If the snapshot exists but cannot be read.
    pub fn read_snapshot(&self, last: EntryId) -> Result<Option<Snapshot>, String> {
        match &self.files {
            Some(files) => files.read(last),
            None => Ok(self.snapshots.iter().find(|snapshot| snapshot.meta.last == last).cloned()),
        }
    }

    /// Makes all writes up to `through` durable with one sync. Returns false if the disk failed.
    ///
    /// # Errors
    /// If a write is inconsistent with the log, or the store rejects it.
    pub fn complete(&mut self, through: WriteId) -> Result<bool, String> {
        let count = self.queue.iter().take_while(|write| write.id <= through).count();
        let batch: Vec<Write> = self.queue.drain(..count).collect();
        if let Some(files) = &mut self.files
            && !files.write(&batch)?
        {
            self.doubtful = batch;
            self.failed = true;
            return Ok(false);
        }
        batch.iter().try_for_each(|write| self.make_durable(write))?;
        Ok(true)
    }

    fn make_durable(&mut self, write: &Write) -> Result<(), String> {
        if let Some(hard_state) = &write.hard_state {
            self.hard_state = hard_state.clone();
        }
        self.log.apply(write)
    }

    /// Simulates a process crash or power failure. A random prefix of the pending writes survives, the last one
    /// possibly in part. Returns true if a write was torn.
    ///
    /// # Errors
    /// If a write is inconsistent with the log.
    pub fn crash(&mut self, random: &mut Random) -> Result<bool, String> {
        let torn = if self.files.is_some() { self.crash_files(random)? } else { self.crash_model(random)? };
        self.queue.clear();
        self.writing = None;
        (self.busy_until, self.slow_until, self.failed) = (Time::ZERO, Time::ZERO, false);
        Ok(torn)
    }

    fn crash_model(&mut self, random: &mut Random) -> Result<bool, String> {
        let whole = random.random_range(0..=self.queue.len());
        let mut torn = false;
        for (position, mut write) in std::mem::take(&mut self.queue).into_iter().enumerate() {
            if position == whole && !write.entries.is_empty() && chance(random, 500) {
                let kept = random.random_range(0..write.entries.len());
                write.entries.truncate(kept);
                (write.compact_through, write.commit) = (None, None);
                self.make_durable(&write)?;
                torn = true;
            }
            if position >= whole {
                break;
            }
            self.make_durable(&write)?;
        }
        Ok(torn)
    }

    fn crash_files(&mut self, random: &mut Random) -> Result<bool, String> {
        let Some(files) = &mut self.files else { return Ok(false) };
        let count = random.random_range(0..=self.queue.len());
        let batch: Vec<Write> = self.queue.drain(..count).collect();
        let mut torn = false;
        if !self.failed && (!batch.is_empty() || self.writing.is_some()) {
            let durable = files.interrupt(random, &batch, self.writing.as_ref());
            self.doubtful_snapshots.extend(self.writing.take());
            torn = !durable;
            if durable {
                batch.iter().try_for_each(|write| {
                    if let Some(hard_state) = &write.hard_state {
                        self.hard_state = hard_state.clone();
                    }
                    self.log.apply(write)
                })?;
            } else {
                self.doubtful = batch;
            }
        }
        let power = chance(random, 700);
        files.crash(random, power);
        Ok(torn)
    }

    /// Recovers the stores and compares them with the model.
    ///
    /// # Errors
    /// If the recovered state differs from the acknowledged one.
    pub fn start(&mut self, random: &mut Random, id: &ServerId) -> Result<Start, String> {
        let Some(files) = &mut self.files else {
            self.drop_refuted();
            return Ok(Start::Sound);
        };
        let rotten = files.is_rotten();
        let found = match files.start(random, id) {
            Ok(found) => found,
            Err(error @ (StorageError::Corrupt { .. } | StorageError::Foreign { .. })) if rotten => {
                return Ok(Start::Refused(error));
            }
            Err(error) => return Err(format!("{id} fails to start: {error}")),
        };
        self.adopt_log(id, &found.recovered)?;
        self.drop_refuted();
        self.adopt_snapshot(id, found.snapshot)?;
        Ok(Start::Sound)
    }

    /// Drops snapshots that the log supersedes with entries of a newer term, as recovery does.
    fn drop_refuted(&mut self) {
        let end = self.log.last().index;
        let refuted = |snapshot: &Snapshot| {
            let last = snapshot.meta.last;
            self.log.term_at(last.index.min(end)).is_some_and(|term| term > last.term)
        };
        while self.snapshots.last().is_some_and(refuted) {
            self.snapshots.pop();
        }
    }

    fn adopt_log(&mut self, id: &ServerId, found: &raft::storage::Recovered) -> Result<(), String> {
        let doubtful = std::mem::take(&mut self.doubtful);
        if self.is(found) {
            return Ok(());
        }
        let promised = format!("{:?}, log {}..{}", self.hard_state, self.log.base, self.log.last());
        doubtful.iter().try_for_each(|write| self.make_durable(write))?;
        if self.is(found) {
            return Ok(());
        }
        let last = found.entries.last().map_or(found.base, |entry| entry.id);
        Err(format!(
            "{id} recovered {:?}, log {}..{last}; expected {promised}, with {} writes in flight",
            found.hard_state,
            found.base,
            doubtful.len()
        ))
    }

    fn is(&self, found: &raft::storage::Recovered) -> bool {
        self.hard_state == found.hard_state
            && self.log.base == found.base
            && self.log.commit == found.commit
            && self.log.entries.iter().eq(&found.entries)
    }

    fn adopt_snapshot(&mut self, id: &ServerId, found: Option<Snapshot>) -> Result<(), String> {
        let last = |snapshot: &Snapshot| snapshot.meta.last;
        let (newest, at) = (self.newest().map(last), found.as_ref().map(last));
        if at < newest {
            return Err(format!("{id} recovered a snapshot at {at:?}; expected {newest:?}"));
        }
        if let Some(found) = found {
            let same = |known: &&Snapshot| {
                known.meta.last == found.meta.last
                    && known.state.hash == found.state.hash
                    && known.state.values == found.state.values
                    && known.meta.configuration == found.meta.configuration
            };
            if !self.newest().iter().chain(&self.doubtful_snapshots.iter().collect::<Vec<_>>()).any(same) {
                return Err(format!("{id} recovered a snapshot at {at:?} that it never stored"));
            }
            self.keep(found);
        }
        // A snapshot that is missing now may reappear, because its removal may not be durable.
        self.doubtful_snapshots.retain(|snapshot| Some(snapshot.meta.last) > at);
        Ok(())
    }

    /// Checks that the real stores would recover the acknowledged state if power failed now and all unsynced data were
    /// lost.
    ///
    /// # Errors
    /// As [`Disk::start`].
    pub fn would_survive(&self, id: &ServerId) -> Result<(), String> {
        let mut copy = self.copy();
        let Some(files) = copy.files.as_mut().filter(|files| !files.is_rotten()) else { return Ok(()) };
        let found =
            files.after_power_failure(id).map_err(|error| format!("{id} would fail to start: {error}"))?;
        copy.adopt_log(id, &found.recovered)?;
        copy.drop_refuted();
        copy.adopt_snapshot(id, found.snapshot)
    }

    /// Applies a planted defect to the disk at a restart.
    pub fn spoil(&mut self, mutant: Mutant) {
        let kept = self.newest().map_or(LogIndex::ZERO, |snapshot| snapshot.meta.last.index);
        match mutant {
            Mutant::VoteForgotten => self.hard_state.voted_for = None,
            Mutant::TermForgotten => self.hard_state = HardState::default(),
            Mutant::TailForgotten => {
                for _ in 0..3 {
                    if self.log.last().index > kept {
                        self.log.entries.pop_back();
                    }
                }
            }
            Mutant::OldDisk => {
                while self.log.last().index > kept {
                    self.log.entries.pop_back();
                }
                self.hard_state = HardState { term: self.log.last().term, ..HardState::default() };
            }
            Mutant::ConfigurationForgotten => {
                for entry in &mut self.log.entries {
                    if matches!(entry.kind, EntryKind::Configuration(_)) {
                        entry.kind = EntryKind::Noop;
                    }
                }
            }
            Mutant::OutgoingForgotten => {
                for entry in &mut self.log.entries {
                    if let EntryKind::Configuration(configuration) = &mut entry.kind {
                        *configuration = configuration.leave_joint();
                    }
                }
            }
            _ => {}
        }
    }
}

impl LogImage {
    /// Returns a copy with the write's reset and truncation applied, but not its entries.
    ///
    /// # Panics
    /// If the write is inconsistent with the log, which the caller has already checked.
    #[must_use]
    pub fn clone_without_entries_of(&self, write: &Write) -> Self {
        let mut copy = self.clone();
        let only = Write { reset_to: write.reset_to, truncate_from: write.truncate_from, ..Write::default() };
        copy.apply(&only).expect("the write is consistent with the log");
        copy
    }
}
