//! Linearizable reads by read index (Raft dissertation, section 6.4): the leader records its commit index,
//! confirms its leadership, and serves the read once that index is applied.
//!
//! Only responses to requests sent after the read arrived can confirm it; sequence numbers identify them. All
//! reads that arrive during a round of heartbeats share the next one. A round is identified by the sequence number
//! of its first request.
//!
//! The leader generates these numbers itself, because those of clients and followers can repeat. It delays reads until the
//! first entry of its term has committed.

use raft_types::Server;

use super::io::{Effect, Outcome, Refusal, RequestId, Sequence};
use super::quorum;
use super::role::{PendingRead, Reader, RoleState};
use super::state::RaftCore;

/// The maximum number of pending reads.
pub(super) const READS_MAX: usize = 65_536;

impl RaftCore {
    pub(super) fn on_read(&mut self, request: RequestId) {
        if self.awaits_choice() {
            self.refuse(request, Refusal::AwaitsChoice);
        } else if matches!(self.role, RoleState::Leader(_)) {
            self.on_verify_leader(request);
        } else {
            self.queue_follower_read(request);
        }
    }

    pub(super) fn on_verify_leader(&mut self, request: RequestId) {
        if !matches!(self.role, RoleState::Leader(_)) {
            let refusal = self.not_leader();
            self.refuse(request, refusal);
        } else if !self.queue_read(Reader::Client(request)) {
            self.refuse(request, Refusal::Overloaded);
        }
    }

    /// Queues a read for the next round. Returns false if the queue is full or this server is not the leader.
    pub(super) fn queue_read(&mut self, reader: Reader) -> bool {
        let index = self.commit;
        let Some(leader) = self.leader_mut().filter(|leader| leader.reads.len() < READS_MAX) else {
            return false;
        };
        leader.reads.push_back(PendingRead { reader, index, round: None });
        self.start_read_round();
        true
    }

    /// Starts a round for the queued reads unless one is in progress. Reads wait until the leader has
    /// committed an entry in its term, because until then its commit index may be stale.
    pub(super) fn start_read_round(&mut self) {
        let commit = self.commit;
        let Some(leader) = self.leader_mut() else { return };
        if !leader.committed_in_term
            || leader.read_round.is_some()
            || leader.reads.iter().all(|read| read.round.is_some())
        {
            return;
        }
        let first = self.send_read_round();
        if let Some(leader) = self.leader_mut() {
            leader.read_round = Some(first);
            for read in leader.reads.iter_mut().filter(|read| read.round.is_none()) {
                read.round = Some(first);
                read.index = read.index.max(commit);
            }
        }
        self.confirm_reads();
    }

    /// Completes the reads of the current round once a quorum has responded to it.
    pub(super) fn confirm_reads(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let Some(round) = leader.read_round else { return };
        let acknowledged = |server: &Server| {
            if server.id == self.me.id {
                return Sequence(u64::MAX);
            }
            leader.progress_for_quorum(server).map_or(Sequence(0), |progress| progress.acked_sequence)
        };
        let confirmed = quorum::reached_by_quorum(self.configuration(), acknowledged);
        if confirmed.is_none_or(|confirmed| confirmed < round) {
            return;
        }
        self.finish_read_round(round);
    }

    pub(super) fn finish_read_round(&mut self, round: Sequence) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.read_round = None;
        let in_round = |read: &&PendingRead| read.round.is_some_and(|first| first <= round);
        let count = leader.reads.iter().take_while(in_round).count();
        let confirmed: Vec<PendingRead> = leader.reads.drain(..count).collect();
        for PendingRead { reader, index, .. } in confirmed {
            match reader {
                Reader::Client(request) => {
                    self.out.push(Effect::Resolve { request, outcome: Outcome::Read { index } });
                }
                Reader::Peer(reply) => self.respond_to_read_index(reply, Some(index)),
            }
        }
        self.start_read_round();
    }
}
