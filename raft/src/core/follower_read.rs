//! Linearizable follower reads, using a read index from the leader.
//!
//! The follower sends [`Request::ReadIndex`]. The leader confirms it like a local read (see `read`) and
//! returns the index. The follower serves the read once it has committed and applied that index. It matches
//! responses by its own sequence number, so a response to an earlier request cannot confirm a later read.
//! Reads that arrive while a request is in flight share the next one.
//!
//! Every read completes: it is confirmed, or rejected on a leader change, a lost request, a storage failure
//! or a timeout. The RPC is sent only to a leader that advertises it, because other implementations would
//! close the connection. Reads wait until the leader's first heartbeat reveals its features.

use std::collections::VecDeque;

use raft_types::{LogIndex, ServerId, Time};

use super::RaftCore;
use super::io::{Effect, Outcome, Peer, Refusal, ReplyToken, RequestId, Sequence};
use super::message::{Features, Request, Response};
use super::read::READS_MAX;
use super::role::Reader;

/// A follower's pending reads.
#[derive(Debug, Default)]
pub(super) struct FollowerReads {
    /// Not confirmed yet, oldest first.
    waiting: VecDeque<Wait>,
    /// How many reads at the front of `waiting` the in-flight request covers.
    asked: usize,
    under_way: Option<Sequence>,
    /// Confirmed at an index that is not committed here yet. Neither indexes nor deadlines decrease.
    behind: VecDeque<(LogIndex, Wait)>,
    /// The current leader's features; `None` until its first heartbeat, which may arrive after an append.
    features: Option<Features>,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    request: RequestId,
    deadline: Time,
}

impl FollowerReads {
    /// The earliest deadline of any pending read.
    pub(super) fn deadline(&self) -> Time {
        let first = |wait: Option<&Wait>| wait.map_or(Time::NEVER, |wait| wait.deadline);
        first(self.waiting.front()).min(first(self.behind.front().map(|(_, wait)| wait)))
    }

    fn len(&self) -> usize {
        self.waiting.len() + self.behind.len()
    }

    /// Takes the reads that the in-flight request covers.
    fn take_asked(&mut self) -> Vec<Wait> {
        self.under_way = None;
        self.waiting.drain(..std::mem::take(&mut self.asked)).collect()
    }

    /// Takes all unconfirmed reads.
    fn take_unconfirmed(&mut self) -> Vec<Wait> {
        (self.asked, self.under_way) = (0, None);
        self.waiting.drain(..).collect()
    }

    /// Takes the reads whose index is committed.
    fn take_reached(&mut self, commit: LogIndex) -> Vec<(LogIndex, Wait)> {
        let count = self.behind.iter().take_while(|(index, _)| *index <= commit).count();
        self.behind.drain(..count).collect()
    }

    /// Takes the expired reads.
    fn take_expired(&mut self, now: Time) -> Vec<Wait> {
        let due = |wait: &&Wait| wait.deadline <= now;
        let count = self.waiting.iter().take_while(due).count();
        self.asked = self.asked.saturating_sub(count);
        if self.asked == 0 {
            // No read needs that response any more.
            self.under_way = None;
        }
        let mut expired: Vec<Wait> = self.waiting.drain(..count).collect();
        let count = self.behind.iter().take_while(|(_, wait)| due(&wait)).count();
        expired.extend(self.behind.drain(..count).map(|(_, wait)| wait));
        expired
    }
}

impl RaftCore {
    /// Handles a read on a server that is not the leader.
    pub(super) fn ask_leader_to_read(&mut self, request: RequestId) {
        let Some(leader) = self.leader.clone() else {
            let refusal = self.not_leader();
            return self.refuse(request, refusal);
        };
        if self.follower_reads.features.is_some_and(|features| !features.contains(Features::READ_INDEX)) {
            return self.refuse(request, Refusal::ReadNotSpoken { leader });
        }
        if self.follower_reads.len() >= READS_MAX {
            return self.refuse(request, Refusal::Overloaded);
        }
        // Allow one election timeout for the leader to confirm or step down, and one for the entries to
        // arrive.
        let limit = self.now + self.config.election_timeout * 2;
        let before = self.follower_reads.waiting.back().map_or(Time::ZERO, |wait| wait.deadline);
        let wait = Wait { request, deadline: limit.max(before) };
        self.follower_reads.waiting.push_back(wait);
        self.ask_for_read_index(&leader);
    }

    /// Sends one request for all waiting reads, unless one is in flight.
    fn ask_for_read_index(&mut self, leader: &Peer) {
        let reads = &self.follower_reads;
        if reads.under_way.is_some() || reads.waiting.is_empty() || reads.features.is_none() {
            return;
        }
        let sequence = self.take_sequence();
        self.follower_reads.under_way = Some(sequence);
        self.follower_reads.asked = self.follower_reads.waiting.len();
        let (request, regard) = (Request::ReadIndex, self.regard(&leader.id));
        self.out.push(Effect::Send { to: leader.clone(), sequence, request, regard });
    }

    /// Records the features advertised in the leader's heartbeat.
    pub(super) fn note_leaders_features(&mut self, features: Features) {
        self.follower_reads.features = Some(features);
        let Some(leader) = self.leader.clone() else { return };
        if features.contains(Features::READ_INDEX) {
            self.ask_for_read_index(&leader);
        } else {
            let unconfirmed = self.follower_reads.take_unconfirmed();
            self.refuse_reads(unconfirmed, &Refusal::ReadNotSpoken { leader });
        }
    }

    fn ask_again(&mut self) {
        if let Some(leader) = self.leader.clone().filter(|leader| leader.id != self.me.id) {
            self.ask_for_read_index(&leader);
        }
    }

    /// Whether this response or failure belongs to the in-flight request.
    fn is_under_way(&self, from: &ServerId, sequence: Sequence) -> bool {
        let of_the_leader = self.leader.as_ref().is_some_and(|leader| leader.id == *from);
        of_the_leader && self.follower_reads.under_way == Some(sequence)
    }

    pub(super) fn on_read_index_response(
        &mut self,
        from: &ServerId,
        sequence: Sequence,
        index: Option<LogIndex>,
    ) {
        if !self.is_under_way(from, sequence) {
            return;
        }
        let asked = self.follower_reads.take_asked();
        match index {
            // An index below an installed snapshot refers to replaced state, and the new state may not be on
            // a quorum yet.
            Some(index) if index >= self.restore.installed() => {
                self.confirm_follower_reads(index, asked);
            }
            Some(_) | None => self.refuse_reads(asked, &Refusal::ReadUnconfirmed),
        }
        self.ask_again();
    }

    fn confirm_follower_reads(&mut self, index: LogIndex, asked: Vec<Wait>) {
        let last = self.follower_reads.behind.back().map(|(index, wait)| (*index, wait.deadline));
        let (at, until) = last.unwrap_or((LogIndex::ZERO, Time::ZERO));
        let behind = asked.into_iter().map(|Wait { request, deadline }| {
            (index.max(at), Wait { request, deadline: deadline.max(until) })
        });
        self.follower_reads.behind.extend(behind);
        self.serve_follower_reads();
    }

    /// Resolves the reads whose index is committed here; the driver then waits until it is applied. The index
    /// is meaningless while the local state may have diverged from the leader's.
    pub(super) fn serve_follower_reads(&mut self) {
        if !self.shares_history() {
            return;
        }
        for (index, wait) in self.follower_reads.take_reached(self.commit) {
            self.out.push(Effect::Resolve { request: wait.request, outcome: Outcome::Read { index } });
        }
    }

    /// Rejects reads whose state was replaced by a snapshot. The snapshot may come from a restore that no
    /// quorum has yet, so it cannot stand in for their index.
    pub(super) fn drop_overtaken_reads(&mut self) {
        let overtaken = self.follower_reads.take_reached(self.restore.installed());
        self.refuse_reads(overtaken.into_iter().map(|(_, wait)| wait).collect(), &Refusal::ReadUnconfirmed);
    }

    pub(super) fn on_read_index_failed(&mut self, to: &ServerId, sequence: Sequence) {
        if self.is_under_way(to, sequence) {
            let asked = self.follower_reads.take_asked();
            self.refuse_reads(asked, &Refusal::ReadUnconfirmed);
            self.ask_again();
        }
    }

    pub(super) fn expire_follower_reads(&mut self) {
        if self.follower_reads.deadline() > self.now {
            return;
        }
        let expired = self.follower_reads.take_expired(self.now);
        self.refuse_reads(expired, &Refusal::ReadUnconfirmed);
        self.ask_again();
    }

    /// Rejects unconfirmed reads after a leader change. Confirmed reads stay valid under any leader.
    pub(super) fn forget_asked_leader(&mut self) {
        self.follower_reads.features = None;
        let unconfirmed = self.follower_reads.take_unconfirmed();
        self.refuse_reads(unconfirmed, &Refusal::NotLeader { leader: None });
    }

    /// Rejects all reads after a storage failure, since nothing more will be committed here.
    pub(super) fn abandon_follower_reads(&mut self) {
        self.forget_asked_leader();
        let behind = std::mem::take(&mut self.follower_reads.behind);
        self.refuse_reads(behind.into_iter().map(|(_, wait)| wait).collect(), &Refusal::StorageFailed);
    }

    fn refuse_reads(&mut self, reads: Vec<Wait>, refusal: &Refusal) {
        for wait in reads {
            self.refuse(wait.request, refusal.clone());
        }
    }

    /// Handles a follower's read index request like a local read.
    pub(super) fn on_read_index(&mut self, reply: ReplyToken) {
        if self.queue_read(Reader::Peer(reply)) {
            // The read waits until the follower learns the commit index, so send it now.
            self.announce_commit();
            self.replicate_to_all();
        } else {
            self.answer_read_index(reply, None);
        }
    }

    pub(super) fn answer_read_index(&mut self, reply: ReplyToken, index: Option<LogIndex>) {
        let response = Response::ReadIndex { term: self.hard_state.term, index };
        self.respond_after_hard_state(reply, response);
    }
}

#[cfg(test)]
mod tests;
