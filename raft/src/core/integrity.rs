//! The cases in which a server's data and its cluster part ways: the cluster was recovered without it, its committed
//! entries conflict with the leader's, or its state has diverged and is replaced.

use std::time::Duration;

use bytes::Bytes;
use raft_types::{ClusterId, EntryId, History, Incarnation, LogIndex, ServerId};

use super::landmark;
use super::message::SnapshotMeta;
use super::state::RaftCore;
use crate::fence::{Contact, Fence, Record, Side};

impl RaftCore {
    /// [Fences](crate::fence) this server, because a recovery has replaced its cluster. Nothing happens if `successor`
    /// is unrelated or older, or is fenced for a stronger reason. Call [`RaftCore::step`] next.
    ///
    /// The core calls this itself if a member refuses it with the id of a later generation. A request from that
    /// generation is not enough, because it may come from a copy of a disk that was recovered for a test.
    pub fn supersede(&mut self, successor: ClusterId) {
        if let Some(own) = self.cluster().filter(|own| successor.generations_after(*own) >= Some(0)) {
            Fence::recovered(own, successor).merge_into(&mut self.integrity.record.fences, own);
            self.stop_if_fenced();
        }
    }

    /// Gives this server that long to [meet](RaftCore::meet) a member that refuses it as part of a recovered cluster.
    /// Without a meeting, it is then fenced. Default: zero.
    pub const fn set_meeting_timeout(&mut self, timeout: Duration) {
        self.integrity.meeting_timeout = timeout;
    }

    /// The cluster id with which to refuse a request from the cluster `sender`. The id of a later generation fences a
    /// sender that holds no meetings, so it is withheld unless this side [replaces](Side::replaces) the sender's.
    #[must_use]
    pub fn cluster_for_refusal(&self, sender: Option<ClusterId>) -> Option<ClusterId> {
        let is_unproven = |own: &ClusterId| {
            sender.is_some_and(|it| own.generations_after(it) > Some(0) && !self.side().replaces(it))
        };
        // A fenced server stops the other members too, even if they cannot reach the cluster that continues.
        match self.superseded_by() {
            Some(continuing) => [self.cluster(), Some(continuing)].contains(&sender).then_some(continuing),
            None => self.cluster().filter(|own| !is_unproven(own)),
        }
    }

    /// What this server shows when it meets another.
    #[must_use]
    pub fn side(&self) -> Side {
        let Record { fences, conflict, choice, .. } = self.integrity.record.clone();
        let has_leader = self.leader.is_some() && conflict.is_none();
        let uncommitted = Some(self.log.last().index.ahead_of(self.commit));
        Side { history: self.history(), has_leader, fences, uncommitted, conflict, choice }
    }

    /// Sets or lifts fences, given another server's side. Call [`RaftCore::step`] next.
    pub fn meet(&mut self, other: &Side, contact: Contact) {
        let side = self.side().after_meeting(other, contact);
        if other.history.cluster() == self.cluster() && side.is_relative(other) {
            self.record_contest();
        }
        self.record_meeting(other.history.cluster());
        self.integrity.record.fences = side.fences;
        self.integrity.record.choice = side.choice;
        self.stop_if_fenced();
    }

    pub(super) fn stop_if_fenced(&mut self) {
        let own = self.cluster();
        let was_fenced = self.integrity.fence.is_some();
        self.integrity.fence = self.integrity.record.fences.iter().find(|it| Some(it.fenced) == own).cloned();
        if self.integrity.fence.is_some() && !was_fenced {
            self.become_follower(self.hard_state.term, None);
            self.set_leader(None);
            // The write carries the commit index, which no leader will repeat after a restart.
            self.save_vote(self.hard_state.voted_for.clone());
        }
    }

    /// The fence that stops this server. It then does not lead, vote or acknowledge entries.
    #[must_use]
    pub const fn fence(&self) -> Option<&Fence> {
        self.integrity.fence.as_ref()
    }

    /// The cluster that continues in place of this server's, if it is fenced.
    #[must_use]
    pub const fn superseded_by(&self) -> Option<ClusterId> {
        match self.fence() {
            Some(fence) => Some(fence.continues),
            None => None,
        }
    }

    /// Store this whenever it changes, and pass it to the next start in [`Prefix::fence`](super::Prefix::fence).
    #[must_use]
    pub const fn fence_record(&self) -> &Record {
        &self.integrity.record
    }

    /// The extensions of a barrier that records how far each member has stored this leader's log, and which servers
    /// have `left` on request. That shows a later recovery of their older data to be a [copy](crate::fence::Reason::Copy).
    #[must_use]
    pub fn acknowledgements(&self, left: &[ServerId]) -> Bytes {
        // The index of a restore is not an entry of the cluster until a later one commits.
        let commit = if self.is_ready() { self.commit } else { LogIndex::ZERO };
        let followers = self.configuration().all_servers().filter_map(|server| {
            let progress = self.progress(&server.id)?;
            Some((&server.id, progress.incarnation?, progress.matched.min(commit)))
        });
        let own = (&self.me.id, self.incarnation(), self.writes.durable().min(commit));
        let left = left.iter().filter(|id| self.configuration().server(id).is_none());
        let all = left.map(|id| (id, Incarnation::BOOTSTRAP, History::LEFT)).chain(followers).chain([own]);
        landmark::encode_acknowledgements(all.filter(|(.., index)| *index > LogIndex::ZERO))
    }

    /// The index of an entry that differs from the leader's, although it is committed or has the same term. A majority
    /// must have lost data, so this server keeps its own and ignores that leader, until another has the entry.
    #[must_use]
    pub const fn conflict(&self) -> Option<LogIndex> {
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
