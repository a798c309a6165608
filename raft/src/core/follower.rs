//! The follower's side of replication.

use raft_types::{EntryId, LogIndex, Term};

use super::io::{Effect, Peer, ReplyToken};
use super::message::{Entry, ExpectedPeer, Features, Response};
use super::role::RoleState;
use super::{RaftCore, Role};

/// The fields common to all requests from a leader.
#[derive(Debug)]
pub(super) struct Claim {
    /// The server that claims to be leader.
    pub(super) from: Peer,
    pub(super) term: Term,
    /// The identity that the sender expects this server to have.
    pub(super) regard: Option<ExpectedPeer>,
    pub(super) reply: ReplyToken,
}

impl RaftCore {
    /// Accepts the sender as leader. Returns false, after rejecting or dropping the request, if its term is
    /// stale or already has another leader.
    pub(super) fn follow(&mut self, claim: Claim, refusal: Response) -> bool {
        let Claim { from, term, regard, reply } = claim;
        let blank = self.is_blank();
        if term < self.hard_state.term {
            self.respond_after_hard_state(reply, refusal);
            return false;
        }
        let other = self.leader.as_ref().is_some_and(|leader| leader.id != from.id);
        if term == self.hard_state.term && (other || matches!(self.role, RoleState::Leader(_))) {
            // A term has one leader, so the sender belongs to another cluster.
            self.out.push(Effect::Ignore { reply });
            return false;
        }
        self.promise_lease(&from.id);
        self.note_takeover(&from.id, term);
        if term > self.hard_state.term || self.role.role() != Role::Follower {
            self.become_follower(term, Some(from));
        } else {
            self.set_leader(Some(from));
        }
        self.leader_contact = Some(self.now);
        self.learn_cluster(regard);
        self.reset_election_deadline();
        // An empty server contacted by the leader of a running cluster is not a bootstrap member.
        let outsider = blank && regard.is_some();
        if outsider || self.detects_lost_entries(term, regard) {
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

    pub(super) fn on_heartbeat(&mut self, claim: Claim, features: Features) {
        let (last_log, reply) = (self.log.last().index, claim.reply);
        let refusal = self.append_refusal(last_log);
        if self.follow(claim, refusal) {
            self.note_leaders_features(features);
            self.joint_leader =
                self.leader.as_ref().filter(|_| features.contains(Features::JOINT)).map(|it| it.id.clone());
            let response = self.append_response(true, last_log);
            self.respond_after_hard_state(reply, response);
        }
    }

    pub(super) fn on_append(&mut self, claim: Claim, prev: EntryId, entries: Vec<Entry>, commit: LogIndex) {
        let (reply, regard) = (claim.reply, claim.regard);
        let refusal = self.append_refusal(self.log.last().index);
        if !well_formed(claim.term, prev, &entries) {
            self.out.push(Effect::Ignore { reply });
            return;
        }
        if !self.follow(claim, refusal) {
            return;
        }
        if self.is_storing() {
            // A restore is being stored, so entries acknowledged now could be lost on restart.
            self.out.push(Effect::Ignore { reply });
            return;
        }
        if self.was_bootstrapped_separately(regard) {
            if prev.index > LogIndex::ZERO {
                // Ask for the leader's whole log. Keep ours until it arrives, because a bootstrap member
                // without a log could not take part in elections.
                let refusal = self.append_refusal(LogIndex::ZERO);
                self.respond_after_hard_state(reply, refusal);
                return;
            }
            if !entries.is_empty() {
                self.truncate_from(LogIndex(1));
            }
        }
        if self.any_contradicts_base(prev, &entries) {
            self.on_divergence(reply);
            return;
        }
        if self.detects_conflicting_entry(regard, prev) {
            self.start_new_incarnation();
        }
        self.compare(prev, entries, commit, reply);
    }

    /// Runs the log matching check, then appends the entries or rejects the request.
    fn compare(&mut self, prev: EntryId, entries: Vec<Entry>, commit: LogIndex, reply: ReplyToken) {
        let matched = LogIndex(prev.index.0 + entries.len() as u64);
        let Some(entries) = self.after_base(prev, entries) else {
            // All entries are compacted here, so they are committed, and they match as far as can be checked.
            self.acknowledge(matched, reply);
            return;
        };
        // Where the request begins before the base, the base takes the place of `prev`: both are committed.
        let at = if prev.index < self.log.base().index { self.log.base() } else { prev };
        if self.log.term_at(at.index) != Some(at.term) {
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
        if !self.take_entries(entries) {
            // The entries conflict with committed ones, which no leader of this cluster would send.
            self.out.push(Effect::Ignore { reply });
            return;
        }
        self.note_agreement();
        self.commit_through(commit.min(matched));
        self.note_committed(self.now, commit);
        self.acknowledge(matched, reply);
    }

    fn any_contradicts_base(&self, prev: EntryId, entries: &[Entry]) -> bool {
        let base = self.log.base().index;
        let early = entries.iter().map(|entry| entry.id).take_while(|id| id.index <= base);
        prev.index < base && std::iter::once(prev).chain(early).any(|id| self.contradicts_base(id))
    }

    /// Whether the in-memory log is too full to grow, because the state machine or snapshots lag. The leader
    /// retries on each heartbeat.
    ///
    /// Only committed entries count towards the limit. They are eventually compacted, whereas uncommitted
    /// ones may need the very next entry in order to commit.
    fn is_full_for(&self, entries: &[Entry]) -> bool {
        let news = entries.iter().find(|entry| self.log.term_at(entry.id.index) != Some(entry.id.term));
        news.is_some_and(|entry| entry.id.index > self.log.last().index)
            && self.log.bytes() >= self.config.log_bytes_max
            && self.log.bytes() - self.uncommitted_bytes_here() >= self.config.log_bytes_max
    }

    /// Drops the entries that are already compacted here; `None` if that is all of them.
    fn after_base(&self, prev: EntryId, mut entries: Vec<Entry>) -> Option<Vec<Entry>> {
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
    fn take_entries(&mut self, mut entries: Vec<Entry>) -> bool {
        for (known, entry) in entries.iter().enumerate() {
            let index = entry.id.index;
            match self.log.term_at(index) {
                Some(term) if term == entry.id.term => continue,
                Some(_) if index <= self.commit => return false,
                Some(_) => self.truncate_from(index),
                None => {}
            }
            entries.drain(..known);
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
    let mut before = prev;
    entries.iter().all(|entry| {
        let follows = entry.id.index == before.index.next()
            && entry.id.term >= before.term
            && entry.id.term > Term(0)
            && entry.id.term <= term;
        before = entry.id;
        follows
    })
}
