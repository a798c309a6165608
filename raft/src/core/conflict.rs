//! Protects this server's committed entries from a leader that lacks them, as after a rollback of other servers' disks.

use raft_types::LogIndex;

use super::state::RaftCore;

impl RaftCore {
    /// The index of an entry that differs from the leader's, although it is committed or has the same term. A majority
    /// must have lost data, so this server keeps its own and ignores that leader, until another has the entry.
    #[must_use]
    pub(crate) const fn conflict(&self) -> Option<LogIndex> {
        self.integrity.record.conflict
    }

    /// Returns a last write with the commit index, so that the latest entries stay protected across a stop.
    #[cfg(feature = "tokio")]
    pub(crate) fn final_write(&mut self) -> Option<super::Write> {
        if self.storage_failed() || self.commit <= self.writes.commit() {
            return None;
        }
        // A store may skip a write that has nothing but the commit index.
        self.save_vote(self.hard_state.voted_for.clone());
        self.writes.flush(self.now, self.log.last().index, self.commit)
    }

    /// Records that the leader has another entry at this index, which matters if it is committed here.
    pub(super) fn record_mismatch(&mut self, index: LogIndex) {
        if index <= self.commit && !self.may_hold_uncommitted_restore() {
            self.record_conflict(index);
        }
    }

    pub(super) fn record_conflict(&mut self, index: LogIndex) {
        self.integrity.record.conflict.get_or_insert(index);
        self.abandon_leader();
    }
}
