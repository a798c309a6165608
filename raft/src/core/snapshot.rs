//! Sending and installing snapshots, and log compaction.

use std::time::Duration;

use raft_types::{EntryId, LogIndex, ServerId};

use super::RaftCore;
use super::follower::Claim;
use super::io::{Effect, ReplyToken, Sequence};
use super::message::{Features, Request, Response, SnapshotMeta};
use super::progress::{Mode, Sent};
use super::role::RoleState;

/// The number of entries compacted per step.
const COMPACT_AT_ONCE: u64 = 4096;
/// The pause between compaction steps. A busy server runs many core steps per client batch.
const COMPACT_PAUSE: Duration = Duration::from_millis(1);

impl RaftCore {
    /// Sends the newest snapshot. The driver attaches the data.
    pub(super) fn send_snapshot(&mut self, id: &ServerId) {
        let Some(meta) = self.snapshot.clone() else { return };
        let sequence = self.take_sequence();
        let (now, term) = (self.now, self.hard_state.term);
        let Some(progress) = self.leader_mut().and_then(|leader| leader.followers.get_mut(id)) else {
            return;
        };
        if now < progress.snapshot_after {
            return;
        }
        progress.mode = Mode::Snapshot;
        progress.sent(sequence, now, Sent::Snapshot { last: meta.last });
        let to = progress.peer.clone();
        let (request, regard) = (Request::InstallSnapshot { term, meta }, self.regard(id));
        self.out.push(Effect::Send { to, sequence, request, regard });
    }

    /// Whether the follower has advertised that it can resume a snapshot transfer from a byte offset.
    #[must_use]
    pub fn resumes_snapshots(&self, id: &ServerId) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        leader.followers.get(id).is_some_and(|p| p.features.contains(Features::SNAPSHOT_OFFSET))
    }

    pub(super) fn on_snapshot_response(&mut self, from: &ServerId, sequence: Sequence, success: bool) {
        let Some(progress) = self.leader_mut().and_then(|leader| leader.followers.get_mut(from)) else {
            return;
        };
        let Some(Sent::Snapshot { last }) = progress.answered(sequence) else { return };
        if success {
            progress.divergence.snapshot_installed();
            progress.matched_through(last.index);
        }
        let next = progress.matched.next();
        progress.probe_from(next);
        if !success {
            self.postpone_snapshot(from);
        }
        self.advance_commit();
        self.replicate(from);
        self.continue_transfer(from);
    }

    /// Backs off after a failure, because snapshots are expensive to send.
    pub(super) fn postpone_snapshot(&mut self, to: &ServerId) {
        let after = self.now + 2 * self.config.election_timeout;
        if let Some(progress) = self.leader_mut().and_then(|leader| leader.followers.get_mut(to)) {
            progress.snapshot_after = after;
        }
    }

    /// Installs a leader's snapshot, which is already durable here.
    ///
    /// Later entries are kept only if the log contains the snapshot's last entry; otherwise they conflict
    /// with the leader's log (Raft paper, figure 13, rules 6 and 7).
    pub(super) fn on_install_snapshot(&mut self, claim: Claim, meta: SnapshotMeta) {
        let reply = claim.reply;
        let incarnation = self.hard_state.incarnation;
        let refusal = Response::InstallSnapshot { term: self.hard_state.term, success: false, incarnation };
        if !meta.is_valid_in(claim.term) {
            self.respond_after_hard_state(reply, refusal);
            return;
        }
        if !self.follow(claim, refusal) {
            return;
        }
        if self.is_storing() {
            // A restore is being stored, so a snapshot acknowledged now could be lost on restart.
            self.out.push(Effect::Ignore { reply });
            return;
        }
        if self.should_roll_back(meta.last) {
            self.roll_back_to_snapshot(meta, reply);
            return;
        }
        let other = self.log.term_at(meta.last.index).is_some_and(|term| term != meta.last.term);
        if meta.last.index <= self.commit && (other || self.contradicts_base(meta.last)) {
            // The snapshot conflicts with committed entries, which no leader of this cluster would send.
            self.out.push(Effect::Ignore { reply });
            return;
        }
        if meta.last.index > self.commit {
            if self.contradicts(meta.last) {
                self.reset_log(meta.last);
            }
            self.commit = meta.last.index;
            self.configurations.replace(&meta);
            self.snapshot = Some(meta.clone());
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

    /// Whether this log does not hold a snapshot's last entry.
    pub(super) fn contradicts(&self, snapshot: EntryId) -> bool {
        self.log.term_at(snapshot.index) != Some(snapshot.term)
    }

    pub(super) fn reset_log(&mut self, base: EntryId) {
        self.log.reset(base);
        self.compact_to = LogIndex::ZERO;
        self.bytes_since_snapshot = 0;
        self.configurations.truncate_after_reset(base.index);
        self.writes.mark_reset(base.index);
        self.writes.pending().reset_to = Some(base);
    }

    pub(super) fn on_snapshot_taken(&mut self, meta: SnapshotMeta) {
        if meta.last.index <= self.snapshot_last().index || meta.last.index > self.commit {
            return;
        }
        self.snapshot = Some(meta);
        self.bytes_since_snapshot = self.applied_bytes_after(self.snapshot_last().index);
        self.compact_to = self.compaction_limit();
    }

    pub(super) fn on_applied(&mut self, index: LogIndex) {
        let before = self.applied.max(self.snapshot_last().index);
        self.applied = self.applied.max(index);
        self.bytes_since_snapshot += self.applied_bytes_after(before);
    }

    fn applied_bytes_after(&self, index: LogIndex) -> usize {
        self.log.bytes_between(index, self.applied)
    }

    /// The index after which responsive followers still need entries, including those that are receiving a
    /// snapshot. Compacting these would force another snapshot, and under load the follower would never catch
    /// up.
    fn needed_by_followers(&self) -> LogIndex {
        let RoleState::Leader(leader) = &self.role else { return LogIndex(u64::MAX) };
        let base = self.log.base().index;
        let read = leader.followers.values().filter_map(|progress| match progress.mode {
            Mode::Snapshot => progress.snapshot_in_flight(),
            // Without a known match index, keeping entries may not help.
            Mode::Probe | Mode::Replicate => (progress.matched > LogIndex::ZERO
                && self.is_responsive(progress))
            .then_some(progress.matched),
        });
        // A follower that needs compacted entries gets a snapshot anyway.
        read.filter(|index| *index >= base).min().unwrap_or(LogIndex(u64::MAX))
    }

    /// The last index that may be compacted. Trailing entries are kept for slightly lagging followers, within
    /// limits on count and bytes.
    fn compaction_limit(&self) -> LogIndex {
        let snapshot = self.snapshot_last().index;
        let base = self.log.base().index;
        let trailing = LogIndex(snapshot.0.saturating_sub(self.config.trailing_logs));
        let oldest_kept = trailing.min(self.needed_by_followers()).max(base);
        let mut through = oldest_kept;
        let limit = if oldest_kept < trailing {
            self.config.log_bytes_max
        } else {
            self.config.snapshot_threshold_bytes
        };
        while self.log.bytes_between(through, snapshot) > limit / 2 {
            through = through.next();
        }
        through
    }

    /// Compacts the log in one step.
    pub(super) fn compact(&mut self) {
        self.bytes_since_snapshot = self.applied_bytes_after(self.snapshot_last().index);
        self.compact_through(self.compaction_limit());
    }

    /// Schedules the removal of all entries that the newest snapshot covers, including the trailing ones. The next steps
    /// remove them.
    pub fn compact_to_snapshot(&mut self) {
        self.compact_to = self.snapshot_last().index;
    }

    /// Whether incremental compaction is in progress.
    pub(super) const fn is_compacting(&self) -> bool {
        self.compact_to.0 > self.log.base().index.0
    }

    /// Runs one step of incremental compaction, so that other work is not blocked for long. Skips the pause
    /// between steps if the log is filling up.
    pub(super) fn compact_some(&mut self) {
        if self.now < self.compact_due && self.log.bytes() < self.config.log_bytes_max / 2 {
            return;
        }
        let through = self.log.base().index.0.saturating_add(COMPACT_AT_ONCE);
        self.compact_through(self.compact_to.min(LogIndex(through)));
        if self.is_compacting() {
            self.compact_due = self.now + COMPACT_PAUSE;
        }
    }

    fn compact_through(&mut self, through: LogIndex) {
        if through > self.log.base().index {
            self.log.compact_through(through);
            self.configurations.compact_through(through);
            self.writes.pending().compact_through = Some(self.log.base());
        }
    }
}
