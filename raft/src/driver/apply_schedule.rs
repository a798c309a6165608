//! Schedules the state machine's next work item: restoring a snapshot, taking one, or applying committed entries.

use std::time::Duration;

use raft_types::LogIndex;

use super::apply::Work;
use super::apply_load::ApplyLoad;
use super::state::Actor;
use super::state::restore::Contents;
use crate::core::landmark::is_client_write;
use crate::core::{Consumer, Input, Role};
use crate::state_machine::persistence::Persistence;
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
            _ if !self.repair.may_apply() => self.feed.dispatched(),
            Persistence::Checkpointed => self.core.commit_index().min(self.core.durable_index()),
            Persistence::Memory | Persistence::DurableWithoutCheckpoint => self.core.commit_index(),
        }
    }

    /// Whether work is waiting for the state machine to finish its entries. Otherwise its progress can be checked at
    /// the next wake-up. A deterministic test, which runs background jobs as tasks, always waits.
    pub(super) fn waits_for_state_machine(&self) -> bool {
        let has_more_work = self.apply_limit() > self.feed.dispatched() || self.feed.has_restore();
        let has_requests =
            !self.reads.is_empty() || self.snapshot_tasks.has_requests() || self.pending_restore.is_some();
        self.feed.is_busy() && (has_more_work || has_requests || self.jobs.run_as_test_tasks())
    }

    /// Whether this server leads, and its state machine is too far behind for further writes of clients.
    pub(super) fn is_apply_overloaded(&self) -> bool {
        let unapplied = self.core.last().index.ahead_of(self.core.applied_index());
        self.load.is_overloaded(self.now(), unapplied) && self.core.role() == Role::Leader
    }

    pub(super) fn poll_applied(&mut self) {
        if let Some(index) = self.apply.take_applied_index() {
            self.feed.finish();
            self.load.finish(self.apply.take_work_time(), self.apply_limit() > index);
            self.step(Input::Applied { index });
            self.serve_reads();
        }
    }

    pub(super) fn feed_state_machine(&mut self) {
        if self.feed.is_busy() || self.core.storage_failed() {
            return;
        }
        if let Some(meta) = self.feed.next_restore() {
            let is_loaded = matches!(self.contents, Contents::Loaded(last) if last == meta.last);
            self.load = ApplyLoad::default();
            self.submit_work(if is_loaded { Work::Adopt(meta) } else { Work::Restore(meta) });
        } else if !self.begin_compaction()
            && self.apply_limit() > self.feed.dispatched()
            && !self.try_delay_apply()
        {
            let from = self.feed.dispatched().next();
            let through = LogIndex(self.feed.dispatched().0.saturating_add(self.load.batch_entries_max()));
            let entries = self.core.read_committed(
                Consumer::StateMachine,
                from,
                through.min(self.apply_limit()),
                APPLY_BYTES,
            );
            // Without entries, a fetch brings them.
            let Some(last) = entries.last().map(|entry| entry.id.index) else { return };
            self.feed.set_dispatched(last);
            let has_commands = entries.iter().any(|entry| is_client_write(&entry.kind, &entry.extensions));
            self.load.begin(self.now(), entries.len() as u64, has_commands, last < self.apply_limit());
            if last < self.core.first_cached_index() && last <= self.core.start_index() {
                return self.submit_work(Work::Replay(entries));
            }
            if let Some(since) = self.pending.oldest(self.feed.dispatched()) {
                telemetry::record_elapsed(telemetry::COMMIT_TIME, since);
            }
            telemetry::record_batch_size(telemetry::COMMIT_BATCH, entries.len());
            let replies = self.pending.take_for(&entries);
            self.feed.begin(Some(self.now()));
            if let Err(error) =
                self.apply.submit_entries(entries, replies, self.apply_limit() > self.feed.dispatched())
            {
                self.on_storage_failed(&error);
            }
        }
    }

    /// Fails the pending requests once the stall limit is exceeded. This breaks a deadlock in which the state
    /// machine waits for one of them through another thread.
    pub(super) fn handle_apply_stall(&mut self) {
        let Some(limit) = self.config.apply_stall_limit else { return };
        if self.feed.take_stall(self.now(), limit.max(self.config.election_timeout)) {
            self.apply.abandon_replies();
            self.pending.abandon_from(LogIndex::ZERO);
            self.reads.fail_through(self.core.commit_index());
            self.snapshot_tasks.fail_stalled_requests();
        }
    }

    /// Passes delayed entries to the state machine immediately.
    pub(super) fn apply_now(&mut self) {
        self.feed.end_delay();
        self.feed_state_machine();
    }

    /// Delays applying if there are few entries and no local request waits for them. Returns whether it is delayed.
    fn try_delay_apply(&mut self) -> bool {
        let is_small_batch = self.core.commit_index().ahead_of(self.feed.dispatched()) < SMALL_BATCH_ENTRIES;
        let is_idle_follower = self.core.role() == Role::Follower && self.pending.is_empty();
        let has_requests =
            !self.reads.is_empty() || self.snapshot_tasks.has_requests() || self.jobs.run_as_test_tasks();
        let may_wait = is_small_batch && is_idle_follower && !has_requests;
        self.feed.try_delay(may_wait, self.now(), APPLY_WAIT.min(self.config.heartbeat_interval))
    }

    pub(super) fn submit_work(&mut self, work: Work) {
        // Restores are exempt from the stall limit, because the state may be large.
        let is_restore = matches!(work, Work::Restore(_) | Work::Load { .. } | Work::Adopt(_));
        self.feed.begin((!is_restore).then_some(self.now()));
        self.apply.submit(work);
    }
}
