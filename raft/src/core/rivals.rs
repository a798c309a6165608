//! Keeps the leader of another history from disturbing this one.
//!
//! A *rival* is a server whose messages suggest another side: a second leader of one term, a leader that lacks a committed
//! entry, or a member that belongs to a recovered cluster. A heartbeat does not show its sender's history, so the first
//! contact may cost each side an election. From then on, a server that has a leader ignores every other, whatever its term.
//! To Raft that is a lost message, which is always safe.
//!
//! A server without a leader examines each new term, but does not vote again for a log that has conflicted with its own.

use raft_types::{ClusterId, EntryId, ServerId, Term};

use super::io::{Effect, Peer, ReplyToken, Role};
use super::state::{MEMORY, RaftCore, Rival};

const RIVALS_MAX: usize = 32;

impl RaftCore {
    /// The servers that may belong to another side, and that this one should [meet](RaftCore::meet).
    pub(crate) fn rivals(&self) -> impl ExactSizeIterator<Item = &Peer> {
        self.integrity.rivals.values().map(|rival| &rival.peer)
    }

    /// Whether this server has recently come across another side with the same cluster id.
    #[must_use]
    pub(crate) fn is_contested(&self) -> bool {
        self.now < self.integrity.shared_id_until
    }

    /// Whether requests from this leader in this term count for nothing.
    #[must_use]
    pub(crate) fn ignores_leader(&self, id: &ServerId, term: Term) -> bool {
        let has_other_leader =
            self.role() == Role::Leader || self.leader.as_ref().is_some_and(|it| it.id != *id);
        (has_other_leader && (term == self.hard_state.term || self.is_contested()))
            || self.integrity.rivals.get(id).is_some_and(|rival| rival.forked_in == Some(term))
    }

    /// Whether a candidate still has the log with which this server conflicts. Electing it would only repeat the conflict.
    pub(super) fn is_forked_candidate(&self, id: &ServerId, last: EntryId) -> bool {
        let rivals = &self.integrity.rivals;
        self.conflict().is_some()
            && rivals.get(id).is_some_and(|rival| rival.forked_in.is_some())
            && rivals.values().any(|rival| rival.forked_in == Some(last.term))
    }

    pub(super) fn ignore_rival(&mut self, from: Peer, reply: ReplyToken) {
        self.record_rival(from);
        self.record_shared_id();
        self.out.push(Effect::Ignore { reply });
    }

    fn record_rival(&mut self, peer: Peer) -> &mut Rival {
        let until = self.now + MEMORY * self.config.election_timeout;
        let rivals = &mut self.integrity.rivals;
        if rivals.len() >= RIVALS_MAX && !rivals.contains_key(&peer.id) {
            rivals.pop_first();
        }
        let new = Rival { peer: peer.clone(), until, forked_in: None, successor: None };
        let rival = rivals.entry(peer.id.clone()).or_insert(new);
        (rival.peer, rival.until) = (peer, until);
        rival
    }

    /// Records that another side has this cluster's id.
    pub(super) fn record_shared_id(&mut self) {
        self.integrity.shared_id_until = self.now + MEMORY * self.config.election_timeout;
    }

    /// Stops following the leader, whose history has forked, so that this server can elect one of its own.
    pub(super) fn abandon_leader(&mut self) {
        if let Some(leader) = self.leader.clone() {
            self.record_rival(leader).forked_in = Some(self.hard_state.term);
            self.record_shared_id();
            self.set_leader(None);
            self.leader_contact = None;
        }
    }

    /// The refusal fences this server only if no meeting takes place in time. A request from the recovered cluster is never
    /// enough, because it may come from a copy of a disk that was recovered for a test.
    pub(super) fn on_refused_by_successor(&mut self, member: Peer, successor: ClusterId) {
        let now = self.now;
        let refusal = &mut self.record_rival(member).successor;
        let earlier = refusal.filter(|(known, _)| *known == successor);
        let (_, since) = *refusal.insert(earlier.unwrap_or((successor, now)));
        if self.integrity.record.undecided.contains(&successor) {
            // Only an operator decides.
        } else if now.since(since) >= self.integrity.meeting_timeout {
            self.adopt_fences(self.side().after_refusal(successor));
        } else if earlier.is_none() && !self.is_ready() && self.recent_write().is_none() {
            // Lost servers that return together should be fenced before they take writes.
            self.become_follower(self.hard_state.term, None);
        }
    }

    /// Restarts the meeting timeout for the members of a cluster that this server has met.
    pub(super) fn record_meeting(&mut self, cluster: Option<ClusterId>) {
        let refusals = self.integrity.rivals.values_mut().filter_map(|rival| rival.successor.as_mut());
        refusals
            .filter(|(successor, _)| Some(*successor) == cluster)
            .for_each(|(_, since)| *since = self.now);
    }

    pub(super) fn forget_silent_rivals(&mut self) {
        if !self.integrity.rivals.is_empty() {
            self.integrity.rivals.retain(|_, rival| self.now < rival.until);
        }
    }
}
