//! Decides what the state machine gets next: a restore, entries from the disk, a snapshot request or committed
//! entries.

use std::time::Duration;

use raft_types::{LogIndex, Time};

use super::apply::Work;
use super::state::Actor;
use crate::core::{Input, Role};
use crate::state_machine::persistence::Persistence;
use crate::storage::StorageError;
use crate::telemetry;

/// Bytes of entries handed to the state machine at a time, beyond the first.
const APPLY_BYTES: usize = 4 << 20;
/// A follower delays fewer than `APPLY_FEW` committed entries for up to this long, to wake its state machine
/// less often.
const APPLY_WAIT: Duration = Duration::from_millis(2);
const APPLY_FEW: u64 = 64;

impl Actor {
    /// The last entry that may be applied. A durable state machine never gets ahead of the local log, so that
    /// the next start can check its checkpoint against the log.
    pub(super) fn applicable(&self) -> LogIndex {
        match self.persistence {
            _ if self.repair.is_paused() => self.handed,
            Persistence::Checkpointed => self.core.commit_index().min(self.core.durable_index()),
            Persistence::Memory | Persistence::Unreported => self.core.commit_index(),
        }
    }

    /// Whether work is waiting for the state machine to finish its entries. Otherwise its progress can be
    /// checked at the next wake-up.
    pub(super) fn waits_for_state_machine(&self) -> bool {
        let more = self.applicable() > self.handed || self.restore.is_some() || self.replay.is_some();
        let asked = !self.reads.is_empty() || self.duty.is_asked_for();
        self.apply_busy && (more || asked || self.jobs.are_tasks())
    }

    pub(super) fn note_applied(&mut self) {
        if let Some(index) = self.apply.take_reached() {
            self.apply_busy = false;
            self.step(Input::Applied { index });
            self.replay.take_if(|_| index >= self.handed);
            self.serve_reads();
        }
    }

    pub(super) fn feed_state_machine(&mut self) {
        if self.apply_busy || self.core.storage_failed() {
            return;
        }
        if let Some(meta) = self.restore.take() {
            (self.handed, self.replay) = (meta.last.index, None);
            self.give(Work::Restore(meta));
        } else if let Some(replay) = self.replay.clone() {
            self.give(Work::Replay(replay));
        } else if !self.begin_compaction() && self.applicable() > self.handed && !self.may_apply_later() {
            let entries = self.core.entries(self.handed.next(), self.applicable(), APPLY_BYTES);
            self.handed = entries.last().map_or(self.handed, |entry| entry.id.index);
            if let Some(since) = self.pending.oldest(self.handed) {
                telemetry::took(telemetry::COMMIT_TIME, since);
            }
            telemetry::batch_size(telemetry::COMMIT_BATCH, entries.len());
            let replies = self.pending.take_for(&entries);
            self.apply_busy = true;
            self.applying_since = Some(self.now());
            if let Err(error) = self.apply.submit_entries(entries, replies, self.applicable() > self.handed) {
                self.on_storage_failed(&error);
            }
        }
    }

    /// Fails the pending requests once the stall limit is exceeded. This breaks a deadlock in which the state
    /// machine waits for one of them through another thread.
    pub(super) fn handle_apply_stall(&mut self) {
        let (Some(since), Some(limit)) = (self.applying_since, self.config.apply_stall_limit) else { return };
        let now = self.now();
        if self.apply_busy && now.since(since) > limit.max(self.config.election_timeout) {
            self.applying_since = Some(now);
            self.pending.abandon_from(LogIndex::ZERO);
            self.reads.overtaken(self.core.commit_index());
            self.duty.state_machine_hangs();
        }
    }

    pub(super) fn on_replay_failed(&mut self, error: &StorageError) {
        self.apply_busy = false;
        // A leader's snapshot deletes the log that it replaces.
        if self.restore.is_none() {
            self.on_storage_failed(error);
        }
    }

    /// Passes delayed entries to the state machine immediately.
    pub(super) fn apply_now(&mut self) {
        self.apply_due = Time::ZERO;
        self.feed_state_machine();
    }

    /// Whether applying can be delayed: there are few entries, and no local request waits for them.
    fn may_apply_later(&mut self) -> bool {
        let few = self.core.commit_index().ahead_of(self.handed) < APPLY_FEW;
        let follows = self.core.role() == Role::Follower && self.pending.is_empty();
        let asked = !self.reads.is_empty() || self.duty.is_asked_for() || self.jobs.are_tasks();
        let now = self.now();
        if self.apply_due == Time::NEVER {
            self.apply_due = now + APPLY_WAIT.min(self.config.heartbeat_interval);
        }
        let later = few && follows && !asked && now < self.apply_due;
        if !later {
            self.apply_due = Time::NEVER;
        }
        later
    }

    pub(super) fn give(&mut self, work: Work) {
        self.apply_busy = true;
        // Restores are exempt from the stall limit, because the state may be large.
        self.applying_since = (!matches!(work, Work::Restore(_))).then(|| self.now());
        self.apply.submit(work);
    }
}
