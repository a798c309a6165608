//! Linearizable follower reads, using a read index from the leader.
//!
//! The follower sends [`Request::ReadIndex`]. The leader confirms it like a local read (see `read`) and
//! returns the index. The follower serves the read once it has committed and applied that index. It matches
//! responses by its own sequence number, so a response to an earlier request cannot confirm a later read.
//! Reads that arrive while a request is in flight share the next one.
//!
//! Every read completes: it is confirmed, or rejected on a leader change, a lost request, a storage failure
//! or a timeout. The RPC is sent only to a leader that advertises it, because other implementations would
//! close the connection. Reads wait until the leader's first heartbeat reveals its features, and fail with
//! `ReadNotSpoken` if it does not support follower reads.
//!
//! This is how etcd does it. An index in each heartbeat would be as old as the heartbeat, with no way to tell which reads
//! it covers. Follower leases would depend on clocks, and make every write wait for their holders.

use raft_types::{LogIndex, ServerId, Time};

use super::io::{Effect, Outcome, Peer, Refusal, ReplyToken, RequestId, Sequence};
use super::message::{Features, Request, Response};
use super::read::READS_MAX;
use super::role::Reader;
use super::state::{QueuedRead, RaftCore};

impl RaftCore {
    /// Handles a read on a server that is not the leader.
    pub(super) fn queue_follower_read(&mut self, request: RequestId) {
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
        let previous_deadline = self.follower_reads.waiting.back().map_or(Time::ZERO, |read| read.deadline);
        let read = QueuedRead { request, deadline: limit.max(previous_deadline) };
        self.follower_reads.waiting.push_back(read);
        self.request_read_index(&leader);
    }

    /// Sends one request for all waiting reads, unless one is in flight.
    fn request_read_index(&mut self, leader: &Peer) {
        let reads = &self.follower_reads;
        if reads.in_flight.is_some() || reads.waiting.is_empty() || reads.features.is_none() {
            return;
        }
        let sequence = self.take_sequence();
        self.follower_reads.in_flight = Some(sequence);
        self.follower_reads.requested = self.follower_reads.waiting.len();
        let request = Request::ReadIndex;
        let expected_peer = self.expected_peer(&leader.id);
        self.out.push(Effect::send(leader.clone(), sequence, request, expected_peer));
    }

    /// Records the features advertised in the leader's heartbeat.
    pub(super) fn record_leader_features(&mut self, features: Features) {
        self.follower_reads.features = Some(features);
        let Some(leader) = self.leader.clone() else { return };
        if features.contains(Features::READ_INDEX) {
            self.request_read_index(&leader);
        } else {
            let unconfirmed = self.follower_reads.take_unconfirmed();
            self.refuse_reads(unconfirmed, &Refusal::ReadNotSpoken { leader });
        }
    }

    fn request_next_read_index(&mut self) {
        if let Some(leader) = self.leader.clone().filter(|leader| leader.id != self.me.id) {
            self.request_read_index(&leader);
        }
    }

    /// Whether this response or failure belongs to the in-flight request.
    fn is_in_flight(&self, from: &ServerId, sequence: Sequence) -> bool {
        let from_leader = self.leader.as_ref().is_some_and(|leader| leader.id == *from);
        from_leader && self.follower_reads.in_flight == Some(sequence)
    }

    pub(super) fn on_read_index_response(
        &mut self,
        from: &ServerId,
        sequence: Sequence,
        index: Option<LogIndex>,
    ) {
        if !self.is_in_flight(from, sequence) {
            return;
        }
        let reads = self.follower_reads.take_requested();
        match index {
            // An index below an installed snapshot refers to replaced state, and the new state may not be on
            // a quorum yet.
            Some(index) if index >= self.restore.installed_index() => {
                self.confirm_follower_reads(index, reads);
            }
            Some(_) | None => self.refuse_reads(reads, &Refusal::ReadUnconfirmed),
        }
        self.request_next_read_index();
    }

    fn confirm_follower_reads(&mut self, index: LogIndex, reads: Vec<QueuedRead>) {
        let last = self.follower_reads.confirmed.back().map(|(index, read)| (*index, read.deadline));
        let (min_index, min_deadline) = last.unwrap_or((LogIndex::ZERO, Time::ZERO));
        let confirmed = reads.into_iter().map(|QueuedRead { request, deadline }| {
            (index.max(min_index), QueuedRead { request, deadline: deadline.max(min_deadline) })
        });
        self.follower_reads.confirmed.extend(confirmed);
        self.serve_follower_reads();
    }

    /// Resolves the reads whose index is committed here; the driver then waits until it is applied. The index
    /// is meaningless while the local state may have diverged from the leader's.
    pub(super) fn serve_follower_reads(&mut self) {
        if !self.matches_leader_log() {
            return;
        }
        for (index, read) in self.follower_reads.take_committed(self.commit) {
            self.out.push(Effect::Resolve { request: read.request, outcome: Outcome::Read { index } });
        }
    }

    /// Rejects reads whose state was replaced by a snapshot. That may be a backup that the leader is restoring and that
    /// no quorum has yet, so it must not be used to serve them.
    pub(super) fn reject_superseded_reads(&mut self) {
        let superseded = self.follower_reads.take_committed(self.restore.installed_index());
        self.refuse_reads(superseded.into_iter().map(|(_, read)| read).collect(), &Refusal::ReadUnconfirmed);
    }

    pub(super) fn on_read_index_failed(&mut self, to: &ServerId, sequence: Sequence) {
        if self.is_in_flight(to, sequence) {
            let reads = self.follower_reads.take_requested();
            self.refuse_reads(reads, &Refusal::ReadUnconfirmed);
            self.request_next_read_index();
        }
    }

    pub(super) fn expire_follower_reads(&mut self) {
        if self.follower_reads.deadline() > self.now {
            return;
        }
        let expired = self.follower_reads.take_expired(self.now);
        self.refuse_reads(expired, &Refusal::ReadUnconfirmed);
        self.request_next_read_index();
    }

    /// Rejects unconfirmed reads after a leader change. Confirmed reads stay valid under any leader.
    pub(super) fn reject_unconfirmed_reads(&mut self) {
        self.follower_reads.features = None;
        let unconfirmed = self.follower_reads.take_unconfirmed();
        self.refuse_reads(unconfirmed, &Refusal::NotLeader { leader: None });
    }

    /// Rejects all reads after a storage failure, since nothing more will be committed here.
    pub(super) fn abandon_follower_reads(&mut self) {
        self.reject_unconfirmed_reads();
        let confirmed = std::mem::take(&mut self.follower_reads.confirmed);
        self.refuse_reads(confirmed.into_iter().map(|(_, read)| read).collect(), &Refusal::StorageFailed);
    }

    fn refuse_reads(&mut self, reads: Vec<QueuedRead>, refusal: &Refusal) {
        for read in reads {
            self.refuse(read.request, refusal.clone());
        }
    }

    /// Handles a follower's read index request like a local read.
    pub(super) fn on_read_index(&mut self, reply: ReplyToken) {
        if !self.awaits_choice() && self.queue_read(Reader::Peer(reply)) {
            // The read waits until the follower learns the commit index, so send it now.
            self.announce_commit();
            self.replicate_to_all();
        } else {
            self.respond_to_read_index(reply, None);
        }
    }

    pub(super) fn respond_to_read_index(&mut self, reply: ReplyToken, index: Option<LogIndex>) {
        let response = Response::ReadIndex { term: self.hard_state.term, index };
        self.respond_after_hard_state(reply, response);
    }
}

#[cfg(test)]
mod tests;
