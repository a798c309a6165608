//! Replaces a diverged state with another server's snapshot, while the log stays.

use raft_types::{EntryId, LogIndex};

use super::message::SnapshotMeta;
use super::state::RaftCore;

impl RaftCore {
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
