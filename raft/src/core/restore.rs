//! Restoring the whole cluster from an external (user) snapshot, like `Restore` in hashicorp/raft.
//!
//! The leader gives the snapshot a new entry id: the current term, and an index above everything in the log
//! and the snapshot, so that indexes never decrease. The log restarts right after it, without a gap. No
//! follower can have the preceding entry, so all of them receive the snapshot. The configuration and its
//! index are unchanged. The restore completes when an entry after the snapshot commits, which requires a
//! quorum to have the snapshot. No reads are served until then.
//!
//! An entry that refers to a snapshot stored by a quorum would be cleaner, but hashicorp/raft has no such entry. A restore
//! whose leader fails is not rolled forward, because that would require a majority of the voters to hold the snapshot.
//!
//! A leader that fails before that may be left with state that the others lack. [`RaftCore::conflicts_with_compacted`]
//! keeps it from acknowledging their entries as matching, and [`RaftCore::matches_leader_log`] from serving
//! reads from that state. The next section describes how it recovers.
//!
//! While the snapshot is being stored, a restart may already load it and discard the log. So until the driver
//! reports the result, this server makes no promise that such a restart would break: it acknowledges nothing
//! to another leader and does not campaign.
//!
//! # Abandoning an uncommitted restore
//!
//! A restore may reach some servers, even a majority, without any later entry committing, and a server that
//! lacks it may then be elected. Terms never decrease along a log, so the new leader's entries reveal this:
//! one has a higher term at an index before the restore, or a different term at the restore's index. Had an
//! entry after the restore been committed, this leader would have the restore (leader completeness, Raft
//! paper, section 5.4.3). So none was, and the restore can be abandoned like any conflicting entry. But the
//! log before the restore is gone, so truncation is impossible. The follower instead requests the leader's
//! snapshot by rejecting the append with [`Features::DIVERGED`].
//!
//! **Entries acknowledged before the restore** may have been committed because of that acknowledgement, and
//! the leader's snapshot may end before them. The restore's id was above all of them, so no candidate that
//! lacked them could get this server's vote. To preserve that, candidates are still compared with the
//! restore's id, and this server does not campaign, until its log ends in a higher term than the restore's.
//! The leader cannot commit by counting replicas of any earlier entry.
//!
//! **The restored snapshot stays on disk.** A restart before that entry is durable loads it and returns to
//! the previous state. Afterwards the log shows it to be obsolete
//! ([`Recovered::newest_snapshot`](crate::storage::Recovered::newest_snapshot)): a leader that restores has
//! committed an entry in its term, so the new leader's log continues with entries of that term, all below the
//! restore's index, and then with higher terms.
//!
//! **Limitations.** A restarted leader that has no snapshot and does not know the commit index yet has
//! nothing to send. A leader of another implementation sends its snapshot only if its own log starts after
//! it.

use raft_types::{EntryId, LogIndex, ServerId, Time};

use super::configurations::Configurations;
use super::io::{Effect, Outcome, Refusal, ReplyToken, RequestId, Sequence};
use super::message::{EntryKind, Features, Response, SnapshotMeta};
use super::progress::Divergence;
use super::role::{Restoring, RoleState};
use super::state::{RaftCore, StoringSnapshot};

/// The highest index that a restore may use, which leaves the log enough index space to grow.
const INDEX_MAX: u64 = 1 << 63;

impl RaftCore {
    /// Requests a restore, at an index higher than `above`. The snapshot gets its entry id only after all lease reads
    /// granted by this or the previous leader have expired, because those clients read the state after the grant.
    /// Nothing is appended until [`RaftCore::on_restore_stored`].
    pub(super) fn on_begin_restore(&mut self, request: RequestId, above: LogIndex) {
        if let Err(refusal) = self.check_change(None) {
            self.refuse(request, refusal);
            return;
        }
        if self.awaits_choice() {
            self.refuse(request, Refusal::AwaitsChoice);
            return;
        }
        // A membership change may follow an uncommitted entry that only assigns the cluster id. A snapshot may not:
        // it would make that id permanent here, although the other servers may never commit it.
        let index = self.configuration_index();
        if index > self.commit {
            self.refuse(request, Refusal::ChangeInProgress { index });
            return;
        }
        if let Some(leader) = self.leader_mut() {
            leader.restore_requested = Some((request, above));
        }
        self.begin_restore();
    }

    /// When the requested restore may begin; `None` if there is none.
    pub(super) fn restore_due(&self) -> Option<Time> {
        let RoleState::Leader(leader) = &self.role else { return None };
        leader.restore_requested.map(|_| self.lease.reads_granted_until())
    }

    pub(super) fn begin_restore(&mut self) {
        if self.restore_due().is_some_and(|due| due > self.now) {
            return;
        }
        let requested = self.leader_mut().and_then(|leader| leader.restore_requested.take());
        let Some((request, above)) = requested else { return };
        let index = LogIndex(self.log.last().index.max(above).0.saturating_add(1));
        if index.0 > INDEX_MAX {
            self.refuse(request, Refusal::RestoreFailed);
            return;
        }
        let last = EntryId { term: self.hard_state.term, index };
        let mut history = self.history.clone().tentative(true);
        history.skip_to(last);
        let meta = SnapshotMeta::new(history, self.configuration(), self.configuration_index());
        self.restore.storing = Some(StoringSnapshot { meta: meta.clone(), refused: false });
        self.out.push(Effect::Resolve { request, outcome: Outcome::RestoreBegun { meta } });
    }

    /// Handles the result of storing the external snapshot. `size` is `None` if the snapshot is not on disk.
    ///
    /// If leadership was lost in the meantime the restore is rejected, and this server neither acknowledges entries
    /// nor campaigns until the snapshot is deleted from disk.
    pub(super) fn on_restore_stored(&mut self, request: RequestId, last: EntryId, size: Option<u64>) {
        let is_leader = matches!(self.role, RoleState::Leader(_)) && last.term == self.hard_state.term;
        let refusal = if is_leader { Refusal::RestoreFailed } else { self.not_leader() };
        let storing = self.restore.storing.take_if(|storing| storing.meta.last == last);
        match (storing, size) {
            (Some(StoringSnapshot { meta, .. }), Some(size)) if is_leader => {
                self.install_restored_snapshot(request, SnapshotMeta { size, ..meta });
            }
            (Some(storing), Some(_)) => {
                self.restore.storing = Some(StoringSnapshot { refused: true, ..storing });
                self.refuse(request, refusal);
            }
            (Some(StoringSnapshot { refused: true, .. }), None) => {}
            (Some(_) | None, _) => self.refuse(request, refusal),
        }
    }

    /// Whether appends are blocked because a restore is about to replace the log.
    pub(super) fn is_restore_pending(&self) -> bool {
        self.restore.storing.is_some() || self.restore_due().is_some()
    }

    /// Whether a user snapshot is being stored: a restart might load it, although it is not this server's state, and
    /// discard the log.
    pub(super) fn is_storing_user_snapshot(&self) -> bool {
        self.restore.storing.is_some()
    }

    fn install_restored_snapshot(&mut self, request: RequestId, meta: SnapshotMeta) {
        let last = meta.last;
        self.reset_log(meta.history());
        self.commit = last.index;
        self.configurations.replace(&meta, self.configuration().raw_cluster_id());
        self.set_origin_snapshot(&meta);
        self.restore.installed_index = last.index;
        self.restore.is_tentative = true;
        self.integrity.restored = last.index;
        self.integrity.client_write = Some(last.index);
        self.notify_configuration();
        self.out.push(Effect::Restore { meta });
        let Some(leader) = self.leader_mut() else { return };
        leader.restoring = Some(Restoring { last, request });
        // Block reads: the restored state would be lost if this leader failed now.
        leader.first_index = last.index.next();
        leader.committed_in_term = false;
        leader.uncommitted_bytes = 0;
        leader.read_round = None;
        leader.reads.iter_mut().for_each(|read| read.round = None);
        for progress in leader.followers.values_mut() {
            progress.probe_from(progress.matched.next());
            progress.commit_sent = LogIndex::ZERO;
            progress.paused = false;
        }
        self.append_as_leader(EntryKind::Noop, bytes::Bytes::new(), bytes::Bytes::new());
        self.replicate_to_all();
        self.advance_commit();
    }

    /// Resolves the restore once the first entry after it is committed.
    pub(super) fn finish_restore(&mut self) {
        let Some(leader) = self.leader_mut().filter(|leader| leader.committed_in_term) else { return };
        if let Some(Restoring { last, request }) = leader.restoring.take() {
            self.out.push(Effect::Resolve { request, outcome: Outcome::Restored { last } });
        }
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.is_restore_pending()
            || matches!(&self.role, RoleState::Leader(leader) if leader.restoring.is_some())
    }

    /// Whether a leader's entry proves that its log diverges from the compacted prefix here. Terms never
    /// decrease along a log, so no entry before the base can have a higher term. This happens only after an
    /// interrupted restore, or a rollback of the leader's disk.
    pub(super) fn conflicts_with_compacted(&self, id: EntryId) -> bool {
        let base = self.log.base();
        let differs = || self.history.mark_at(id.index).is_some_and(|(term, _)| term != id.term);
        (id.index < base.index && (id.term > base.term || differs()))
            || (id.index == base.index && id.term != base.term)
    }

    /// Restores the state machine from the leader's snapshot. The log and configuration must already reflect
    /// it.
    pub(super) fn restore_state_machine(&mut self, meta: SnapshotMeta) {
        self.integrity.restored = meta.last.index;
        self.notify_configuration();
        self.restore.installed_index = meta.last.index;
        self.restore.is_tentative = meta.history().is_tentative();
        self.integrity.record.conflict = None;
        self.record_confirmed(meta.last.term);
        self.reject_superseded_reads();
        self.out.push(Effect::Restore { meta });
        self.record_log_match();
    }

    /// Records that the log matches the leader's at or after the start of both. Forgets an abandoned restore
    /// once the log ends in a newer entry.
    pub(super) fn record_log_match(&mut self) {
        self.restore.matched_term = self.hard_state.term;
        if self.log.last() >= self.restore.abandoned {
            self.restore.abandoned = EntryId::default();
        }
        self.serve_follower_reads();
    }

    /// Whether the local state is known to match the leader's log, so that the leader's indexes are valid
    /// here.
    pub(super) fn matches_leader_log(&self) -> bool {
        self.restore.matched_term == self.hard_state.term
    }

    /// Handles entries that diverge from the compacted prefix of the log.
    pub(super) fn on_divergence(&mut self, reply: ReplyToken) {
        if !self.may_hold_uncommitted_restore() {
            self.record_mismatch(self.log.base().index);
            self.out.push(Effect::Ignore { reply });
            return;
        }
        self.restore.diverged_in = self.hard_state.term;
        let refusal = Response::Append {
            term: self.hard_state.term,
            success: false,
            last_log: LogIndex::ZERO,
            features: Features(Features::OURS.0 | Features::DIVERGED.0),
            incarnation: self.hard_state.incarnation,
        };
        self.respond_after_hard_state(reply, refusal);
    }

    /// Whether the state may come from an uncommitted restore: it is based on a snapshot not taken locally,
    /// and no later entry is known to be committed.
    pub(super) fn may_hold_uncommitted_restore(&self) -> bool {
        self.restore.is_tentative
            && self.commit == self.restore.installed_index
            && self.log.base().index == self.restore.installed_index
    }

    /// Whether to roll back to a leader's snapshot that ends at or before the commit index. True if the
    /// leader or the snapshot itself shows that the local state comes from an abandoned restore, and the
    /// state machine has finished applying that state.
    #[must_use]
    pub(crate) fn should_roll_back(&self, last: EntryId) -> bool {
        let diverged =
            self.restore.diverged_in == self.hard_state.term || self.conflicts_with_compacted(last);
        diverged
            && self.may_hold_uncommitted_restore()
            && self.applied == self.commit
            && last.index <= self.commit
            && last != self.log.base()
    }

    /// Replaces all local state with the leader's snapshot, which is already durable here.
    pub(super) fn roll_back_to_snapshot(&mut self, meta: SnapshotMeta, reply: ReplyToken) {
        self.restore.abandoned = self.restore.abandoned.max(self.log.base());
        let to = meta.last;
        self.reset_log(meta.history());
        self.commit = to.index;
        // Nothing counts as applied until the driver reports it.
        self.applied = LogIndex::ZERO;
        self.set_origin_snapshot(&meta);
        self.configurations = Configurations::recompute(Some(&meta), &[], &[], &self.log);
        self.restore_state_machine(meta);
        self.acknowledge_snapshot(reply);
    }

    /// Whether this server has abandoned a restore that a restart may still load. Take no snapshot in this
    /// state: retention could delete the restored snapshot, or the one that the log is based on.
    #[must_use]
    pub fn is_abandoning_restore(&self) -> bool {
        self.restore.abandoned > EntryId::default()
    }

    /// The lowest last entry that a candidate needs to get this server's vote.
    pub(super) fn min_candidate_last_entry(&self) -> EntryId {
        self.log.last().max(self.restore.abandoned)
    }

    /// Records that a follower has diverged, and resets its match index. Its earlier acknowledgements were
    /// for entries that it had compacted and assumed committed, or a crash has since reverted it to the
    /// diverged state.
    pub(super) fn record_follower_divergence(
        &mut self,
        from: &ServerId,
        sequence: Sequence,
        success: bool,
        features: Features,
    ) {
        let Some(progress) = self.leader_mut().and_then(|leader| leader.followers.get_mut(from)) else {
            return;
        };
        if !success && features.contains(Features::DIVERGED) && progress.is_outstanding(sequence) {
            progress.divergence = Divergence::NeedsSnapshot;
            progress.matched = LogIndex::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::tests::scripted::Scripted;

    #[test]
    fn follower_appends_nothing_after_a_restored_snapshot() {
        let mut core = Scripted::follower(&[2], 2).core;
        core.install_restored_snapshot(RequestId(1), core.snapshot_meta(LogIndex(2)));
        assert_eq!((core.last(), core.is_restoring()), (EntryId::new(2, 2), false));
    }
}
