//! Checks that a server sends a vote for at most one candidate per term, across restarts (invariant S2 in
//! `tests/simulation/README.md`), and that the vote is durable first (S3). A server whose disk was lost or replaced by
//! an older copy has forgotten its vote, and may vote once more.

use std::collections::BTreeMap;

use raft::{ServerId, Term};

use super::Verdict;
use crate::server::SimServer;

/// All votes sent.
#[derive(Debug, Default)]
pub struct OneVote {
    /// The candidate that each server voted for, by voter and term. The inner key is the number of disks that the voter
    /// had lost by then.
    votes: BTreeMap<(ServerId, Term), BTreeMap<usize, ServerId>>,
}

impl OneVote {
    /// Whether `voter` has voted for `candidate` in this term.
    #[must_use]
    pub fn has(&self, voter: &ServerId, term: Term, candidate: &ServerId) -> bool {
        let cast = self.votes.get(&(voter.clone(), term));
        cast.is_some_and(|cast| cast.values().any(|to| to == candidate))
    }

    /// Checks a vote as it is sent. A vote request counts as the candidate's vote for itself.
    ///
    /// # Errors
    /// The server already voted for another candidate in this term, or the vote is not durable.
    pub fn check_vote(&mut self, server: &SimServer, term: Term, candidate: &ServerId) -> Verdict {
        let voter = &server.peer.id;
        let durable = &server.disk.hard_state;
        let cast = self.votes.entry((voter.clone(), term)).or_default();
        let first = cast.entry(server.lost_disks.len()).or_insert_with(|| candidate.clone());
        if first != candidate {
            return Err(format!("{voter} votes for {first} and for {candidate} in term {term}"));
        }
        let is_durable =
            durable.term > term || (durable.term == term && durable.voted_for.as_ref() == Some(candidate));
        if !is_durable {
            return Err(format!(
                "{voter} votes for {candidate} in term {term}, but its disk holds {durable:?}"
            ));
        }
        Ok(())
    }
}
