//! Drops old entries from the log.
//!
//! ```text
//! on disk     |--- trailing ---|---------------------------------------------|
//!            base            origin
//! in memory                                                  |---- cache ----|
//! ```
//!
//! A restart continues from the *origin*: the newest snapshot or, if it is later, the checkpoint. The disk keeps every
//! entry after the origin. The *trailing* entries before it are kept for lagging followers.
//!
//! Applied entries that the driver cannot read are *evicted*: the core treats them as compacted, although a restart still
//! needs them. A follower that needs one gets a new snapshot.
//!
//! The leader keeps the entries that a responsive follower still needs beyond `trailing_logs`, so that the next compaction
//! does not overtake it. By default, the limit is the size of the snapshot plus 64 MiB, and at most half of `log_bytes_max`.

use std::time::Duration;

use raft_types::{EntryId, LogIndex, Time};

use super::message::SnapshotMeta;
use super::progress::Mode;
use super::role::RoleState;
use super::state::RaftCore;
use crate::config::SnapshotSchedule;

const COMPACT_STEP_ENTRIES: u64 = 4096;
/// The minimum time between compaction steps, needed because a busy server steps the core many times per client batch.
const COMPACT_PAUSE: Duration = Duration::from_millis(1);

impl RaftCore {
    /// The checkpoint from which a restart continues, if it is later than the snapshot.
    #[must_use]
    pub const fn checkpoint(&self) -> Option<&SnapshotMeta> {
        self.compaction.checkpoint.as_ref()
    }

    /// The last entry of the checkpoint, or else of the snapshot. The disk holds all later entries.
    #[must_use]
    pub fn origin(&self) -> EntryId {
        self.checkpoint().or(self.snapshot.as_ref()).map_or_else(EntryId::default, |meta| meta.last)
    }

    /// Bytes of the applied entries after the [origin](Self::origin): what a snapshot taken now would free on disk.
    #[must_use]
    pub(crate) const fn bytes_since_snapshot(&self) -> usize {
        self.compaction.bytes
    }

    /// Whether a restart needs entries before [`RaftCore::first_index`].
    #[must_use]
    pub fn has_evicted(&self) -> bool {
        self.log.base().index > self.origin().index
    }

    /// Schedules the removal of the applied entries from memory, except for the trailing ones. They stay on disk. Do
    /// not call it while a snapshot is written, or the log may not continue that snapshot.
    ///
    /// Followers can no longer get those entries. A driver that can read its log uses [`RaftCore::set_cache_limit`] instead.
    pub fn evict_applied(&mut self) {
        self.compaction.evicted =
            self.compaction.evicted.max(self.applied.min(self.commit).min(self.writes.durable()));
        self.compaction.target = self.compaction_limit();
    }

    /// Evicts the entries up to `through`, trailing ones included. The state must include them.
    pub(super) fn evict_now(&mut self, through: LogIndex) {
        self.compaction.evicted = self.compaction.evicted.max(through);
        self.compact_through(through);
        self.compact_disk();
    }

    /// Chooses how the snapshot thresholds apply. With `None`, their values imply it.
    pub(crate) const fn set_snapshot_schedule(&mut self, schedule: Option<SnapshotSchedule>) {
        self.compaction.chosen_schedule = schedule;
    }

    pub(crate) fn snapshot_schedule(&self) -> SnapshotSchedule {
        let implied =
            SnapshotSchedule::implied(self.config.snapshot_threshold, self.config.snapshot_threshold_bytes);
        self.compaction.chosen_schedule.unwrap_or(implied)
    }

    /// The size of the state, if the log may grow that large before the next snapshot.
    pub(crate) fn large_state_bytes(&self) -> Option<usize> {
        let is_adaptive = self.cache.limit.is_some()
            && matches!(
                self.snapshot_schedule(),
                SnapshotSchedule::Adaptive | SnapshotSchedule::ExactEntries
            );
        Some(self.snapshot_bytes())
            .filter(|bytes| is_adaptive && *bytes > self.config.snapshot_threshold_bytes)
    }

    fn snapshot_bytes(&self) -> usize {
        self.snapshot.as_ref().map_or(0, |meta| usize::try_from(meta.size).unwrap_or(usize::MAX))
    }

    /// How much of the log up to `through` counts towards `log_bytes_max`. A large state is meant to have a long log, so
    /// entries on disk that are applied, or were found at the start, are exempt up to the size at which a snapshot is due.
    pub(super) fn backlog_bytes(&self, through: LogIndex) -> usize {
        let exempt = self.large_state_bytes().map_or(0, |state| {
            let settled = self.applied.max(self.start_index).min(self.log.cache_base().index);
            self.log.bytes_between(LogIndex::ZERO, settled).min(state.saturating_add(state / 4))
        });
        self.log.bytes_between(LogIndex::ZERO, through) - exempt
    }

    /// Schedules compaction as after a snapshot, because the state machine has made `meta.last` durable and a restart
    /// will find `meta`. Its size is ignored. The snapshots that end before `removed_before` are gone.
    pub fn compact_to_checkpoint(&mut self, meta: SnapshotMeta, removed_before: LogIndex) {
        if meta.last.index > self.origin().index && meta.last.index <= self.commit {
            self.compaction.checkpoint = Some(meta);
            self.move_origin();
        }
        if self.compaction.checkpoint.is_some() {
            self.snapshot.take_if(|snapshot| snapshot.last.index < removed_before);
        }
    }

    /// Schedules the removal of all entries that the newest snapshot or checkpoint covers, including the trailing ones.
    /// The next steps remove them.
    pub(crate) fn compact_to_snapshot(&mut self) {
        self.compaction.target = self.compaction.target.max(self.origin().index);
    }

    pub(super) fn on_snapshot_taken(&mut self, meta: SnapshotMeta) {
        if meta.last.index <= self.snapshot_last().index || meta.last.index > self.commit {
            return;
        }
        self.compaction.checkpoint.take_if(|checkpoint| checkpoint.last.index <= meta.last.index);
        self.snapshot = Some(meta);
        self.move_origin();
    }

    fn move_origin(&mut self) {
        self.compaction.evicted_bytes = 0;
        self.count_applied_bytes();
        self.compaction.target = self.compaction_limit();
        self.compact_disk();
    }

    /// Sets the origin to a snapshot that replaces the state.
    pub(super) fn set_origin_snapshot(&mut self, meta: &SnapshotMeta) {
        self.snapshot = Some(meta.clone());
        self.compaction.checkpoint = None;
        self.compaction.evicted_bytes = 0;
        self.compaction.bytes = 0;
    }

    pub(super) fn on_applied(&mut self, index: LogIndex) {
        self.applied = self.applied.max(index);
        self.count_applied_bytes();
        // A long log serves lagging followers without its trailing entries.
        if self.compaction.bytes >= self.config.snapshot_threshold_bytes
            && self.large_state_bytes().is_some()
            && self.needed_by_followers() >= self.origin().index
        {
            self.compact_to_snapshot();
        }
    }

    fn count_applied_bytes(&mut self) {
        self.compaction.bytes =
            self.compaction.evicted_bytes + self.log.bytes_between(self.origin().index, self.applied);
    }

    /// The last index that the core may drop.
    pub(super) fn droppable_index(&self) -> LogIndex {
        self.origin().index.max(self.compaction.evicted)
    }

    /// The index after which followers still need entries. This covers responsive followers, and those with a snapshot
    /// transfer that is running, due or resumable. Compacting their entries would force another snapshot, and under
    /// load the follower would never catch up.
    fn needed_by_followers(&self) -> LogIndex {
        let RoleState::Leader(leader) = &self.role else { return LogIndex(u64::MAX) };
        let base = self.log.base().index;
        let snapshot = self.snapshot_last().index;
        let needed = leader.followers.values().filter_map(|progress| match progress.mode {
            Mode::Snapshot => progress.snapshot_in_flight(),
            _ if self.needs_snapshot(progress) || progress.snapshot_transfer_index == Some(snapshot) => {
                Some(snapshot)
            }
            // Without a known match index, keeping entries may not help.
            Mode::Probe | Mode::Replicate => (progress.matched > LogIndex::ZERO
                && self.is_responsive(progress))
            .then_some(progress.matched),
        });
        // A follower that needs compacted entries gets a new snapshot anyway.
        needed.filter(|index| *index >= base).min().unwrap_or(LogIndex(u64::MAX))
    }

    /// The limit on the trailing entries that a follower still needs. It grows with the state: while a follower that can
    /// keep up at all receives a snapshot, less than that snapshot's size is written.
    fn retained_bytes_max(&self) -> usize {
        let least = self.config.snapshot_threshold_bytes.max(self.config.log_bytes_max / 8);
        least.saturating_add(self.snapshot_bytes()).min(self.config.log_bytes_max / 2)
    }

    /// The last index that may be compacted. Trailing entries are kept for slightly lagging followers, within
    /// limits on count and bytes.
    fn compaction_limit(&self) -> LogIndex {
        let droppable = self.droppable_index();
        let base = self.log.base().index;
        let trailing = LogIndex(droppable.0.saturating_sub(self.config.trailing_logs));
        // Raises `through` until the entries that are kept after it take at most `limit`.
        let first_within = |mut through: LogIndex, limit: usize| {
            let mut high = droppable;
            while through < high {
                let middle = LogIndex(through.0.midpoint(high.0));
                if self.log.bytes_between(middle, droppable) > limit {
                    through = middle.next();
                } else {
                    high = middle;
                }
            }
            through
        };
        let through = first_within(trailing.max(base), self.config.snapshot_threshold_bytes / 2);
        match self.needed_by_followers() {
            needed if needed < through => first_within(needed, self.retained_bytes_max()),
            _ => through,
        }
    }

    /// Compacts the log in one step.
    pub(super) fn compact(&mut self) {
        self.compact_through(self.compaction_limit());
        self.compact_disk();
    }

    /// When the next step of incremental compaction is due.
    pub(super) fn compaction_due(&self) -> Time {
        if self.compaction.target > self.log.base().index { self.compaction.due } else { Time::NEVER }
    }

    /// Runs one step of incremental compaction, so that other work is not blocked for long. Skips the pause
    /// between steps if the log is filling up.
    pub(super) fn compact_step(&mut self) {
        let due = self.compaction_due();
        if due == Time::NEVER
            || (self.now < due && self.backlog_bytes(self.log.last().index) < self.config.log_bytes_max / 2)
        {
            return;
        }
        let through = self.log.cache_base().index.0.saturating_add(COMPACT_STEP_ENTRIES);
        self.compact_through(self.compaction.target.min(LogIndex(through)));
        self.compact_disk();
        if self.compaction_due() != Time::NEVER {
            self.compaction.due = self.now + COMPACT_PAUSE;
        }
    }

    fn compact_through(&mut self, through: LogIndex) {
        if through > self.log.base().index {
            self.compaction.evicted_bytes += self.log.bytes_between(self.origin().index, through);
            self.log.compact_through(through);
            self.configurations.compact_through(through);
        }
    }

    /// Drops from the disk what neither the core nor a restart needs.
    fn compact_disk(&mut self) {
        let through = if self.has_evicted() { self.origin() } else { self.log.base() };
        if through.index > self.compaction.disk_base {
            self.compaction.disk_base = through.index;
            self.writes.pending().compact_through = Some(through);
        }
    }
}
