//! The cases in which a server's data and its cluster part ways: the cluster was recovered without it, its committed
//! entries conflict with the leader's, or its state has diverged and is replaced.

use raft_types::{ClusterId, EntryId, LogIndex};

use super::message::SnapshotMeta;
use super::state::RaftCore;

impl RaftCore {
    /// Stops this server for good, because a recovery has replaced its cluster. It no longer leads, votes or
    /// acknowledges entries. Nothing happens if `successor` is unrelated or older. Call [`RaftCore::step`] next.
    ///
    /// The core calls this itself if a member refuses it with the id of a later generation. A request from that
    /// generation is not enough, because it may come from a copy of a disk that was recovered for a test.
    pub fn supersede(&mut self, successor: ClusterId) {
        let generations = self.cluster().and_then(|own| successor.generations_after(own));
        if generations >= Some(0) && self.integrity.superseded_by.is_none() {
            self.integrity.superseded_by = Some(successor);
            self.become_follower(self.hard_state.term, None);
            self.set_leader(None);
        }
    }

    /// The recovered cluster that has [replaced](RaftCore::supersede) this server's.
    #[must_use]
    pub const fn superseded_by(&self) -> Option<ClusterId> {
        self.integrity.superseded_by
    }

    /// The index of a committed entry that differs from the leader's. A majority must have lost data, so this server
    /// keeps its own, and accepts no snapshot.
    #[must_use]
    pub const fn conflict(&self) -> Option<LogIndex> {
        self.integrity.conflict
    }

    /// Records that the leader has another entry at this index, which matters if it is committed here.
    pub(super) fn record_mismatch(&mut self, index: LogIndex) {
        if index <= self.commit && !self.may_hold_uncommitted_restore() {
            self.integrity.conflict.get_or_insert(index);
        }
    }

    /// The index at which a snapshot from elsewhere last replaced the state; zero if none has since the start.
    #[must_use]
    pub const fn restored_index(&self) -> LogIndex {
        self.integrity.restored
    }

    /// Checks that another server's snapshot at `last` may replace a state that has been given the entries up to
    /// `dispatched`.
    ///
    /// # Errors
    /// The reason why not.
    pub fn check_replacement(&self, last: EntryId, dispatched: LogIndex) -> Result<(), &'static str> {
        if last.index < dispatched || last.index <= self.snapshot_last().index {
            Err("the snapshot is not newer than this server's state")
        } else if last.index > self.commit || self.log_lacks_entry(last) || self.is_abandoning_restore() {
            Err("the snapshot does not end at a committed entry of this server's log")
        } else {
            Ok(())
        }
    }

    /// Records that this snapshot, which was reported with [`Input::SnapshotTaken`](super::Input::SnapshotTaken),
    /// replaces the state. Call [`RaftCore::step`] next.
    pub fn state_replaced(&mut self, meta: &SnapshotMeta) {
        self.integrity.restored = meta.last.index;
        // A restart must not fall back to an older snapshot, which may hold the diverged state.
        self.compact_to_snapshot();
    }
}
