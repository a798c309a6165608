//! Detects servers that have lost their persistent state, by their incarnation. Each request carries an
//! [`ExpectedPeer`], with the incarnation and the match index that the sender has recorded for the receiver.
//!
//! Quorums count pairs of server id and [`Incarnation`]. Bootstrap members, and servers that report no
//! incarnation, have [`Incarnation::BOOTSTRAP`]. A server starts a new incarnation when a running cluster
//! contacts it while its disk is empty, or when it learns that it has lost acknowledged entries. It then
//! votes and counts only in configurations that name that incarnation, so the promises of an earlier
//! incarnation are never attributed to it.
//!
//! Bootstrap members have no incarnation of their own, because a cluster cannot know these numbers before its first
//! election. Requiring a new server id for each disk instead would be safe only if operators never forgot it.
//!
//! The leader records a server's incarnation when it promotes it. A voter that responds with a different one
//! is *readmitted*: demoted, and promoted again once it has caught up. These are two ordinary single-server
//! changes, so the usual safety argument applies.
//!
//! **The first election.** An empty server cannot tell a candidate with only the first entry from one that has missed all
//! later ones. So such a candidate always begins with a pre-vote, in which an empty server counts only if every voter grants
//! it. The empty server then votes only for a candidate whose pre-vote this process has granted.
//!
//! **Stale disk copies.** A stale copy is detected if it is first contacted by a running current or former
//! leader that saw the lost disk acknowledge more than the copy holds. These cases are not detected:
//! * a copy that is first contacted by a candidate that lacks the same entries;
//! * a copy that lacks only a term and a vote;
//! * a wiped server that an operator bootstraps again.
//!
//! For example, n3 acknowledged index 900 to the leader n1, and returns with a copy that ends at 700. The copy has the right
//! incarnation, so it is noticed only if n1 contacts it first and has not restarted since.
//!
//! A membership change by a hashicorp/raft leader drops all incarnations. A wiped voter that is being readmitted at that
//! moment remains a non-voter until it is added as a voter again.

use raft_types::{Configuration, EntryId, Incarnation, LogIndex, Server, ServerId, Suffrage, Term};
use rand::RngExt;

use super::cluster::{BOOTSTRAP_ENTRY, wire_cluster_id};
use super::io::{Effect, Event, Peer, Role, Sequence};
use super::message::{ExpectedPeer, Response};
use super::progress::{Divergence, Progress};
use super::quorum;
use super::role::{Leader, RoleState};
use super::state::RaftCore;

impl RaftCore {
    /// Whether this server has no Raft state and has not been contacted by a cluster.
    pub(super) fn has_no_state(&self) -> bool {
        self.hard_state.term.0 == 0
            && self.hard_state.incarnation.is_bootstrap()
            && self.log.last().index == LogIndex::ZERO
            && self.snapshot.is_none()
    }

    /// Starts a new incarnation, which has made no promises. The log is kept, since it may be correct, but
    /// does not count towards quorums. Messages that the old incarnation was holding back are dropped.
    pub(super) fn start_new_incarnation(&mut self) {
        if self.role.role() != Role::Follower {
            self.become_follower(self.hard_state.term, None);
        }
        let incarnation = Incarnation(self.rng.random_range(1..Incarnation::PENDING.0));
        self.hard_state.incarnation = incarnation;
        self.save_vote(self.hard_state.voted_for.clone());
        let last = self.log.last().index;
        for effect in self.writes.take_held() {
            match effect {
                Effect::Respond { reply, .. } => self.out.push(Effect::Ignore { reply }),
                // Sent by the old incarnation as candidate or leader.
                Effect::Send { .. } => {}
                other => self.out.extend(self.writes.after_entries(last, other)),
            }
        }
        self.out.push(Effect::Notify(Event::StartedOver { incarnation }));
    }

    /// Reverts to the bootstrap incarnation if the configuration lists this server as a voter without one.
    ///
    /// A hashicorp/raft leader ignores incarnations, and its membership changes strip them from the
    /// configuration. Once that leader is gone, servers that kept theirs would not count each other's votes,
    /// which could prevent any election. This waits until the server has everything committed up to that
    /// leader's term, because its previous incarnation may have acknowledged those entries.
    pub(super) fn adopt_bootstrap_incarnation(&mut self, term: Term, committed: LogIndex) {
        let is_follower = self.role.role() == Role::Follower && self.hard_state.term == term;
        let has_committed_entries = self.commit >= committed && self.log.term_at(self.commit) == Some(term);
        let listed_as_bootstrap = self.configuration().is_voter_as(&self.me.id, Incarnation::BOOTSTRAP);
        if is_follower
            && has_committed_entries
            && listed_as_bootstrap
            && !self.hard_state.incarnation.is_bootstrap()
        {
            self.hard_state.incarnation = Incarnation::BOOTSTRAP;
            self.save_vote(self.hard_state.voted_for.clone());
        }
    }

    /// Whether the sender reports that this incarnation acknowledged entries that it no longer has.
    ///
    /// A new incarnation costs the cluster a vote, so act on this only if the sender is the current leader or
    /// a voter requesting a vote. Do not act on an unknown sender, or on a pre-vote, which must not change
    /// state.
    pub(super) fn detects_lost_entries(&self, term: Term, expected_peer: Option<ExpectedPeer>) -> bool {
        let expected = expected_peer
            .filter(|peer| peer.incarnation == self.hard_state.incarnation && !self.has_no_state());
        // After a user snapshot restore is rolled back, entries acknowledged before it are missing for a while.
        term >= self.hard_state.term
            && !self.is_abandoning_restore()
            && expected.is_some_and(|peer| self.log.last().index < peer.match_index())
    }

    /// Whether the log conflicts with `prev` at an index that the leader knows to have matched. A stale disk
    /// copy can be longer than the acknowledged log and still differ from it.
    pub(super) fn detects_conflicting_entry(
        &self,
        expected_peer: Option<ExpectedPeer>,
        prev: EntryId,
    ) -> bool {
        let expected = expected_peer
            .filter(|peer| peer.incarnation == self.hard_state.incarnation && !self.has_no_state());
        expected.is_some_and(|peer| prev.index <= peer.match_index())
            && self.log.term_at(prev.index).is_some_and(|term| term != prev.term)
    }

    /// Whether this incarnation may vote for the candidate. Starts a new incarnation if a voter's request
    /// reveals data loss.
    pub(super) fn check_vote_eligibility(
        &mut self,
        from: &Peer,
        term: Term,
        last: EntryId,
        expected_peer: Option<ExpectedPeer>,
    ) -> bool {
        let lost = self.detects_lost_entries(term, expected_peer);
        if lost && self.configuration().is_voter(&from.id) {
            self.start_new_incarnation();
        }
        // The pre-vote may have been granted by the disk that this server has lost. hashicorp/raft may send none.
        let skips_pre_vote =
            self.has_no_state() && expected_peer.is_some() && !self.first_candidates.contains(&from.id);
        !lost && !skips_pre_vote && self.may_vote_for(last, expected_peer)
    }

    /// Whether the candidate addresses this incarnation. A server without state votes only in the initial
    /// election after bootstrap.
    pub(super) fn may_vote_for(&self, last: EntryId, expected_peer: Option<ExpectedPeer>) -> bool {
        let is_addressee = expected_peer.is_none_or(|peer| peer.incarnation == self.hard_state.incarnation);
        is_addressee && (!self.has_no_state() || last == BOOTSTRAP_ENTRY)
    }

    /// The expected identity to send with a request to `id`.
    pub(super) fn expected_peer(&self, id: &ServerId) -> ExpectedPeer {
        let configuration = self.configuration();
        let configured =
            configuration.voter_or_member(id).map(|server| server.incarnation).unwrap_or_default();
        let progress = match &self.role {
            RoleState::Leader(leader) => leader.followers.get(id),
            RoleState::Follower | RoleState::Candidate(_) => None,
        };
        let incarnation = progress.and_then(|progress| progress.incarnation).unwrap_or(configured);
        // Even once a diverged follower has recovered, it may revert to the diverged state after a crash.
        let not_diverged = progress.filter(|progress| progress.divergence == Divergence::No);
        let matched = not_diverged.map_or(LogIndex::ZERO, |progress| progress.matched);
        let saved_match_indexes = self.saved_match_indexes.get(id).filter(|(known, _)| *known == incarnation);
        let match_index = saved_match_indexes.map_or(matched, |(_, index)| matched.max(*index));
        ExpectedPeer::new(incarnation, match_index, wire_cluster_id(configuration))
    }

    /// Records the committed index that each follower holds. Committed entries are never truncated.
    pub(super) fn save_match_indexes(&mut self, leader: &Leader) {
        if self.may_hold_uncommitted_restore() {
            // The local snapshot may be a user snapshot whose restore never commits.
            return;
        }
        for (id, progress) in &leader.followers {
            let Some(incarnation) = progress.incarnation else { continue };
            let match_index = progress.matched.min(self.commit);
            let known = self.saved_match_indexes.entry(id.clone()).or_insert((incarnation, match_index));
            *known = if known.0 == incarnation {
                (incarnation, known.1.max(match_index))
            } else {
                (incarnation, match_index)
            };
        }
        let members = self.configurations.latest().1;
        self.saved_match_indexes.retain(|id, _| members.server(id).is_some());
    }

    /// Records the responder's incarnation. If it changed, the follower's progress is reset, which also
    /// discards in-flight responses from the old incarnation.
    pub(super) fn record_incarnation(&mut self, from: &ServerId, sequence: Sequence, response: &Response) {
        let Some(incarnation) = response.incarnation() else { return };
        let now = self.now;
        let next = self.log.last().index.next();
        let configured = self.configuration().voter_or_member(from);
        let voter = configured
            .filter(|configured| configured.suffrage == Suffrage::Voter)
            .map(|configured| configured.incarnation);
        let Some(progress) = self.leader_mut().and_then(|leader| leader.followers.get_mut(from)) else {
            return;
        };
        if progress.incarnation == Some(incarnation) || !progress.is_outstanding(sequence) {
            return;
        }
        if progress.incarnation.is_some() {
            *progress = Progress::new(progress.peer.clone(), next, now);
        }
        progress.incarnation = Some(incarnation);
        if voter.is_some_and(|configured| configured != incarnation) {
            self.out.push(Effect::Notify(Event::NotCounted { id: from.clone() }));
        }
    }

    /// Fills in the incarnation of every server that `next` promotes.
    pub(super) fn with_voter_incarnations(&self, mut next: Configuration) -> Configuration {
        let current = self.configuration();
        let promoted: Vec<Server> =
            next.voters().filter(|server| !current.is_voter(&server.id)).cloned().collect();
        for server in promoted {
            let incarnation = self.incarnation_of(&server.id).unwrap_or(server.incarnation);
            next = next.with(Server { incarnation, ..server });
        }
        next
    }

    /// Whether a quorum of `next` has responded with the expected incarnations. Otherwise the change could
    /// not commit, and would block the later change that readmits the mismatched voters. A server that `next` promotes
    /// must still be responding, because it may have lost its disk since its last response.
    pub(super) fn can_commit_with(&self, next: &Configuration) -> bool {
        quorum::has_quorum(next, |server| {
            self.incarnation_of(&server.id) == Some(server.incarnation)
                && !self.is_unresponsive_nonvoter(&server.id)
        })
    }

    fn incarnation_of(&self, id: &ServerId) -> Option<Incarnation> {
        match &self.role {
            _ if *id == self.me.id => Some(self.hard_state.incarnation),
            RoleState::Leader(leader) => leader.followers.get(id)?.incarnation,
            RoleState::Follower | RoleState::Candidate(_) => None,
        }
    }

    /// Whether `id` is not yet a voter and is not responding, so that the incarnation to promote is unknown.
    pub(super) fn is_unresponsive_nonvoter(&self, id: &ServerId) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        let responds = |progress: &Progress| progress.incarnation.is_some() && self.is_responsive(progress);
        !self.configuration().is_voter(id)
            && *id != self.me.id
            && !leader.followers.get(id).is_some_and(responds)
    }

    /// Whether the follower has responded within the election timeout.
    pub(super) fn is_responsive(&self, progress: &Progress) -> bool {
        let timeout = self.config.election_timeout;
        self.now.since(progress.adjusted_contact(timeout)) <= timeout
    }

    /// Demotes a voter whose incarnation changed, or promotes a non-voter that awaits readmission. Runs only
    /// on a tick, so that no other input is processed under two configurations in one step.
    pub(super) fn readmit_restarted_voters(&mut self) {
        let due = matches!(&self.role, RoleState::Leader(leader) if leader.may_need_readmission(self.configuration()));
        if !due || self.check_change(None).is_err() {
            return;
        }
        let keeping_up = self.caught_up_nonvoters();
        let members = self.configuration().servers();
        if let Some(next) = members.iter().find_map(|server| self.next_readmission_step(server, &keeping_up))
        {
            self.start_change(next);
        }
    }

    /// The non-voters that await readmission and keep up with the log. Under load they always lag slightly.
    fn caught_up_nonvoters(&mut self) -> Vec<ServerId> {
        let now = self.now;
        let last = self.log.last().index;
        let limit = self.config.election_timeout;
        let awaits_readmission =
            |server: &&Server| server.suffrage == Suffrage::Nonvoter && !server.incarnation.is_bootstrap();
        let mut keeping_up: Vec<ServerId> = self
            .configuration()
            .servers()
            .iter()
            .filter(awaits_readmission)
            .map(|server| server.id.clone())
            .collect();
        let Some(leader) = self.leader_mut() else { return Vec::new() };
        keeping_up.retain(|id| leader.followers.get_mut(id).is_some_and(|p| p.keeps_up(last, now, limit)));
        keeping_up
    }

    /// The configuration for this member's next readmission step, if one is due.
    fn next_readmission_step(&self, server: &Server, keeping_up: &[ServerId]) -> Option<Configuration> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let progress = leader.followers.get(&server.id)?;
        let incarnation = progress.incarnation?;
        if !self.is_responsive(progress) {
            return None;
        }
        match server.suffrage {
            Suffrage::Voter if incarnation != server.incarnation => {
                // A non-voter with any incarnation but `BOOTSTRAP` awaits readmission. `PENDING` matches no disk.
                let marker = if incarnation.is_bootstrap() { Incarnation::PENDING } else { incarnation };
                let demoted = self.configuration().with(Server {
                    suffrage: Suffrage::Nonvoter,
                    incarnation: marker,
                    ..server.clone()
                });
                let has_live_quorum = quorum::has_quorum(&demoted, |other| {
                    other.id == self.me.id
                        || leader
                            .progress_for_quorum(other)
                            .is_some_and(|progress| self.is_responsive(progress))
                });
                has_live_quorum.then_some(demoted)
            }
            Suffrage::Nonvoter if !server.incarnation.is_bootstrap() => {
                let behind = self.log.last().index.ahead_of(progress.matched);
                let is_close = behind <= self.config.append_entries_max as u64;
                let caught_up = (is_close || keeping_up.contains(&server.id))
                    && progress.mode == super::progress::Mode::Replicate;
                let voter = Server { suffrage: Suffrage::Voter, incarnation, ..server.clone() };
                caught_up.then(|| self.configuration().with(voter))
            }
            Suffrage::Voter | Suffrage::Nonvoter => None,
        }
    }
}

impl Leader {
    /// A member's progress, unless it responded with a different incarnation than the configuration records.
    pub(super) fn progress_for_quorum(&self, server: &Server) -> Option<&Progress> {
        let is_counted =
            |progress: &&Progress| progress.incarnation.is_none_or(|known| known == server.incarnation);
        self.followers.get(&server.id).filter(is_counted)
    }

    /// A cheap check for whether any member may need readmission.
    fn may_need_readmission(&self, configuration: &Configuration) -> bool {
        configuration.servers().iter().any(|server| match server.suffrage {
            Suffrage::Voter => self
                .followers
                .get(&server.id)
                .and_then(|progress| progress.incarnation)
                .is_some_and(|incarnation| incarnation != server.incarnation),
            Suffrage::Nonvoter => !server.incarnation.is_bootstrap(),
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::core::tests::scripted::Scripted;

    #[test]
    fn follower_readmits_no_server() {
        let mut core = Scripted::follower(&[], 0).core;
        assert!(core.caught_up_nonvoters().is_empty());
        assert_eq!(core.next_readmission_step(&core.configuration().servers()[1], &[]), None);
    }
}
