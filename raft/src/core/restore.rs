//! Replacing the state of the whole cluster by a snapshot from outside, as `Restore` of hashicorp/raft does.
//!
//! The leader takes the snapshot under an identity of its own: the present term, and an index above
//! everything in the log and in the snapshot, so that indexes never fall. The log starts anew right after it,
//! without a gap, and since no follower can have the entry before, all of them get the snapshot. The
//! configuration and where it stands stay as they are. Done when an entry after the snapshot is committed,
//! which takes a quorum that has the snapshot; until then nothing is read.
//!
//! A leader that fails before that may be left behind with a state that the others do not have.
//! [`RaftCore::contradicts_base`] keeps it from acknowledging entries of theirs as its own, and
//! [`RaftCore::shares_history`] from serving reads out of that state. How it gets theirs is told below.
//!
//! While the snapshot is being stored it may already be what a restart finds, which would drop the log for
//! it. So until the driver has said what became of it, this server gives no word that such a restart would
//! break: it acknowledges nothing to another leader, and does not campaign.
//!
//! # Leaving a history that is over
//!
//! A restore may reach some servers, also more than half of them, and nothing after it be committed; then
//! somebody is elected who lacks it. Terms never fall along a log, so that leader's entries give it away: one
//! of a newer term before the restore's index, or another one at it. Had an entry after the restore been
//! committed, this leader would hold the restore (leader completeness, Raft paper, section 5.4.3). So none
//! was, and the restore may be given up, as any follower gives up entries that its leader lacks. But there is
//! no log to cut here: what was before the restore is gone. The leader's snapshot takes its place, and the
//! follower asks for that by refusing with [`Features::LEFT_BEHIND`].
//!
//! **What was acknowledged before the restore** may be committed on the strength of that, and the leader's
//! snapshot may end before it. The restore stood above it all: no candidate without those entries could get
//! this server's vote. So until the log ends in an entry of a newer term than the restore's, candidates are
//! still compared with the restore, and this server does not campaign. An entry that the leader's count can
//! rest on comes no earlier.
//!
//! **The restore stays on the disk**, and a start before that entry is durable finds it and all is as before.
//! Afterwards the log refutes it
//! ([`Recovered::newest_snapshot`](crate::storage::Recovered::newest_snapshot)): whoever restores has an
//! entry of its term committed, so this leader's log goes on with entries of that term, which are all below
//! the restore, and then with newer ones.
//!
//! **Not solved.** A leader that was started anew, has no snapshot, and does not know yet what is committed
//! has nothing to send. A leader of another implementation sends its snapshot only when its own log begins
//! after it.

use raft_types::{EntryId, LogIndex, ServerId, Term, Time};

use super::RaftCore;
use super::io::{Effect, Outcome, Refusal, ReplyToken, RequestId, Sequence};
use super::membership::Configurations;
use super::message::{EntryKind, Features, Response, SnapshotMeta};
use super::progress::{Divergence, Progress};
use super::role::RoleState;

/// Beyond it no log could go on for long.
const INDEX_MAX: u64 = 1 << 63;

/// A snapshot from outside that may be on the disk, or may come there, and is not this server's state.
#[derive(Debug)]
pub(super) struct Storing {
    meta: SnapshotMeta,
    /// Whoever waited for it was told that it comes too late.
    refused: bool,
}

/// What this server knows of restores, its own and those that others led.
#[derive(Debug)]
pub(super) struct Restore {
    storing: Option<Storing>,
    /// The newest term whose leader showed that what is here is of a history that is over.
    left_behind: Term,
    /// The last entry of a restore that was left for a shorter history, until the log ends in something
    /// newer.
    left: EntryId,
    /// Where the newest snapshot ends that was not taken here: it may be one from outside that no quorum has.
    installed: LogIndex,
    /// The newest term in which the log was shown to be of one history with the leader's.
    agreed: Term,
}

impl Restore {
    pub(super) fn new(installed: LogIndex) -> Self {
        Self { storing: None, left_behind: Term(0), left: EntryId::default(), installed, agreed: Term(0) }
    }

    /// Below this index the state was another one, so an index from before says nothing about it.
    pub(super) const fn installed(&self) -> LogIndex {
        self.installed
    }
}

/// A snapshot from outside that is this leader's state, and of which no quorum is known to have it.
#[derive(Debug)]
pub(super) struct Restoring {
    last: EntryId,
    /// Who waits for its end.
    pub(super) request: RequestId,
}

impl RaftCore {
    /// Says under which identity the snapshot is to be stored, once nobody may read by lease any more:
    /// whoever was told so, here or at the leader before, looks at the state later. Nothing is appended until
    /// [`RaftCore::on_restore_stored`].
    pub(super) fn on_begin_restore(&mut self, request: RequestId, above: LogIndex) {
        if let Err(refusal) = self.check_change(None) {
            self.refuse(request, refusal);
            return;
        }
        // A change of members may follow an entry that only gives the cluster its id. A snapshot may not: it
        // would make that id permanent here, although the others may never commit it.
        let index = self.configuration_index();
        if index > self.commit {
            self.refuse(request, Refusal::ChangeInProgress { index });
            return;
        }
        if let Some(leader) = self.leader_mut() {
            leader.restore_asked = Some((request, above));
        }
        self.begin_restore();
    }

    /// When the restore that was asked for may begin; `None` if there is none.
    pub(super) fn restore_due(&self) -> Option<Time> {
        let RoleState::Leader(leader) = &self.role else { return None };
        leader.restore_asked.map(|_| self.lease.told())
    }

    pub(super) fn begin_restore(&mut self) {
        if self.restore_due().is_none_or(|due| due > self.now) {
            return;
        }
        let asked = self.leader_mut().and_then(|leader| leader.restore_asked.take());
        let Some((request, above)) = asked else { return };
        let index = LogIndex(self.log.last().index.max(above).0.saturating_add(1));
        if index.0 > INDEX_MAX {
            self.refuse(request, Refusal::RestoreFailed);
            return;
        }
        let last = EntryId { term: self.hard_state.term, index };
        let meta = SnapshotMeta {
            last,
            configuration: self.configuration().clone(),
            configuration_index: self.configuration_index(),
            size: 0,
        };
        self.restore.storing = Some(Storing { meta: meta.clone(), refused: false });
        self.out.push(Effect::Resolve { request, outcome: Outcome::RestoreBegun { meta } });
    }

    /// The snapshot is durable, or is not on the disk and never will be.
    ///
    /// One that comes too late, after leadership was lost, is refused and stays fenced off until it is gone
    /// from the disk.
    pub(super) fn on_restore_stored(&mut self, request: RequestId, last: EntryId, size: Option<u64>) {
        let leads = matches!(self.role, RoleState::Leader(_)) && last.term == self.hard_state.term;
        let refusal = if leads { Refusal::RestoreFailed } else { self.not_leader() };
        let storing = self.restore.storing.take_if(|storing| storing.meta.last == last);
        match (storing, size) {
            (Some(Storing { meta, .. }), Some(size)) if leads => {
                self.take_restored(request, SnapshotMeta { size, ..meta });
            }
            (Some(storing), Some(_)) => {
                self.restore.storing = Some(Storing { refused: true, ..storing });
                self.refuse(request, refusal);
            }
            (Some(Storing { refused: true, .. }), None) => {}
            (Some(_) | None, _) => self.refuse(request, refusal),
        }
    }

    /// Whether nothing may be appended, because a snapshot from outside is about to take the place of it all.
    pub(super) fn awaits_restore(&self) -> bool {
        self.restore.storing.is_some() || self.restore_due().is_some()
    }

    /// Whether a restart might find a snapshot from outside that is not this server's state, so that its log
    /// may vanish.
    pub(super) fn is_storing(&self) -> bool {
        self.restore.storing.is_some()
    }

    fn take_restored(&mut self, request: RequestId, meta: SnapshotMeta) {
        let last = meta.last;
        self.reset_log(last);
        self.commit = last.index;
        self.configurations.replace(&meta);
        self.snapshot = Some(meta.clone());
        self.restore.installed = last.index;
        self.notify_configuration();
        self.out.push(Effect::Restore { meta });
        let Some(leader) = self.leader_mut() else { return };
        leader.restoring = Some(Restoring { last, request });
        // What is read now would be gone if this leader failed.
        leader.first = last.index.next();
        leader.ready = false;
        leader.uncommitted_bytes = 0;
        leader.read_round = None;
        leader.reads.iter_mut().for_each(|read| read.after = None);
        for progress in leader.followers.values_mut() {
            progress.probe_from(progress.matched.next());
            progress.commit_sent = LogIndex::ZERO;
            progress.paused = false;
        }
        self.append_own(EntryKind::Noop, bytes::Bytes::new(), bytes::Bytes::new());
        self.replicate_to_all();
        self.advance_commit();
    }

    /// Answers a restore whose first entry afterwards is committed.
    pub(super) fn finish_restore(&mut self) {
        let Some(leader) = self.leader_mut().filter(|leader| leader.ready) else { return };
        if let Some(Restoring { last, request }) = leader.restoring.take() {
            self.out.push(Effect::Resolve { request, outcome: Outcome::Restored { last } });
        }
    }

    /// Whether a snapshot from outside is on its way into the cluster.
    pub(super) fn is_restoring(&self) -> bool {
        self.awaits_restore() || matches!(&self.role, RoleState::Leader(leader) if leader.restoring.is_some())
    }

    /// Whether an entry of a leader proves that it does not share what is compacted here: terms never fall
    /// along a log, so no log has an entry of a newer term before this base. Without a restore that failed
    /// half-way this cannot be.
    pub(super) fn contradicts_base(&self, id: EntryId) -> bool {
        let base = self.log.base();
        (id.index < base.index && id.term > base.term) || (id.index == base.index && id.term != base.term)
    }

    /// Has the state machine take in the leader's snapshot, which the log and the configuration follow
    /// already.
    pub(super) fn take_over_state(&mut self, meta: SnapshotMeta) {
        self.notify_configuration();
        self.restore.installed = meta.last.index;
        self.drop_overtaken_reads();
        self.out.push(Effect::Restore { meta });
        self.note_agreement();
    }

    /// Notes that the log was just compared with the leader's where both begin or later, and found to be the
    /// same history. What was left is forgotten once the log ends in something newer.
    pub(super) fn note_agreement(&mut self) {
        self.restore.agreed = self.hard_state.term;
        if self.log.last() >= self.restore.left {
            self.restore.left = EntryId::default();
        }
        self.serve_follower_reads();
    }

    /// Whether the state here is known to be the leader's, so that an index of the leader's means the same
    /// here.
    pub(super) fn shares_history(&self) -> bool {
        self.restore.agreed == self.hard_state.term
    }

    /// The leader's entries are of another history than what is compacted here.
    pub(super) fn on_left_behind(&mut self, reply: ReplyToken) {
        if !self.may_be_undecided() {
            // No leader of this cluster sends that.
            self.out.push(Effect::Ignore { reply });
            return;
        }
        self.restore.left_behind = self.hard_state.term;
        let refusal = Response::Append {
            term: self.hard_state.term,
            success: false,
            last_log: LogIndex::ZERO,
            features: Features(Features::OURS.0 | Features::LEFT_BEHIND.0),
            incarnation: self.hard_state.incarnation,
        };
        self.respond_after_hard_state(reply, refusal);
    }

    /// Whether what is here rests on a snapshot that was not taken here, and nothing after it is known to be
    /// committed: only then it can be a restore that was never decided.
    pub(super) fn may_be_undecided(&self) -> bool {
        self.commit == self.restore.installed && self.log.base().index == self.restore.installed
    }

    /// Whether a leader's snapshot is taken that ends at or before the commit index: the present leader has
    /// shown that what is here is of a history that is over, or the snapshot shows it. Not while the state
    /// machine has that still to take in.
    #[must_use]
    pub fn takes_back(&self, last: EntryId) -> bool {
        let shown = self.restore.left_behind == self.hard_state.term || self.contradicts_base(last);
        shown
            && self.may_be_undecided()
            && self.applied == self.commit
            && last.index <= self.commit
            && last != self.log.base()
    }

    /// Takes the leader's snapshot, which is durable here already, in place of everything.
    pub(super) fn go_back(&mut self, meta: SnapshotMeta, reply: ReplyToken) {
        self.restore.left = self.restore.left.max(self.log.base());
        let to = meta.last;
        self.reset_log(to);
        self.commit = to.index;
        // Nothing is applied until the driver says so.
        self.applied = LogIndex::ZERO;
        self.snapshot = Some(meta.clone());
        self.configurations = Configurations::recompute(self.snapshot.as_ref(), &self.log);
        self.take_over_state(meta);
        self.acknowledge_snapshot(reply);
    }

    /// Whether this server has left a restore that its next start may find. What would make room for a
    /// snapshot of its own might be the restore, or the one that its log follows, so none is to be taken.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.restore.left > EntryId::default()
    }

    /// What a candidate's log must not be older than.
    pub(super) fn vote_floor(&self) -> EntryId {
        self.log.last().max(self.restore.left)
    }

    /// Takes note of a follower that holds another history. What it acknowledged before it found out was
    /// compacted there, and taken for committed; or it had left that history, and a crash has brought it
    /// back.
    pub(super) fn note_left_behind(
        &mut self,
        from: &ServerId,
        sequence: Sequence,
        success: bool,
        features: Features,
    ) {
        let Some(progress) = self.leader_mut().and_then(|leader| leader.followers.get_mut(from)) else {
            return;
        };
        if !success && features.contains(Features::LEFT_BEHIND) && progress.awaits(sequence) {
            progress.divergence = Divergence::WantsSnapshot;
            progress.matched = LogIndex::ZERO;
        }
    }

    /// Whether a follower can only be helped by a snapshot, and there is none yet: the driver takes one,
    /// however few entries it would hold.
    #[must_use]
    pub fn wants_snapshot(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        let wants = |progress: &Progress| progress.divergence == Divergence::WantsSnapshot;
        self.snapshot.is_none() && leader.followers.values().any(wants)
    }
}
