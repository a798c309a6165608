//! Leadership transfer (Raft dissertation, section 3.10).
//!
//! The leader brings the target up to date, and tells it with `TimeoutNow` to campaign without a pre-vote. The transfer
//! succeeds when the target responds in a newer term. The leader aborts it and keeps leading after an election timeout plus
//! the time that the target needs, by measurement, to catch up and sync its vote. If it is deposed for another reason, the
//! outcome is unknown. Leadership never goes to a server that a joint configuration is removing.
//!
//! A server obeys `TimeoutNow` only from its leader in the current term. hashicorp/raft omits the term, so its request is
//! obeyed only while lease reads are off.

use std::time::Duration;

use raft_types::{ServerId, Term};

use super::io::{Effect, Outcome, Peer, Refusal, ReplyToken, RequestId, Sequence};
use super::message::{Request, Response};
use super::progress::{Progress, SentRequest};
use super::role::{RoleState, Transfer};
use super::state::RaftCore;

impl RaftCore {
    /// Whether a leadership transfer is in progress. Nothing is appended during one.
    #[must_use]
    pub(crate) const fn is_transferring_leadership(&self) -> bool {
        matches!(&self.role, RoleState::Leader(leader) if leader.transfer.is_some())
    }

    pub(super) fn on_transfer(&mut self, request: RequestId, to: Option<ServerId>) {
        let RoleState::Leader(leader) = &self.role else {
            let refusal = self.not_leader();
            self.refuse(request, refusal);
            return;
        };
        if leader.transfer.is_some() {
            self.refuse(request, Refusal::TransferInProgress);
            return;
        }
        if self.is_restoring() {
            self.refuse(request, Refusal::RestoreInProgress);
            return;
        }
        let target = to.or_else(|| self.most_up_to_date_voter(|_| true));
        // An outgoing voter of a joint configuration could not remain leader.
        let has_vote = |id: &ServerId| self.configuration().voters().any(|server| server.id == *id);
        let valid = |id: &ServerId| *id != self.me.id && has_vote(id);
        let Some(target) = target.filter(valid) else {
            self.refuse(request, Refusal::InvalidTarget);
            return;
        };
        self.begin_transfer(Some(request), &target);
    }

    /// Starts a transfer. `target` must be another voter, and no transfer may be in progress.
    pub(super) fn begin_transfer(&mut self, request: Option<RequestId>, target: &ServerId) {
        let deadline = self.now + self.config.election_timeout + self.transfer_phase_duration(target);
        if let Some(leader) = self.leader_mut() {
            leader.transfer = Some(Transfer {
                request,
                target: target.clone(),
                deadline,
                timeout_now: None,
                taken_over: false,
            });
        }
        self.replicate(target);
        self.continue_transfer(target);
    }

    /// The time that slow disks and links add to each phase of a transfer: the target catches up, and then persists
    /// its vote. Writes wait meanwhile, so it is bounded.
    fn transfer_phase_duration(&self, target: &ServerId) -> Duration {
        let RoleState::Leader(leader) = &self.role else { return Duration::ZERO };
        let replication_time =
            leader.followers.get(target).map_or(Duration::ZERO, Progress::replication_time);
        replication_time.min(self.config.disk_stall_limit)
    }

    /// Delays this server's next campaign when it steps down during a transfer. That gives the target (its successor)
    /// time to win, even if it needs the slowest follower's vote.
    pub(super) fn wait_for_successor(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        if leader.transfer.as_ref().is_some_and(|transfer| transfer.timeout_now.is_some()) {
            let slowest =
                self.configuration().voters().map(|voter| self.transfer_phase_duration(&voter.id)).max();
            self.successor_deadline = self.now + slowest.unwrap_or_default();
        }
    }

    /// Sends `TimeoutNow` once the target has the whole log. Nothing is appended during a transfer, so it can
    /// catch up.
    pub(super) fn continue_transfer(&mut self, from: &ServerId) {
        let now = self.now;
        let last = self.log.last().index;
        let Some(leader) = self.leader_mut() else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        let caught_up = leader.followers.get(from).is_some_and(|progress| progress.matched == last);
        // After the deadline this leader resumes appending entries, which the target would lack.
        let in_time = now < transfer.deadline;
        if transfer.target == *from && transfer.timeout_now.is_none() && caught_up && in_time {
            let (sequence, phase) = (self.send_timeout_now(from), self.transfer_phase_duration(from));
            if let Some(transfer) = self.leader_mut().and_then(|leader| leader.transfer.as_mut()) {
                transfer.timeout_now = Some(sequence);
                // An entry appended before the vote request arrives would cost the target the election.
                transfer.deadline = transfer.deadline.max(now + phase);
            }
        }
    }

    pub(super) fn send_timeout_now(&mut self, to: &ServerId) -> Sequence {
        let sequence = self.take_sequence();
        let now = self.now;
        let term = self.hard_state.term;
        self.lease.revoke();
        let Some(leader) = self.leader_mut() else { return sequence };
        let Some(progress) = leader.followers.get_mut(to) else { return sequence };
        progress.record_sent(sequence, now, SentRequest::TimeoutNow);
        let to = progress.peer.clone();
        let request = Request::TimeoutNow { term: Some(term) };
        let expected_peer = self.expected_peer(&to.id);
        self.out.push(Effect::send(to, sequence, request, expected_peer));
        sequence
    }

    /// Marks the transfer as successful if its target appears in a higher term after `TimeoutNow` was sent.
    pub(super) fn record_takeover(&mut self, from: &ServerId, term: Term) {
        let newer = term > self.hard_state.term;
        if let Some(transfer) = self.leader_mut().and_then(|leader| leader.transfer.as_mut()) {
            transfer.taken_over |= newer && transfer.timeout_now.is_some() && transfer.target == *from;
        }
    }

    /// Whether another server than the target of a transfer reports the higher term first. If the driver drops that
    /// response, the transfer ends with a known outcome once the target is heard.
    #[cfg(feature = "tokio")]
    pub(crate) fn precedes_takeover(&self, from: &ServerId, response: &Response) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        leader
            .transfer
            .as_ref()
            .is_some_and(|transfer| transfer.timeout_now.is_some() && transfer.target != *from)
            && response.term() == Some(Term(self.hard_state.term.0 + 1))
    }

    pub(super) fn expire_transfer(&mut self) {
        let now = self.now;
        let due =
            |leader: &mut super::role::Leader| leader.transfer.as_ref().is_some_and(|t| now >= t.deadline);
        if self.leader_mut().is_some_and(due) {
            self.fail_transfer();
        }
    }

    pub(super) fn on_timeout_now_failed(&mut self, sequence: Sequence) {
        // Ignore failures from an earlier transfer.
        let is_current_transfer = |leader: &mut super::role::Leader| {
            leader.transfer.as_ref().is_some_and(|transfer| transfer.timeout_now == Some(sequence))
        };
        if self.leader_mut().is_some_and(is_current_transfer) {
            self.fail_transfer();
        }
    }

    pub(super) fn fail_transfer(&mut self) {
        if let Some(transfer) = self.leader_mut().and_then(|leader| leader.transfer.take()) {
            self.resolve_transfer(transfer.request, Outcome::Refused(Refusal::TransferFailed));
        }
    }

    pub(super) fn resolve_transfer(&mut self, request: Option<RequestId>, outcome: Outcome) {
        self.out.extend(request.map(|request| Effect::Resolve { request, outcome }));
    }

    pub(super) fn on_timeout_now_response(&mut self, from: &ServerId, sequence: Sequence) {
        if let Some(progress) = self.leader_mut().and_then(|leader| leader.followers.get_mut(from)) {
            progress.record_response(sequence);
        }
    }

    /// Campaigns without a pre-vote if the request is from the current leader in the current term and this
    /// server may campaign. With lease reads, a request without a term is ignored, because it may predate the
    /// current lease.
    pub(super) fn on_timeout_now(&mut self, from: &Peer, term: Option<Term>, reply: ReplyToken) {
        let in_current_term = term.map_or(!self.config.lease_reads, |term| term == self.hard_state.term);
        let from_leader = self.leader.as_ref().is_some_and(|leader| leader.id == from.id);
        if in_current_term && from_leader && self.may_campaign() && !matches!(self.role, RoleState::Leader(_))
        {
            self.out.push(Effect::Respond { reply, response: Response::TimeoutNow });
            self.campaign(true);
        } else {
            self.out.push(Effect::Ignore { reply });
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::core::tests::scripted::Scripted;

    #[test]
    fn transfer_needs_a_leader_and_a_member() {
        assert!(Scripted::follower(&[], 0).core.transfer_phase_duration(&"b".into()).is_zero());
        Scripted::leader().assert_ignores(|core| _ = core.send_timeout_now(&"z".into()));
    }
}
