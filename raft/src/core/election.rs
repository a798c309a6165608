//! Elections and step-down: pre-vote, voting and check-quorum.
//!
//! Votes depend only on term and log, not on the local configuration, because a voter may not know yet that
//! it is one (Raft dissertation, section 4.1). Pre-vote and leader stickiness (a server in contact with a
//! leader grants no votes) keep removed servers from disrupting the cluster.
//!
//! hashicorp/raft checks its local configuration instead, which can leave a live majority without a leader. Here only the
//! candidate checks: it counts the votes of its current voters.
//!
//! An election may take longer than its timeout, because every vote is synced. These rules let it finish:
//! * a server that is persisting a vote neither campaigns nor grants a pre-vote;
//! * a vote counts as long as its term lasts, even if the candidate has begun another pre-vote;
//! * a leader that has transferred leadership gives the slowest voter time to sync its vote;
//! * of two simultaneous pre-votes, only that of the server with the longer log, or else the lower id, continues;
//! * the upper bound of the timeout doubles after each election without a leader, up to eight timeouts. The lower
//!   bound never changes, so leases are unaffected.
//!
//! For check-quorum, contact with a follower counts from when each acknowledged request was *sent*. A leader also steps
//! down if its disk stalls, because its heartbeats would otherwise sustain a leader that commits nothing.

use std::time::Duration;

use raft_types::{Configuration, EntryId, Incarnation, LogIndex, Server, ServerId, Term, Time};
use rand::RngExt;

use super::cluster::BOOTSTRAP_ENTRY;
use super::io::{Effect, Event, Input, Outcome, Peer, Refusal, ReplyToken, Role, Sequence};
use super::message::{EntryKind, Request, Response};
use super::progress::Progress;
use super::quorum;
use super::role::{Candidate, Leader, Reader, RoleState};
use super::state::RaftCore;

/// The upper bound of the election timeout doubles at most this many times, to eight times the configured timeout.
const BACKOFF_MAX: u32 = 2;
/// More than any first configuration has voters.
const FIRST_CANDIDATES_MAX: usize = 256;

impl RaftCore {
    pub(super) fn reset_election_deadline(&mut self) {
        let base = u64::try_from(self.config.election_timeout.as_nanos()).unwrap_or(u64::MAX / 2);
        let factor = (2 << self.failed_elections.min(BACKOFF_MAX)) - 1;
        let extra = self.rng.random_range(0..=base.saturating_mul(factor));
        self.election_deadline =
            self.now.max(self.successor_deadline) + Duration::from_nanos(base.saturating_add(extra));
    }

    pub(super) fn run_timers(&mut self) {
        self.expire_follower_reads();
        self.forget_silent_rivals();
        if matches!(self.role, RoleState::Leader(_)) {
            self.run_leader_timers();
        } else if self.now >= self.election_deadline {
            self.start_election();
        }
    }

    pub(super) fn on_campaign(&mut self) {
        if !matches!(self.role, RoleState::Leader(_)) && !self.bound_by_lease(&self.me.id) {
            self.start_election();
        }
    }

    pub(super) fn on_forget_leader(&mut self) {
        if !matches!(self.role, RoleState::Leader(_)) && !self.config.lease_reads {
            self.set_leader(None);
            self.leader_contact = None;
        }
    }

    fn start_election(&mut self) {
        self.reset_election_deadline();
        self.set_leader(None);
        self.leader_contact = None;
        if !self.may_campaign() || self.is_persisting_vote() || self.keeps_earlier_promise() {
            return;
        }
        // Only a pre-vote shows which voters are empty, and leaves them so.
        if self.config.pre_vote || self.log.last() == BOOTSTRAP_ENTRY {
            self.request_votes(true, false);
        } else {
            self.campaign(false);
        }
    }

    /// Whether this server may campaign: it is a voter, or was one before an uncommitted change that it may
    /// have to commit itself (Raft dissertation, section 4.2.2).
    pub(super) fn may_campaign(&self) -> bool {
        if self.superseded_by().is_some() {
            return false;
        }
        let previous = self.configurations.at(self.configuration_index().previous()).1;
        let was_voter = self.configuration_index() > self.commit && self.votes_in(previous);
        let is_voter = self.votes_in(self.configuration()) || was_voter;
        is_voter && !self.disk_stalled() && !self.is_storing_user_snapshot() && !self.is_abandoning_restore()
    }

    /// Whether this incarnation is a voter in `configuration`. It must not use another incarnation's vote,
    /// because it does not know what that one promised.
    pub(super) fn votes_in(&self, configuration: &Configuration) -> bool {
        configuration.is_voter_as(&self.me.id, self.hard_state.incarnation)
    }

    pub(super) fn is_persisting_vote(&self) -> bool {
        self.hard_state.voted_for.is_some() && !self.writes.hard_state_durable()
    }

    /// Whether a write or a read of the log has taken longer than the limit.
    pub(super) fn disk_stalled(&self) -> bool {
        self.writes.oldest().is_some_and(|since| self.now.since(since) > self.config.disk_stall_limit)
            || self.is_fetch_stalled()
    }

    /// Increments the term and votes for itself. Vote requests are sent only once both are durable; otherwise
    /// it could vote again in this term after a crash.
    pub(super) fn campaign(&mut self, transfer: bool) {
        let term = self.hard_state.term.next();
        self.enter_term(term, Some(self.me.id.clone()));
        self.set_leader(None);
        self.reset_election_deadline();
        self.request_votes(false, transfer);
        self.count_own_vote();
    }

    fn request_votes(&mut self, pre_vote: bool, transfer: bool) {
        let mut candidate = Candidate { pre_vote, ..Candidate::default() };
        let last = self.log.last();
        let term = self.hard_state.term;
        let others: Vec<Peer> = self.other_voters().collect();
        for to in others {
            let sequence = self.take_sequence();
            candidate.requested.insert(sequence, to.id.clone());
            let request = if pre_vote {
                Request::PreVote { term: term.next(), last }
            } else {
                Request::Vote { term, last, transfer }
            };
            let expected_peer = self.expected_peer(&to.id);
            let effect = Effect::send(to, sequence, request, expected_peer);
            self.out.extend(self.writes.after_hard_state(effect));
        }
        if pre_vote {
            candidate.granted.insert(self.me.id.clone(), self.hard_state.incarnation);
        }
        let old_role = self.role.role();
        // Keep the votes of the current term's election, which may still succeed during this pre-vote.
        if let RoleState::Candidate(earlier) = &mut self.role
            && pre_vote
        {
            candidate.election = if earlier.pre_vote {
                earlier.election.take()
            } else {
                Some(Box::new(std::mem::take(earlier)))
            };
        }
        self.role = RoleState::Candidate(candidate);
        if old_role != self.role.role() || !pre_vote {
            self.notify_role();
        }
        self.count_votes();
    }

    fn other_voters(&self) -> impl Iterator<Item = Peer> {
        self.configuration()
            .all_servers()
            .filter(|server| server.id != self.me.id && self.configuration().is_voter(&server.id))
            .map(|server| Peer { id: server.id.clone(), address: server.address.clone() })
    }

    /// A candidate's vote for itself counts once it is durable.
    pub(super) fn count_own_vote(&mut self) {
        let durable = self.writes.hard_state_durable();
        let own = self.hard_state.incarnation;
        if let RoleState::Candidate(candidate) = &mut self.role
            && !candidate.pre_vote
            && durable
            && candidate.granted.insert(self.me.id.clone(), own).is_none()
        {
            self.count_votes();
        }
    }

    fn count_votes(&mut self) {
        let RoleState::Candidate(candidate) = &self.role else { return };
        let granted = |server: &Server| {
            candidate.granted.get(&server.id).is_some_and(|incarnation| *incarnation == server.incarnation)
        };
        // An empty voter may have lost entries that an absent one has.
        let is_unanimous = self.configuration().voters().all(granted);
        let counts =
            |server: &Server| granted(server) && (is_unanimous || !candidate.empty.contains(&server.id));
        if !quorum::has_quorum(self.configuration(), counts) {
            return;
        }
        if !candidate.pre_vote {
            self.become_leader();
        } else if self.may_campaign() {
            // Checked again, because the disk may have stalled since the pre-vote began.
            self.campaign(false);
        }
    }

    fn become_leader(&mut self) {
        let last = self.log.last().index;
        let followers = self
            .configuration()
            .all_servers()
            .filter(|server| server.id != self.me.id)
            .map(|server| {
                let peer = Peer { id: server.id.clone(), address: server.address.clone() };
                (server.id.clone(), Progress::new(peer, last.next(), self.now))
            })
            .collect();
        self.begin_lease();
        self.role = RoleState::Leader(Box::new(Leader {
            followers,
            first_index: last.next(),
            committed_in_term: false,
            heartbeat_due: self.now,
            commit_due: Time::NEVER,
            commit_to_announce: LogIndex::ZERO,
            uncommitted_bytes: self.uncommitted_log_bytes(),
            change: None,
            catch_up: None,
            transfer: None,
            restore_requested: None,
            restoring: None,
            reads: std::collections::VecDeque::new(),
            read_round: None,
            transferred_for_apply_stall: false,
            commit_stall: None,
        }));
        self.leader_contact = None;
        self.set_leader(Some(self.me.clone()));
        self.notify_role();
        self.append_as_leader(EntryKind::Noop, bytes::Bytes::new(), self.new_mark());
        self.run_leader_timers();
        self.advance_commit();
    }

    /// Follows `leader` in `term`, which must not be lower than the current term.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<Peer>) {
        let old_role = self.role.role();
        let old_term = self.hard_state.term;
        self.record_step_down(term);
        self.wait_for_successor();
        let old = std::mem::replace(&mut self.role, RoleState::Follower);
        if let RoleState::Leader(old) = old {
            self.leave_leadership(*old);
        }
        if term > old_term {
            self.enter_term(term, None);
            self.set_leader(None);
        }
        if leader.is_some() || old_role == Role::Leader {
            self.set_leader(leader);
        }
        if old_role != Role::Follower {
            self.reset_election_deadline();
        }
        if old_role != Role::Follower || term > old_term {
            self.notify_role();
        }
    }

    /// The reasons for stepping down that follow a request, not a fault.
    pub(crate) const TRANSFERRED: &str = "it transferred leadership";
    pub(crate) const NO_LONGER_VOTER: &str = "it is no longer a voter";

    /// Records why a leader becomes a follower in `term`.
    fn record_step_down(&mut self, term: Term) {
        let RoleState::Leader(leader) = &self.role else { return };
        // The target's new term may reach this server through a third one first.
        let is_transferred = leader.transfer.as_ref().is_some_and(|transfer| {
            transfer.taken_over || (transfer.timeout_now.is_some() && term > self.hard_state.term)
        });
        self.step_down_reason = Some(if self.storage_failed {
            "its storage or state machine failed"
        } else if self.superseded_by().is_some() {
            "its cluster is fenced"
        } else if is_transferred {
            Self::TRANSFERRED
        } else if term > self.hard_state.term {
            "another server has a higher term"
        } else if self.is_fetch_stalled() {
            "a read of its log has not finished within disk_stall_limit"
        } else if self.disk_stalled() {
            "a write to its log has not finished within disk_stall_limit"
        } else if self.commit_stalled() {
            "the other voters receive its heartbeats but not its entries; check the MTU of its link"
        } else if !self.configuration().is_voter(&self.me.id) {
            Self::NO_LONGER_VOTER
        } else {
            "a quorum of voters has not responded within the leader lease timeout"
        });
    }

    /// Returns, once, why this server last stepped down as leader. The text is meant for a log.
    pub(crate) const fn take_step_down_reason(&mut self) -> Option<&'static str> {
        self.step_down_reason.take()
    }

    fn leave_leadership(&mut self, old: Leader) {
        // The driver fails the uncommitted proposals with an unknown outcome.
        self.out.push(Effect::Abandon { from: self.commit.next() });
        self.save_match_indexes(&old);
        if let Some((request, _)) = old.change {
            self.refuse(request, Refusal::LeadershipLost);
        }
        if let Some((request, _)) = old.restore_requested {
            self.refuse(request, Refusal::NotLeader { leader: None });
        }
        let restoring = old.restoring.map(|restoring| restoring.request);
        for request in restoring.into_iter().chain(old.catch_up.map(|catch_up| catch_up.request)) {
            self.refuse(request, Refusal::LeadershipLost);
        }
        for read in old.reads {
            match read.reader {
                Reader::Client(request) => self.refuse(request, Refusal::NotLeader { leader: None }),
                Reader::Peer(reply) => self.respond_to_read_index(reply, None),
            }
        }
        if let Some(transfer) = old.transfer {
            let unknown = Outcome::Refused(Refusal::LeadershipLost);
            let outcome = if transfer.taken_over { Outcome::Transferred } else { unknown };
            self.resolve_transfer(transfer.request, outcome);
        }
    }

    /// Queues a write of the new term and vote. Responses held back in the old term become rejections.
    fn enter_term(&mut self, term: Term, voted_for: Option<ServerId>) {
        debug_assert!(term > self.hard_state.term);
        if self.last_leader_term < self.hard_state.term && self.hard_state.voted_for.is_some() {
            self.failed_elections = self.failed_elections.saturating_add(1);
        }
        self.hard_state.term = term;
        self.save_vote(voted_for);
        self.leader_contact = None;
        let last_log = self.log.last().index;
        let incarnation = self.hard_state.incarnation;
        for effect in self.writes.take_held() {
            let (reply, response) = match effect {
                Effect::Respond { reply, response: Response::Append { .. } } => {
                    (reply, self.append_response(false, last_log))
                }
                Effect::Respond { reply, response: Response::Vote { .. } } => {
                    (reply, Response::Vote { term, granted: false, incarnation })
                }
                Effect::Respond { reply, response: Response::InstallSnapshot { .. } } => {
                    (reply, Response::InstallSnapshot { term, success: false, incarnation })
                }
                Effect::Respond { reply, response: Response::ReadIndex { .. } } => {
                    (reply, Response::ReadIndex { term, index: None })
                }
                // Drop vote requests of older terms.
                Effect::Send { .. } => continue,
                other => {
                    self.out.extend(self.writes.after_entries(last_log, other));
                    continue;
                }
            };
            self.respond_after_hard_state(reply, response);
        }
    }

    pub(super) fn save_vote(&mut self, voted_for: Option<ServerId>) {
        self.hard_state.voted_for = voted_for;
        self.writes.pending().hard_state = Some(self.hard_state.clone());
        self.writes.mark_hard_state();
    }

    pub(super) fn set_leader(&mut self, leader: Option<Peer>) {
        if self.leader.is_some() {
            self.integrity.had_leader_at = self.now;
        }
        if leader.is_some() {
            self.integrity.first_led_term.get_or_insert(self.hard_state.term);
            self.last_leader_term = self.hard_state.term;
            self.failed_elections = 0;
            self.successor_deadline = self.now;
        }
        if self.leader != leader {
            self.leader.clone_from(&leader);
            self.integrity.confirmed = Term(0);
            self.reject_unconfirmed_reads();
            self.out.push(Effect::Notify(Event::Leader { leader }));
        }
    }

    /// Returns when this leader last knew the one before it, which may have been itself.
    #[must_use]
    pub(crate) fn previous_leader_at(&self) -> Option<Time> {
        Some(self.integrity.had_leader_at).filter(|at| *at > Time::ZERO && self.role.role() == Role::Leader)
    }

    fn notify_role(&mut self) {
        let role = self.role.role();
        let term = self.hard_state.term;
        self.out.push(Effect::Notify(Event::Role { role, term }));
    }

    /// Whether a leader other than `candidate` was in contact within the election timeout (leader stickiness).
    /// This expires, so a dead leader cannot block elections.
    pub(super) fn bound_to_another_leader(&self, candidate: &ServerId) -> bool {
        let recent = |contact| self.now.since(contact) < self.config.election_timeout;
        let follows_another = self.leader.as_ref().is_some_and(|leader| leader.id != *candidate)
            && self.leader_contact.is_some_and(recent);
        self.bound_by_lease(candidate) || matches!(self.role, RoleState::Leader(_)) || follows_another
    }

    /// Handles a pre-vote request. `eligible` is whether this incarnation may vote for the candidate at all.
    pub(super) fn on_pre_vote(
        &mut self,
        from: &Peer,
        term: Term,
        last: EntryId,
        eligible: bool,
        reply: ReplyToken,
    ) {
        let granted = eligible
            && term >= self.hard_state.term
            && last >= self.min_candidate_last_entry()
            && !self.bound_to_another_leader(&from.id)
            && !self.is_persisting_vote();
        // Of two simultaneous pre-votes, that of the server with the longer log, or else the lower id, continues.
        let outranked = (last, &self.me.id) > (self.log.last(), &from.id);
        if let RoleState::Candidate(candidate) = &mut self.role
            && candidate.pre_vote
            && granted
            && outranked
        {
            candidate.requested.clear();
        }
        let incarnation = self.hard_state.incarnation;
        let is_empty = self.has_no_state();
        if granted && is_empty && self.first_candidates.len() < FIRST_CANDIDATES_MAX {
            self.first_candidates.insert(from.id.clone());
        }
        let response = Response::PreVote { term: self.hard_state.term, granted, incarnation, is_empty };
        self.respond_after_hard_state(reply, response);
    }

    /// Rejects a vote request without changing any state.
    pub(super) fn refuse_vote(&mut self, reply: ReplyToken) {
        let incarnation = self.hard_state.incarnation;
        let response = Response::Vote { term: self.hard_state.term, granted: false, incarnation };
        self.respond_after_hard_state(reply, response);
    }

    pub(super) fn on_vote(
        &mut self,
        from: &Peer,
        term: Term,
        last: EntryId,
        transfer: bool,
        reply: ReplyToken,
    ) {
        // The target of a transfer is a voter, and campaigns in the very next term.
        let is_transfer =
            transfer && term == self.hard_state.term.next() && self.configuration().is_voter(&from.id);
        if term < self.hard_state.term || (!is_transfer && self.bound_to_another_leader(&from.id)) {
            self.refuse_vote(reply);
            return;
        }
        if term > self.hard_state.term {
            self.record_takeover(&from.id, term);
            self.become_follower(term, None);
        }
        let can_vote = self.hard_state.voted_for.as_ref().is_none_or(|id| *id == from.id);
        // The candidate's log must be at least as up to date as ours (Raft paper, section 5.4.1).
        let granted =
            can_vote && last >= self.min_candidate_last_entry() && !matches!(self.role, RoleState::Leader(_));
        if granted {
            if self.hard_state.voted_for.is_none() {
                self.save_vote(Some(from.id.clone()));
            }
            self.reset_election_deadline();
        }
        let incarnation = self.hard_state.incarnation;
        let response = Response::Vote { term: self.hard_state.term, granted, incarnation };
        self.respond_after_hard_state(reply, response);
    }

    pub(super) fn on_pre_vote_response(
        &mut self,
        from: &ServerId,
        sequence: Sequence,
        term: Term,
        granted: bool,
        incarnation: Incarnation,
        is_empty: bool,
    ) {
        // hashicorp/raft echoes the requested term, so only a term above that one is really higher.
        if term > self.hard_state.term.next() {
            self.become_follower(term, None);
        } else if granted {
            self.count_grant(from, sequence, true, incarnation, is_empty);
        }
    }

    pub(super) fn on_vote_response(
        &mut self,
        from: &ServerId,
        sequence: Sequence,
        granted: bool,
        incarnation: Incarnation,
    ) {
        if let RoleState::Candidate(candidate) = &mut self.role
            && let Some(election) =
                candidate.election.take_if(|election| granted && election.requested.contains_key(&sequence))
        {
            *candidate = *election;
        }
        if granted {
            self.count_grant(from, sequence, false, incarnation, false);
        }
    }

    fn count_grant(
        &mut self,
        from: &ServerId,
        sequence: Sequence,
        pre_vote: bool,
        incarnation: Incarnation,
        is_empty: bool,
    ) {
        let RoleState::Candidate(candidate) = &mut self.role else { return };
        if candidate.pre_vote == pre_vote && candidate.requested.get(&sequence) == Some(from) {
            candidate.granted.insert(from.clone(), incarnation);
            candidate.empty.extend(is_empty.then(|| from.clone()));
            self.count_votes();
        }
    }

    /// Steps down if no quorum has responded in time (check-quorum), or if the disk is stalled. The limit is the
    /// leader lease timeout or, if that is not set, the election timeout plus each follower's round trip.
    pub(super) fn check_quorum(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let now = self.now;
        let (limit, round_trip_max) = match self.config.leader_lease_timeout {
            Some(limit) => (limit, Duration::ZERO),
            None => (self.config.election_timeout, self.config.election_timeout),
        };
        let quorum_contact = |round_trip_max| {
            let last_contact = |server: &Server| {
                if server.id == self.me.id {
                    return now;
                }
                leader
                    .progress_for_quorum(server)
                    .map_or(Time::ZERO, |progress| progress.adjusted_contact(round_trip_max))
            };
            quorum::reached_by_quorum(self.configuration(), last_contact)
        };
        let lost = quorum_contact(round_trip_max).is_none_or(|contact| now.since(contact) > limit);
        let contact = quorum_contact(Duration::ZERO);
        if lost || self.disk_stalled() {
            self.become_follower(self.hard_state.term, None);
        } else if let Some(contact) = contact.filter(|_| self.is_ready()) {
            // A quorum confirmed this leader at `contact`, which bounds the staleness of local reads.
            self.record_committed(contact, self.commit);
        }
    }

    pub(super) fn on_storage_failed(&mut self) {
        self.storage_failed = true;
        self.become_follower(self.hard_state.term, None);
        self.abandon_follower_reads();
        // It ignores all messages from now on, and would never learn of another leader.
        self.set_leader(None);
        for effect in self.writes.take_held() {
            match effect {
                Effect::Respond { reply, .. } => self.out.push(Effect::Ignore { reply }),
                Effect::Resolve { request, .. } => self.refuse(request, Refusal::StorageFailed),
                Effect::Send { .. }
                | Effect::Persist(_)
                | Effect::Ignore { .. }
                | Effect::Commit { .. }
                | Effect::Restore { .. }
                | Effect::Abandon { .. }
                | Effect::Notify(_) => {}
            }
        }
    }

    /// Handles an input after the storage has failed.
    pub(super) fn reject_input(&mut self, input: &Input) {
        match input {
            Input::Request { reply, .. } => self.out.push(Effect::Ignore { reply: *reply }),
            Input::Bootstrap { request, .. }
            | Input::Propose { request, .. }
            | Input::Barrier { request }
            | Input::Read { request }
            | Input::VerifyLeader { request }
            | Input::LeaseRead { request }
            | Input::Change { request, .. }
            | Input::ChangeMembership { request, .. }
            | Input::AddVoter { request, .. }
            | Input::BeginRestore { request, .. }
            | Input::RestoreStored { request, .. }
            | Input::Transfer { request, .. } => self.refuse(*request, Refusal::StorageFailed),
            Input::Applied { index } => self.applied = self.applied.max(*index),
            Input::Tick
            | Input::Response { .. }
            | Input::SendFailed { .. }
            | Input::Persisted { .. }
            | Input::Committed { .. }
            | Input::Campaign
            | Input::ForgetLeader
            | Input::StorageFailed
            | Input::SnapshotTaken { .. } => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::tests::scripted::Scripted;

    #[test]
    fn only_a_candidate_counts_votes() {
        Scripted::follower(&[], 0).assert_ignores(RaftCore::count_votes);
    }
}
