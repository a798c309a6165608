//! Drops old entries from memory and from the disk.
//!
//! ```text
//! on disk     |--- trailing ---|---------------------------------------------|
//!                            origin
//! in memory                                 |--- trailing ---|---------------|
//!                                                         evicted          last
//! ```
//!
//! A restart continues from the *origin*: the newest snapshot or, if it is later, the checkpoint. The disk keeps every
//! entry after the origin. Applied entries can be *evicted* earlier, that is, dropped from memory only, so that a large
//! state needs fewer snapshots. A follower that needs an evicted entry gets a new snapshot. The *trailing* entries are
//! the `trailing_logs` entries that are kept for lagging followers.

use std::time::Duration;

use raft_types::{EntryId, LogIndex, Time};

use super::message::SnapshotMeta;
use super::progress::Mode;
use super::role::RoleState;
use super::state::RaftCore;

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
    pub const fn bytes_since_snapshot(&self) -> usize {
        self.compaction.bytes
    }

    /// Bytes of the applied entries that [`RaftCore::evict_applied`] would free, if no follower needed them.
    #[must_use]
    pub fn evictable_bytes(&self) -> usize {
        self.log.bytes_between(self.droppable_index(), self.applied)
    }

    /// Whether a restart needs entries that are only on disk.
    #[must_use]
    pub fn has_evicted(&self) -> bool {
        self.log.base().index > self.origin().index
    }

    /// Schedules the removal of the applied entries from memory, except for the trailing ones. They stay on disk. Do
    /// not call it while a snapshot is written, or the log may not continue that snapshot.
    pub fn evict_applied(&mut self) {
        self.compaction.evicted =
            self.compaction.evicted.max(self.applied.min(self.commit).min(self.writes.durable()));
        self.compaction.target = self.compaction_limit();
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
    pub fn compact_to_snapshot(&mut self) {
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
        self.compaction.bytes = self.log.bytes_between(self.origin().index, self.applied);
        self.compaction.target = self.compaction_limit();
        self.compact_disk();
    }

    /// Sets the origin to a snapshot that replaces the state.
    pub(super) fn set_origin_snapshot(&mut self, meta: &SnapshotMeta) {
        self.snapshot = Some(meta.clone());
        (self.compaction.checkpoint, self.compaction.bytes) = (None, 0);
    }

    pub(super) fn on_applied(&mut self, index: LogIndex) {
        let before = self.applied.max(self.origin().index);
        self.applied = self.applied.max(index);
        self.compaction.bytes += self.log.bytes_between(before, self.applied);
    }

    /// The last index that this server does not need in memory.
    pub(super) fn droppable_index(&self) -> LogIndex {
        self.origin().index.max(self.compaction.evicted)
    }

    /// The index after which followers still need entries. This covers responsive followers, and those with a snapshot
    /// transfer that is running, due or resumable. Compacting their entries would force another snapshot, and under
    /// load the follower would never catch up.
    fn needed_by_followers(&self) -> LogIndex {
        let RoleState::Leader(leader) = &self.role else { return LogIndex(u64::MAX) };
        let (base, snapshot) = (self.log.base().index, self.snapshot_last().index);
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

    /// The memory that the leader and a lagging follower each spend on the entries by which it lags. It grows with the
    /// state: while a follower that can keep up at all receives a snapshot, less than that snapshot's size is written.
    pub(super) fn catch_up_bytes(&self) -> usize {
        let state = self.snapshot.as_ref().map_or(0, |meta| usize::try_from(meta.size).unwrap_or(usize::MAX));
        self.config.snapshot_threshold_bytes.max(self.config.log_bytes_max / 8).saturating_add(state)
    }

    /// The last index that may be compacted. Trailing entries are kept for slightly lagging followers, within
    /// limits on count and bytes.
    fn compaction_limit(&self) -> LogIndex {
        let droppable = self.droppable_index();
        let base = self.log.base().index;
        let trailing = LogIndex(droppable.0.saturating_sub(self.config.trailing_logs));
        // Raises `through` until the entries that are kept after it take at most `limit`.
        let first_within = |mut through: LogIndex, limit: usize| {
            while self.log.bytes_between(through, droppable) > limit {
                through = through.next();
            }
            through
        };
        let through = first_within(trailing.max(base), self.config.snapshot_threshold_bytes / 2);
        match self.needed_by_followers() {
            needed if needed < through => {
                first_within(needed, self.catch_up_bytes().min(self.config.log_bytes_max / 2))
            }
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
        if due == Time::NEVER || (self.now < due && self.log.bytes() < self.config.log_bytes_max / 2) {
            return;
        }
        let through = self.log.base().index.0.saturating_add(COMPACT_STEP_ENTRIES);
        self.compact_through(self.compaction.target.min(LogIndex(through)));
        self.compact_disk();
        if self.compaction_due() != Time::NEVER {
            self.compaction.due = self.now + COMPACT_PAUSE;
        }
    }

    fn compact_through(&mut self, through: LogIndex) {
        if through > self.log.base().index {
            self.log.compact_through(through);
            self.configurations.compact_through(through);
        }
    }

    /// Drops from the disk what is neither in memory nor needed for a restart.
    fn compact_disk(&mut self) {
        let through = if self.has_evicted() { self.origin() } else { self.log.base() };
        if through.index > self.compaction.disk_base {
            self.compaction.disk_base = through.index;
            self.writes.pending().compact_through = Some(through);
        }
    }
}
