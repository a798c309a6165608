//! A server's disk: durable state and pending writes.
//!
//! [`Disk`] is an in-memory model of what must be durable, and the invariants are checked against it. The production
//! log and snapshot stores (the "real stores", in [`files`]) run underneath on a simulated file system. They are read
//! back at every start and must match the model; a batch of writes that a crash interrupted must be either complete or
//! absent.
//!
//! Without the real stores the model itself acts as the disk, which is faster and lets planted defects alter what a
//! restart recovers.

pub mod files;

use std::collections::VecDeque;

use raft::core::{Entry, EntryKind, HardState, SnapshotMeta, Write, WriteId};
use raft::storage::StorageError;
use raft::{Configuration, EntryId, LogIndex, ServerId, Term, Time};
use rand::RngExt;

use self::files::Files;
use crate::mutant::Mutant;
use crate::random::{Random, chance_per_mille};
use crate::state_machine::Snapshot;

/// A log rebuilt from a core's writes. Each server has one for its in-memory log and one for its durable log.
#[derive(Clone, Debug, Default)]
pub struct LogImage {
    /// The entry before the first one.
    pub last_compacted: EntryId,
    /// Consecutive entries.
    pub entries: VecDeque<Entry>,
    /// The highest commit index that a write carried.
    pub commit: LogIndex,
}

impl LogImage {
    /// The last entry.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.entries.back().map_or(self.last_compacted, |entry| entry.id)
    }

    /// The term at an index, if the log contains it.
    #[must_use]
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index == self.last_compacted.index {
            return Some(self.last_compacted.term);
        }
        self.get(index).map(|entry| entry.id.term)
    }

    /// The entry at an index, if the log contains it.
    #[must_use]
    pub fn get(&self, index: LogIndex) -> Option<&Entry> {
        let offset = index.0.checked_sub(self.last_compacted.index.0 + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Whether the log contains this entry or has compacted its index.
    #[must_use]
    pub fn covers(&self, id: EntryId) -> bool {
        id.index < self.last_compacted.index || self.term_at(id.index) == Some(id.term)
    }

    /// Whether the log contains this entry.
    #[must_use]
    pub fn contains(&self, id: EntryId) -> bool {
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
            self.last_compacted = base;
            self.entries.clear();
            self.commit = LogIndex::ZERO;
        }
        if let Some(from) = write.truncate_from {
            if from <= self.last_compacted.index {
                return Err(format!(
                    "truncates from {from}, but the log starts after {}",
                    self.last_compacted
                ));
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
            while self.last_compacted.index < through.index {
                self.last_compacted =
                    self.entries.pop_front().expect("the log reaches the compaction index").id;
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
    /// The last entry of the snapshot that stands in for a checkpoint, if any.
    pub checkpoint: Option<EntryId>,
    /// The stored fences and conflict.
    pub fence: raft::fence::Record,
    /// The stored promise.
    pub promise: std::time::Duration,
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
    pub snapshot_in_progress: Option<Snapshot>,
    /// An interrupted batch. Either all or none of its writes reached the disk.
    uncertain_writes: Vec<Write>,
    /// Snapshots that may or may not be on the disk.
    uncertain_snapshots: Vec<Snapshot>,
}

/// The result of opening a disk.
#[derive(Debug)]
pub enum StartOutcome {
    /// The recovered state matches the model.
    Recovered,
    /// The store detected corruption.
    Corrupt(StorageError),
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
            fence: self.fence.clone(),
            promise: self.promise,
            files: self.files.as_ref().map(Files::image),
            uncertain_writes: self.uncertain_writes.clone(),
            uncertain_snapshots: self.uncertain_snapshots.clone(),
            ..Self::default()
        }
    }

    /// The newest snapshot.
    #[must_use]
    pub fn newest_snapshot(&self) -> Option<&Snapshot> {
        self.snapshots.last()
    }

    /// Whether the disk has failed or its next write may fail.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.failed || self.files.as_ref().is_some_and(Files::has_fault)
    }

    /// Stores a snapshot durably, retaining at most three. Returns `None` if the disk failed.
    ///
    /// # Errors
    /// If the store fails on a healthy disk.
    pub fn store_snapshot(&mut self, mut snapshot: Snapshot) -> Result<Option<SnapshotMeta>, String> {
        if let Some(files) = &mut self.files {
            let Some(meta) = files.store(&snapshot)? else {
                self.uncertain_snapshots.push(snapshot);
                return Ok(None);
            };
            snapshot.meta = meta;
        }
        let meta = snapshot.meta.clone();
        self.retain_snapshot(snapshot);
        Ok(Some(meta))
    }

    pub(crate) fn retain_snapshot(&mut self, snapshot: Snapshot) {
        let stored = snapshot.meta.last;
        self.snapshots.retain(|existing| existing.meta.last != stored);
        self.snapshots.push(snapshot);
        self.snapshots.sort_by_key(|snapshot| snapshot.meta.last);
        if self.snapshots.len() > files::RETAIN {
            // Never drop the snapshot that was just stored.
            self.snapshots.remove(usize::from(self.snapshots[0].meta.last == stored));
        }
    }

    /// Removes a snapshot durably. Returns false if the disk failed, in which case the snapshot may still exist.
    pub fn remove_snapshot(&mut self, last: EntryId) -> bool {
        let removed = self.files.as_mut().is_none_or(|files| files.remove(last));
        let (deleted, kept) =
            std::mem::take(&mut self.snapshots).into_iter().partition(|snapshot| snapshot.meta.last == last);
        self.snapshots = kept;
        if !removed {
            self.uncertain_snapshots.extend::<Vec<Snapshot>>(deleted);
        }
        removed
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
            self.uncertain_writes = batch;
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
        self.snapshot_in_progress = None;
        self.busy_until = Time::ZERO;
        self.slow_until = Time::ZERO;
        self.failed = false;
        Ok(torn)
    }

    fn crash_model(&mut self, random: &mut Random) -> Result<bool, String> {
        let complete = random.random_range(0..=self.queue.len());
        let mut torn = false;
        for (position, mut write) in std::mem::take(&mut self.queue).into_iter().enumerate() {
            if position == complete && !write.entries.is_empty() && chance_per_mille(random, 500) {
                let kept = random.random_range(0..write.entries.len());
                write.entries.truncate(kept);
                write.compact_through = None;
                write.commit = None;
                self.make_durable(&write)?;
                torn = true;
            }
            if position >= complete {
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
        if !self.failed && (!batch.is_empty() || self.snapshot_in_progress.is_some()) {
            let durable = files.interrupt(random, &batch, self.snapshot_in_progress.as_ref());
            self.uncertain_snapshots.extend(self.snapshot_in_progress.take());
            torn = !durable;
            if durable {
                batch.iter().try_for_each(|write| {
                    if let Some(hard_state) = &write.hard_state {
                        self.hard_state = hard_state.clone();
                    }
                    self.log.apply(write)
                })?;
            } else {
                self.uncertain_writes = batch;
            }
        }
        let power_loss = chance_per_mille(random, 700);
        files.crash(random, power_loss);
        Ok(torn)
    }

    /// Recovers the stores and compares them with the model.
    ///
    /// # Errors
    /// If the recovered state differs from the acknowledged one.
    pub fn start(&mut self, random: &mut Random, id: &ServerId) -> Result<StartOutcome, String> {
        let Some(files) = &mut self.files else {
            self.drop_superseded_snapshots();
            return Ok(StartOutcome::Recovered);
        };
        let corrupted = files.is_corrupted();
        let state = match files.start(random, id) {
            Ok(state) => state,
            Err(
                error @ (StorageError::Corrupt { .. }
                | StorageError::ShortLog { .. }
                | StorageError::Foreign { .. }),
            ) if corrupted => {
                return Ok(StartOutcome::Corrupt(error));
            }
            Err(error) => return Err(format!("{id} fails to start: {error}")),
        };
        self.verify_log(id, &state.recovered)?;
        self.drop_superseded_snapshots();
        self.verify_snapshot(id, state.snapshot)?;
        Ok(StartOutcome::Recovered)
    }

    /// Drops snapshots that the log supersedes with entries of a newer term, as recovery does.
    fn drop_superseded_snapshots(&mut self) {
        let end = self.log.last().index;
        let is_superseded = |snapshot: &Snapshot| {
            let last = snapshot.meta.last;
            self.log.term_at(last.index.min(end)).is_some_and(|term| term > last.term)
        };
        while self.snapshots.last().is_some_and(is_superseded) {
            self.snapshots.pop();
        }
    }

    fn verify_log(&mut self, id: &ServerId, recovered: &raft::storage::Recovered) -> Result<(), String> {
        let uncertain = std::mem::take(&mut self.uncertain_writes);
        if self.matches(recovered) {
            return Ok(());
        }
        let expected = format!("{:?}, log {}..{}", self.hard_state, self.log.last_compacted, self.log.last());
        uncertain.iter().try_for_each(|write| self.make_durable(write))?;
        if self.matches(recovered) {
            return Ok(());
        }
        let last = recovered.entries.last().map_or(recovered.base, |entry| entry.id);
        Err(format!(
            "{id} recovered {:?}, log {}..{last}; expected {expected}, with {} writes in flight",
            recovered.hard_state,
            recovered.base,
            uncertain.len()
        ))
    }

    fn matches(&self, recovered: &raft::storage::Recovered) -> bool {
        self.hard_state == recovered.hard_state
            && self.log.last_compacted == recovered.base
            && self.log.commit == recovered.commit
            && self.log.entries.iter().eq(&recovered.entries)
    }

    fn verify_snapshot(&mut self, id: &ServerId, recovered: Option<Snapshot>) -> Result<(), String> {
        let last = |snapshot: &Snapshot| snapshot.meta.last;
        let newest = self.newest_snapshot().map(last);
        let at = recovered.as_ref().map(last);
        if at < newest {
            return Err(format!("{id} recovered a snapshot at {at:?}; expected {newest:?}"));
        }
        if let Some(recovered) = recovered {
            let is_same = |existing: &&Snapshot| {
                existing.meta.last == recovered.meta.last
                    && existing.state.hash == recovered.state.hash
                    && existing.state.values == recovered.state.values
                    && existing.meta.configuration == recovered.meta.configuration
            };
            if !self
                .newest_snapshot()
                .iter()
                .chain(&self.uncertain_snapshots.iter().collect::<Vec<_>>())
                .any(is_same)
            {
                return Err(format!("{id} recovered a snapshot at {at:?} that it never stored"));
            }
            self.retain_snapshot(recovered);
        }
        // A snapshot that is missing now may reappear, because its removal may not be durable.
        self.uncertain_snapshots.retain(|snapshot| Some(snapshot.meta.last) > at);
        Ok(())
    }

    /// Checks that the real stores would recover the acknowledged state if power failed now and all unsynced data were
    /// lost.
    ///
    /// # Errors
    /// As [`Disk::start`].
    pub fn check_power_failure(&self, id: &ServerId) -> Result<(), String> {
        let mut copy = self.copy();
        let Some(files) = copy.files.as_mut().filter(|files| !files.is_corrupted()) else { return Ok(()) };
        let state =
            files.after_power_failure(id).map_err(|error| format!("{id} would fail to start: {error}"))?;
        copy.verify_log(id, &state.recovered)?;
        copy.drop_superseded_snapshots();
        copy.verify_snapshot(id, state.snapshot)
    }

    /// Applies a planted defect to the disk at a restart.
    pub fn apply_mutant(&mut self, mutant: Mutant) {
        let snapshot_index =
            self.newest_snapshot().map_or(LogIndex::ZERO, |snapshot| snapshot.meta.last.index);
        match mutant {
            Mutant::VoteForgotten => self.hard_state.voted_for = None,
            Mutant::TermForgotten => self.hard_state = HardState::default(),
            Mutant::TailForgotten => {
                for _ in 0..3 {
                    if self.log.last().index > snapshot_index {
                        self.log.entries.pop_back();
                    }
                }
            }
            Mutant::OldDisk => {
                while self.log.last().index > snapshot_index {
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
        let truncation =
            Write { reset_to: write.reset_to, truncate_from: write.truncate_from, ..Write::default() };
        copy.apply(&truncation).expect("the write is consistent with the log");
        copy
    }
}
