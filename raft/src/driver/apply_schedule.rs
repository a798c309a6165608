//! Schedules the state machine's next work item: restoring a snapshot, replaying entries from the disk, taking a
//! snapshot, or applying committed entries.

use std::time::Duration;

use raft_types::{LogIndex, Time};

use super::apply::Work;
use super::state::Actor;
use crate::core::{Input, Role};
use crate::state_machine::persistence::Persistence;
use crate::storage::StorageError;
use crate::telemetry;

/// The maximum size of a batch for the state machine, not counting its first entry.
const APPLY_BYTES: usize = 4 << 20;
/// A follower delays fewer than `SMALL_BATCH_ENTRIES` committed entries for up to this long, to wake its state machine
/// less often.
const APPLY_WAIT: Duration = Duration::from_millis(2);
const SMALL_BATCH_ENTRIES: u64 = 64;

impl Actor {
    /// The last entry that may be applied. A state machine on disk never gets ahead of the local log, so that the next
    /// start can check its checkpoint against the log.
    pub(super) fn apply_limit(&self) -> LogIndex {
        match self.persistence {
            _ if self.repair.is_paused() => self.dispatched_index,
            Persistence::Checkpointed => self.core.commit_index().min(self.core.durable_index()),
            Persistence::Memory | Persistence::DurableWithoutCheckpoint => self.core.commit_index(),
        }
    }

    /// Whether work is waiting for the state machine to finish its entries. Otherwise its progress can be checked at
    /// the next wake-up. A deterministic test, which runs background jobs as tasks, always waits.
    pub(super) fn waits_for_state_machine(&self) -> bool {
        let has_more_work =
            self.apply_limit() > self.dispatched_index || self.restore.is_some() || self.replay.is_some();
        let has_requests = !self.reads.is_empty() || self.snapshot_tasks.has_requests();
        self.apply_busy && (has_more_work || has_requests || self.jobs.run_as_test_tasks())
    }

    pub(super) fn poll_applied(&mut self) {
        if let Some(index) = self.apply.take_applied_index() {
            self.apply_busy = false;
            self.step(Input::Applied { index });
            self.replay.take_if(|_| index >= self.dispatched_index);
            self.serve_reads();
        }
    }

    pub(super) fn feed_state_machine(&mut self) {
        if self.apply_busy || self.core.storage_failed() {
            return;
        }
        if let Some(meta) = self.restore.take() {
            (self.dispatched_index, self.replay) = (meta.last.index, None);
            self.submit_work(Work::Restore(meta));
        } else if let Some(replay) = self.replay.clone() {
            self.submit_work(Work::Replay(replay));
        } else if !self.begin_compaction()
            && self.apply_limit() > self.dispatched_index
            && !self.try_delay_apply()
        {
            let entries = self.core.entries(self.dispatched_index.next(), self.apply_limit(), APPLY_BYTES);
            debug_assert!(
                !entries.is_empty(),
                "the state machine would never report an empty batch as applied"
            );
            self.dispatched_index = entries.last().map_or(self.dispatched_index, |entry| entry.id.index);
            if let Some(since) = self.pending.oldest(self.dispatched_index) {
                telemetry::record_elapsed(telemetry::COMMIT_TIME, since);
            }
            telemetry::record_batch_size(telemetry::COMMIT_BATCH, entries.len());
            let replies = self.pending.take_for(&entries);
            self.apply_busy = true;
            self.applying_since = Some(self.now());
            if let Err(error) =
                self.apply.submit_entries(entries, replies, self.apply_limit() > self.dispatched_index)
            {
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
            self.reads.fail_through(self.core.commit_index());
            self.snapshot_tasks.fail_stalled_requests();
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

    /// Delays applying if there are few entries and no local request waits for them, until `apply_due` at the latest.
    /// Returns whether it is delayed.
    fn try_delay_apply(&mut self) -> bool {
        let is_small_batch = self.core.commit_index().ahead_of(self.dispatched_index) < SMALL_BATCH_ENTRIES;
        let is_idle_follower = self.core.role() == Role::Follower && self.pending.is_empty();
        let has_requests =
            !self.reads.is_empty() || self.snapshot_tasks.has_requests() || self.jobs.run_as_test_tasks();
        let now = self.now();
        if self.apply_due == Time::NEVER {
            self.apply_due = now + APPLY_WAIT.min(self.config.heartbeat_interval);
        }
        let can_delay = is_small_batch && is_idle_follower && !has_requests && now < self.apply_due;
        if !can_delay {
            self.apply_due = Time::NEVER;
        }
        can_delay
    }

    pub(super) fn submit_work(&mut self, work: Work) {
        self.apply_busy = true;
        // Restores are exempt from the stall limit, because the state may be large.
        self.applying_since = (!matches!(work, Work::Restore(_))).then(|| self.now());
        self.apply.submit(work);
    }
}
