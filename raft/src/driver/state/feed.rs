//! What the state machine has been given, and what it gets next.

use std::time::Duration;

use raft_types::{LogIndex, Time};

use crate::core::SnapshotMeta;

/// Keeps the state machine's work in order, one item at a time: a restore, then the entries after it.
pub(in crate::driver) struct Feed {
    is_busy: bool,
    /// When the work in progress began, or when its stall was last reported. `None` if it has no time limit.
    since: Option<Time>,
    /// When delayed entries are passed to the state machine; never if there are none.
    due: Time,
    dispatched: LogIndex,
    restore: Option<SnapshotMeta>,
}

impl Feed {
    pub(in crate::driver) const fn new(applied: LogIndex) -> Self {
        Self { is_busy: false, since: None, due: Time::NEVER, dispatched: applied, restore: None }
    }

    pub(in crate::driver) const fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// The last entry passed to the state machine, or the end of the snapshot that it is restoring.
    pub(in crate::driver) const fn dispatched(&self) -> LogIndex {
        self.dispatched
    }

    pub(in crate::driver) const fn set_dispatched(&mut self, index: LogIndex) {
        self.dispatched = index;
    }

    pub(in crate::driver) fn queue_restore(&mut self, meta: SnapshotMeta) {
        // The snapshot may end before the state machine's position.
        self.dispatched = self.dispatched.min(meta.last.index);
        self.restore = Some(meta);
    }

    pub(in crate::driver) const fn has_restore(&self) -> bool {
        self.restore.is_some()
    }

    /// Whether a snapshot is waiting or being restored.
    pub(in crate::driver) const fn is_restoring(&self) -> bool {
        self.restore.is_some() || (self.is_busy && self.since.is_none())
    }

    pub(in crate::driver) fn next_restore(&mut self) -> Option<SnapshotMeta> {
        let meta = self.restore.take()?;
        self.dispatched = meta.last.index;
        Some(meta)
    }

    /// Work that begins without a time never counts as stalled.
    pub(in crate::driver) const fn begin(&mut self, since: Option<Time>) {
        self.is_busy = true;
        self.since = since;
    }

    pub(in crate::driver) const fn finish(&mut self) {
        self.is_busy = false;
    }

    /// Returns the last of the entries that are being applied. A snapshot dispatches nothing beyond `applied`.
    pub(in crate::driver) fn applying_through(&self, applied: LogIndex) -> Option<LogIndex> {
        (self.is_busy && self.since.is_some() && self.dispatched > applied).then_some(self.dispatched)
    }

    /// Returns true once for each `limit` that the work in progress takes.
    pub(in crate::driver) fn take_stall(&mut self, now: Time, limit: Duration) -> bool {
        let is_stalled = self.is_busy && self.since.is_some_and(|since| now.since(since) > limit);
        if is_stalled {
            self.since = Some(now);
        }
        is_stalled
    }

    /// Delays the next entries while they `may_wait`, for at most `limit` from the first call. Returns whether they are
    /// still delayed.
    pub(in crate::driver) fn try_delay(&mut self, may_wait: bool, now: Time, limit: Duration) -> bool {
        let due = if self.due == Time::NEVER { now + limit } else { self.due };
        let is_delayed = may_wait && now < due;
        self.due = if is_delayed { due } else { Time::NEVER };
        is_delayed
    }

    pub(in crate::driver) const fn end_delay(&mut self) {
        self.due = Time::ZERO;
    }

    /// When the delayed entries up to `limit` are due.
    pub(in crate::driver) fn next_wake(&self, limit: LogIndex) -> Time {
        if limit > self.dispatched && !self.is_busy { self.due } else { Time::NEVER }
    }
}
