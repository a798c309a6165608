//! Sending and installing snapshots.
//!
//! A leader offers the same snapshot until it takes another, or until the entries after it exceed what it retains for a
//! follower. A new leader's transfer does not wait for its predecessor's, and a deposed leader stops sending.
//!
//! At a restart, a server installs any fully received snapshot, and completes any interrupted compaction. A snapshot that
//! arrives after a newer term began is deleted, at the latest at the restart, because entries of that term may have been
//! acknowledged.

use raft_types::{EntryId, History, ServerId};

use super::follower::RequestHeader;
use super::io::{Effect, ReplyToken, Sequence};
use super::message::{Features, Request, Response, SnapshotMeta};
use super::progress::{Divergence, Mode, Progress, SentRequest};
use super::role::RoleState;
use super::state::RaftCore;

impl RaftCore {
    /// The newest snapshot, if the log continues from it without a gap.
    fn sendable_snapshot(&self) -> Option<&SnapshotMeta> {
        self.snapshot.as_ref().filter(|meta| meta.last.index >= self.log.base().index)
    }

    /// Whether a follower responds, and only a snapshot can bring it up to date.
    pub(super) fn needs_snapshot(&self, progress: &Progress) -> bool {
        let is_behind =
            progress.next <= self.log.base().index || progress.divergence == Divergence::NeedsSnapshot;
        is_behind && progress.acked_sequence > Sequence(0) && self.is_responsive(progress)
    }

    /// Whether a follower needs a snapshot, and the log does not continue from any existing one. The driver
    /// should then take one, however few entries it covers.
    #[must_use]
    pub fn wants_snapshot(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        let is_waiting =
            |progress: &Progress| progress.mode != Mode::Snapshot && self.needs_snapshot(progress);
        self.sendable_snapshot().is_none() && leader.followers.values().any(is_waiting)
    }

    /// Sends the newest snapshot. The driver attaches the data.
    pub(super) fn send_snapshot(&mut self, id: &ServerId) {
        let Some(meta) = self.sendable_snapshot().cloned() else { return };
        let is_needed = self.progress(id).is_some_and(|progress| self.needs_snapshot(progress));
        let sequence = self.take_sequence();
        let now = self.now;
        let term = self.hard_state.term;
        let Some(progress) = self.leader_mut().and_then(|leader| leader.followers.get_mut(id)) else {
            return;
        };
        if now < progress.snapshot_retry_at {
            return;
        }
        progress.mode = Mode::Snapshot;
        if is_needed {
            progress.snapshot_transfer_index = Some(meta.last.index);
        }
        progress.record_sent(sequence, now, SentRequest::Snapshot { last: meta.last });
        let to = progress.peer.clone();
        let request = Request::InstallSnapshot { term, meta };
        let expected_peer = self.expected_peer(id);
        self.out.push(Effect::send(to, sequence, request, expected_peer));
    }

    /// Whether the follower has advertised that it can resume a snapshot transfer from a byte offset.
    #[must_use]
    pub(crate) fn resumes_snapshots(&self, id: &ServerId) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        leader.followers.get(id).is_some_and(|p| p.features.contains(Features::SNAPSHOT_OFFSET))
    }

    pub(super) fn on_snapshot_response(&mut self, from: &ServerId, sequence: Sequence, success: bool) {
        let Some(progress) = self.leader_mut().and_then(|leader| leader.followers.get_mut(from)) else {
            return;
        };
        let Some(SentRequest::Snapshot { last }) = progress.record_response(sequence) else { return };
        if success {
            progress.divergence.snapshot_installed();
            progress.matched_through(last.index);
            progress.snapshot_transfer_index = None;
        }
        let next = progress.matched.next();
        progress.probe_from(next);
        if !success {
            self.postpone_snapshot(from);
        }
        self.advance_commit();
        self.replicate(from);
        // A leadership transfer may be waiting for this follower to catch up.
        self.continue_transfer(from);
    }

    /// Backs off after a failure, because snapshots are expensive to send.
    pub(super) fn postpone_snapshot(&mut self, to: &ServerId) {
        let after = self.now + 2 * self.config.election_timeout;
        if let Some(progress) = self.leader_mut().and_then(|leader| leader.followers.get_mut(to)) {
            progress.snapshot_retry_at = after;
        }
    }

    /// Installs a leader's snapshot, which is already durable here.
    ///
    /// Later entries are kept only if the log contains the snapshot's last entry; otherwise they conflict
    /// with the leader's log (Raft paper, figure 13, rules 6 and 7).
    pub(super) fn on_install_snapshot(&mut self, header: RequestHeader, meta: SnapshotMeta) {
        let reply = header.reply;
        let incarnation = self.hard_state.incarnation;
        let refusal = Response::InstallSnapshot { term: self.hard_state.term, success: false, incarnation };
        if !meta.is_valid_in(header.term) {
            self.respond_after_hard_state(reply, refusal);
            return;
        }
        if !self.follow(header, refusal) {
            return;
        }
        if self.is_storing_user_snapshot() {
            // A user snapshot is being stored, so a snapshot acknowledged now could be lost on restart.
            self.out.push(Effect::Ignore { reply });
            return;
        }
        if !self.accepts_snapshot(&meta) {
            if let Some(index) = self.conflict_with(&meta) {
                self.record_conflict(index);
            }
            self.out.push(Effect::Ignore { reply });
            return;
        }
        if self.should_roll_back(meta.last) {
            self.roll_back_to_snapshot(meta, reply);
            return;
        }
        let term_differs = self.log.term_at(meta.last.index).is_some_and(|term| term != meta.last.term);
        if meta.last.index <= self.commit && (term_differs || self.conflicts_with_compacted(meta.last)) {
            self.record_mismatch(meta.last.index);
            self.out.push(Effect::Ignore { reply });
            return;
        }
        if meta.last.index > self.commit {
            let cluster_id = self.cluster_id_for_snapshot(meta.last);
            if self.log_lacks_entry(meta.last) {
                self.reset_log(meta.history());
            }
            self.commit = meta.last.index;
            self.configurations.replace(&meta, cluster_id);
            self.set_origin_snapshot(&meta);
            self.compact();
            self.restore_state_machine(meta);
        }
        self.acknowledge_snapshot(reply);
    }

    pub(super) fn acknowledge_snapshot(&mut self, reply: ReplyToken) {
        let incarnation = self.hard_state.incarnation;
        let response = Response::InstallSnapshot { term: self.hard_state.term, success: true, incarnation };
        let effect = Effect::Respond { reply, response };
        let last = self.log.last().index;
        self.out.extend(self.writes.after_entries(last, effect));
    }

    /// Whether the log lacks a snapshot's last entry.
    pub(super) fn log_lacks_entry(&self, snapshot: EntryId) -> bool {
        self.log.term_at(snapshot.index) != Some(snapshot.term)
    }

    pub(super) fn reset_log(&mut self, history: History) {
        let base = history.last();
        self.history = history;
        self.log.reset(base);
        self.cache.reset();
        self.start_index = self.start_index.min(base.index);
        self.compaction.reset(base.index);
        self.configurations.truncate_after_reset(base.index);
        self.writes.mark_reset(base.index);
        self.writes.pending().reset_to = Some(base);
    }
}
