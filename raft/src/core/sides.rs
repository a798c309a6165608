//! Shows this server's side to others, and obeys the fences that [`crate::fence`] decides.

use std::time::Duration;

use bytes::Bytes;
use raft_types::{ClusterId, History, Incarnation, LogIndex, ServerId};

use super::landmark;
use super::message::{Entry, EntryKind};
use super::state::{MEMORY, RaftCore};
use crate::fence::{self, Contact, Fence, LEADER_TASK, Record, Side, Usage};

impl RaftCore {
    /// [Fences](crate::fence) this server, because a recovery has replaced its cluster. Nothing happens if `successor`
    /// is unrelated or older, or is fenced for a stronger reason. Call [`RaftCore::step`] next.
    ///
    /// This is the caller's decision, so it also stops a side that is [in use](crate::fence).
    pub fn supersede(&mut self, successor: ClusterId) {
        if let Some(own) = self.cluster().filter(|own| successor.generations_after(*own) >= Some(0)) {
            self.integrity.record.undecided.retain(|it| *it != successor);
            Fence::recovered(own, successor).merge_into(&mut self.integrity.record.fences, own);
            self.stop_if_fenced();
        }
    }

    /// Gives this server that long to [meet](RaftCore::meet) a member that refuses it as part of a recovered cluster.
    /// Without a meeting, it is then fenced, unless its side is [in use](crate::fence). Default: zero.
    pub(crate) const fn set_meeting_timeout(&mut self, timeout: Duration) {
        self.integrity.meeting_timeout = timeout;
    }

    /// The cluster id with which to refuse a request from the cluster `sender`. A sender that cannot meet this server
    /// fences itself if it gets the id of a recovery of its cluster. So it gets that id only if this side [replaces](Side::replaces) it.
    #[must_use]
    pub(crate) fn cluster_for_refusal(&self, sender: Option<ClusterId>) -> Option<ClusterId> {
        let is_unproven = |own: &ClusterId| {
            sender.is_some_and(|it| own.generations_after(it) > Some(0) && !self.side().replaces(it))
        };
        // A fenced server stops the other members too, even if they cannot reach the cluster that continues.
        match self.superseded_by() {
            Some(continuing) if [self.cluster(), Some(continuing)].contains(&sender) => Some(continuing),
            Some(_) => self.side().successor_of(sender?),
            None => self.cluster().filter(|own| !is_unproven(own)),
        }
    }

    /// What this server shows when it meets another.
    #[must_use]
    pub fn side(&self) -> Side {
        let Record { fences, conflict, choice, left, .. } = self.integrity.record.clone();
        let has_leader = self.leader.is_some() && conflict.is_none();
        let uncommitted = Some(self.log.last().index.ahead_of(self.commit));
        let usage = Usage {
            last_write: self.history.last_write(self.log.last().index),
            recent_write: self.recent_write(),
            only_tasks_from: Some(
                self.integrity
                    .client_write
                    .filter(|at| self.is_recent(*at))
                    .map_or(LogIndex::ZERO, LogIndex::next),
            ),
        };
        let undecided = self.undecided().collect();
        Side {
            history: self.history(),
            has_leader,
            fences,
            uncommitted,
            conflict,
            choice,
            usage,
            undecided,
            waits: self.waits().copied().collect(),
            left,
        }
    }

    /// See [`Usage::recent_write`].
    pub(super) fn recent_write(&self) -> Option<LogIndex> {
        let may_be_electing = self.now < self.integrity.had_leader_at + MEMORY * self.config.election_timeout;
        let index = self.history.last_write(self.commit)?;
        ((self.leader.is_some() || may_be_electing) && self.is_recent(index)).then_some(index)
    }

    /// A leader's term ends with its process, so nothing in the terms that this process has seen led is from before all
    /// servers were down.
    fn is_recent(&self, index: LogIndex) -> bool {
        let Some(first_term) = self.integrity.first_led_term else { return false };
        self.history.mark_at(index).is_none_or(|(term, _)| term >= first_term)
    }

    fn waits(&self) -> impl Iterator<Item = &fence::Wait> {
        self.integrity.record.waits.iter().filter(|it| it.concerns(self.cluster(), &self.history))
    }

    /// Whether this server [waits](crate::fence#waiting-for-a-choice) for an operator, because another side is in use.
    #[must_use]
    pub fn awaits_choice(&self) -> bool {
        self.waits().next().is_some() && self.fence().is_none()
    }

    /// The other sides with which this one is [undecided](crate::fence).
    pub(crate) fn undecided(&self) -> impl Iterator<Item = ClusterId> {
        // The record may be from before a detach.
        let has_common_origin =
            |it: &ClusterId| self.cluster().is_some_and(|own| it.generations_after(own).is_some());
        self.integrity.record.undecided.iter().copied().filter(has_common_origin)
    }

    /// Notes what an appended entry says about the sides.
    pub(super) fn observe_sides(&mut self, entry: &Entry) {
        if landmark::is_client_write(&entry.kind, &entry.extensions) {
            if !entry.extensions.starts_with(LEADER_TASK) {
                self.integrity.client_write = Some(entry.id.index);
            }
        } else if let Some((other, own)) = landmark::undecided(entry).zip(self.cluster()) {
            let Record { fences, undecided, .. } = &mut self.integrity.record;
            fence::leave_undecided(own, other, fences, undecided);
        } else if let Some(wait) = landmark::wait(entry, self.cluster()) {
            let mut side = self.side();
            side.waits.push(wait);
            side.drop_settled_waits();
            self.integrity.record.waits = side.waits;
        }
    }

    /// Sets or lifts fences, given another server's side. Call [`RaftCore::step`] next.
    pub fn meet(&mut self, other: &Side, contact: Contact) {
        let side = self.side().after_meeting(other, contact);
        if other.history.cluster() == self.cluster() && side.is_relative(other) {
            self.record_shared_id();
        }
        self.record_meeting(other.history.cluster());
        self.adopt_fences(side);
    }

    pub(super) fn adopt_fences(&mut self, side: Side) {
        let record = &mut self.integrity.record;
        let earlier = std::mem::replace(&mut record.undecided, side.undecided.clone());
        let earlier_waits = std::mem::replace(&mut record.waits, side.waits.clone());
        (record.fences, record.choice) = (side.fences, side.choice);
        self.stop_if_fenced();
        // The followers must know these even without meetings, or a restart of all servers would undo them.
        let undecided = side.undecided.into_iter().filter(|it| !earlier.contains(it));
        let waits = side.waits.into_iter().filter(|it| !earlier_waits.contains(it));
        for news in undecided.map(landmark::encode_undecided).chain(waits.map(landmark::encode_wait)) {
            if self.may_append().is_ok() {
                self.append_as_leader(EntryKind::Barrier, Bytes::new(), news);
                self.replicate_to_all();
            }
        }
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
    pub(crate) const fn superseded_by(&self) -> Option<ClusterId> {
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
    pub(crate) fn acknowledgements(&self, left: &[ServerId]) -> Bytes {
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
}
