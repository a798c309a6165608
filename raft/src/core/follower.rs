//! The follower's side of replication.
//!
//! A rejected append carries, in `LastLog`, the last index at which the logs may still match, skipping whole terms. Any
//! leader, also one of hashicorp/raft, then finds the divergence in at most one round trip per term. Returning the
//! follower's last index would make the leader back up one entry per round trip.

use raft_types::{EntryId, LogIndex, Term};

use super::io::{Effect, Peer, ReplyToken, Role};
use super::message::{Entry, ExpectedPeer, Features, Response};
use super::state::RaftCore;

/// The fields common to all requests from a leader.
#[derive(Debug)]
pub(super) struct RequestHeader {
    /// The server that claims to be leader.
    pub(super) from: Peer,
    pub(super) term: Term,
    pub(super) expected_peer: Option<ExpectedPeer>,
    pub(super) reply: ReplyToken,
}

impl RaftCore {
    /// Accepts the sender as leader. Returns false, after rejecting or dropping the request, if its term is
    /// stale or it is a [rival](super::rivals).
    pub(super) fn follow(&mut self, header: RequestHeader, refusal: Response) -> bool {
        let RequestHeader { from, term, expected_peer, reply } = header;
        let had_no_state = self.has_no_state();
        if self.ignores_leader(&from.id, term) {
            self.ignore_rival(from, reply);
            return false;
        }
        if term < self.hard_state.term {
            self.respond_after_hard_state(reply, refusal);
            return false;
        }
        // The leader's read lease may depend on this server's response.
        self.promise_lease(&from.id);
        // If this server was transferring leadership to the sender, the transfer has succeeded.
        self.record_takeover(&from.id, term);
        if term > self.hard_state.term || self.role.role() != Role::Follower {
            self.become_follower(term, Some(from));
        } else {
            self.set_leader(Some(from));
        }
        self.leader_contact = Some(self.now);
        self.learn_cluster(expected_peer);
        self.reset_election_deadline();
        // An empty server contacted by the leader of a running cluster is not a bootstrap member.
        let is_joining = had_no_state && expected_peer.is_some();
        if is_joining || self.detects_lost_entries(term, expected_peer) {
            self.start_new_incarnation();
        }
        true
    }

    fn append_refusal(&self, last_log: LogIndex) -> Response {
        self.append_response(false, last_log)
    }

    pub(super) fn append_response(&self, success: bool, last_log: LogIndex) -> Response {
        Response::Append {
            term: self.hard_state.term,
            success,
            last_log,
            features: self.features(),
            incarnation: self.hard_state.incarnation,
        }
    }

    pub(super) fn on_heartbeat(&mut self, header: RequestHeader, features: Features) {
        let last_log = self.log.last().index;
        let reply = header.reply;
        let expected_peer = header.expected_peer;
        let refusal = self.append_refusal(last_log);
        if self.follow(header, refusal) {
            self.confirm_by_heartbeat(features, expected_peer);
            self.record_leader_features(features);
            self.joint_leader = self
                .leader
                .as_ref()
                .filter(|_| features.contains(Features::JOINT))
                .map(|leader| leader.id.clone());
            let response = self.append_response(true, last_log);
            self.respond_after_hard_state(reply, response);
        }
    }

    pub(super) fn on_append(
        &mut self,
        header: RequestHeader,
        prev: EntryId,
        entries: Vec<Entry>,
        commit: LogIndex,
    ) {
        let (reply, expected_peer) = (header.reply, header.expected_peer);
        let refusal = self.append_refusal(self.log.last().index);
        if !well_formed(header.term, prev, &entries) {
            self.out.push(Effect::Ignore { reply });
            return;
        }
        if !self.follow(header, refusal) {
            return;
        }
        if self.is_storing_user_snapshot() {
            // An external snapshot is being stored for a restore. A restart could load it and discard the log,
            // including any entries acknowledged now.
            self.out.push(Effect::Ignore { reply });
            return;
        }
        if self.was_bootstrapped_separately(expected_peer) {
            if prev.index > LogIndex::ZERO {
                // Request the leader's whole log. Keep the local one until it arrives, because a bootstrap member
                // without a log could not take part in elections.
                let refusal = self.append_refusal(LogIndex::ZERO);
                self.respond_after_hard_state(reply, refusal);
                return;
            }
            if !entries.is_empty() {
                self.truncate_from(LogIndex(1));
            }
        }
        if !self.is_confirmed(prev, &entries, expected_peer) {
            let mut refusal = self.append_refusal(self.log.last().index);
            if let Response::Append { features, .. } = &mut refusal {
                features.0 |= Features::UNCONFIRMED.0;
            }
            self.respond_after_hard_state(reply, refusal);
            return;
        }
        if self.any_conflicts_with_compacted(prev, &entries) {
            self.on_divergence(reply);
            return;
        }
        if self.detects_conflicting_entry(expected_peer, prev) {
            self.start_new_incarnation();
        }
        self.match_and_append(prev, entries, commit, reply);
    }

    /// Runs the log matching check, then appends the entries or rejects the request. On success it also records the
    /// match, for the tracking of restores, and the leader's commit index, by which the staleness of reads is measured.
    fn match_and_append(&mut self, prev: EntryId, entries: Vec<Entry>, commit: LogIndex, reply: ReplyToken) {
        let matched = LogIndex(prev.index.0 + entries.len() as u64);
        let Some(entries) = self.strip_compacted(prev, entries) else {
            // All entries are compacted here, so they are committed, and they match as far as can be checked.
            self.acknowledge(matched, reply);
            return;
        };
        // If `prev` is already compacted, match at the last compacted entry instead: both are committed.
        let at = if prev.index < self.log.base().index { self.log.base() } else { prev };
        if self.log.term_at(at.index) != Some(at.term) {
            self.record_mismatch(at.index);
            let hint = self.log.conflict_hint(prev, self.commit);
            let refusal = self.append_refusal(hint);
            self.respond_after_hard_state(reply, refusal);
            return;
        }
        if self.is_full_for(&entries) {
            // Still advance the commit index: only committed entries can be applied and compacted.
            self.commit_through(commit.min(at.index));
            self.out.push(Effect::Ignore { reply });
            return;
        }
        if !self.append_missing(entries) {
            self.record_mismatch(matched.min(self.commit));
            self.out.push(Effect::Ignore { reply });
            return;
        }
        self.integrity.record.conflict.take_if(|index| *index <= matched);
        self.record_confirmed(self.log.term_at(matched).unwrap_or_default());
        self.record_log_match();
        self.commit_through(commit.min(matched));
        self.commit_known_entry();
        self.record_committed(self.now, commit);
        self.acknowledge(matched, reply);
    }

    pub(super) fn on_committed(&mut self, id: EntryId) {
        self.known_commit = self.known_commit.max(id);
        self.commit_known_entry();
    }

    /// An entry of this term has come from this term's leader, and so the log matches that leader's up to it.
    fn commit_known_entry(&mut self) {
        let EntryId { term, index } = self.known_commit;
        if index > self.commit
            && term == self.hard_state.term
            && self.role.role() == Role::Follower
            && self.matches_leader_log()
            && self.log.term_at(index) == Some(term)
        {
            self.commit_through(index);
        }
    }

    /// Returns whether this server's state has a committed entry once it has applied that index. A state from a restore
    /// that no quorum has may lack it.
    #[must_use]
    pub(crate) fn will_apply(&self, id: EntryId) -> bool {
        id.index > self.commit || !(self.may_hold_uncommitted_restore() || self.conflicts_with_compacted(id))
    }

    fn any_conflicts_with_compacted(&self, prev: EntryId, entries: &[Entry]) -> bool {
        let base = self.log.base().index;
        let early = entries.iter().map(|entry| entry.id).take_while(|id| id.index <= base);
        prev.index < base && std::iter::once(prev).chain(early).any(|id| self.conflicts_with_compacted(id))
    }

    /// Whether the log is too full to grow, because the state machine or snapshots lag. The leader
    /// retries on each heartbeat.
    ///
    /// Only committed entries count towards the limit. They are eventually compacted, whereas uncommitted
    /// ones may need the very next entry in order to commit.
    fn is_full_for(&self, entries: &[Entry]) -> bool {
        let first_new = entries.iter().find(|entry| self.log.term_at(entry.id.index) != Some(entry.id.term));
        first_new.is_some_and(|entry| entry.id.index > self.log.last().index)
            && self.backlog_bytes(self.commit) >= self.config.log_bytes_max
    }

    /// Drops the entries that are already compacted here; `None` if that is all of them.
    fn strip_compacted(&self, prev: EntryId, mut entries: Vec<Entry>) -> Option<Vec<Entry>> {
        let base = self.log.base().index;
        let compacted = usize::try_from(base.ahead_of(prev.index)).unwrap_or(usize::MAX);
        if compacted == 0 {
            return Some(entries);
        }
        if compacted >= entries.len() {
            return None;
        }
        Some(entries.split_off(compacted))
    }

    /// Appends the missing entries. Truncates only on a term conflict, never because the request ends early:
    /// it may be a delayed one. Returns false if committed entries would be removed.
    fn append_missing(&mut self, mut entries: Vec<Entry>) -> bool {
        for (position, entry) in entries.iter().enumerate() {
            let index = entry.id.index;
            match self.log.term_at(index) {
                Some(term) if term == entry.id.term => continue,
                Some(_) if index <= self.commit => return false,
                Some(_) => self.truncate_from(index),
                None => {}
            }
            entries.drain(..position);
            self.push_entries(entries);
            break;
        }
        true
    }

    /// Responds with success once the log is durable through `matched`.
    fn acknowledge(&mut self, matched: LogIndex, reply: ReplyToken) {
        let last_log = self.log.last().index;
        let response = self.append_response(true, last_log);
        let effect = Effect::Respond { reply, response };
        self.out.extend(self.writes.after_entries(matched, effect));
    }
}

/// Whether the entries follow `prev` consecutively and have valid terms.
fn well_formed(term: Term, prev: EntryId, entries: &[Entry]) -> bool {
    if prev.index.0.checked_add(entries.len() as u64).is_none() || prev.term > term {
        return false;
    }
    let mut previous = prev;
    entries.iter().all(|entry| {
        let follows = entry.id.index == previous.index.next()
            && entry.id.term >= previous.term
            && entry.id.term > Term(0)
            && entry.id.term <= term;
        previous = entry.id;
        follows
    })
}
