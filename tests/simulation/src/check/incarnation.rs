//! M11: a vote is given only by the life that the candidate's configuration names, and not by one that has lost the past for
//! which it is named (decision 13). Only a founder that never held anything may take part in founding a cluster.

use std::collections::BTreeMap;

use raft::{Configuration, EntryId, Term};

use super::Verdict;
use crate::server::SimServer;

/// The one entry of a cluster that was just founded.
const FOUNDING: EntryId = EntryId::new(1, 1);

/// Under which configuration each candidate asks in each term, and where its log ends.
#[derive(Debug, Default)]
pub struct Incarnations {
    campaigns: BTreeMap<(usize, Term), (Configuration, EntryId)>,
}

impl Incarnations {
    /// A candidate asks for votes.
    pub fn campaigns(&mut self, node: usize, term: Term, configuration: &Configuration, last: EntryId) {
        self.campaigns.insert((node, term), (configuration.clone(), last));
    }

    /// A vote leaves its voter.
    ///
    /// # Errors
    /// The candidate means another life of the voter, or this one has lost what the one that is meant had promised.
    pub fn votes(&self, voter: &SimServer, candidate: usize, term: Term) -> Verdict {
        let Some((configuration, last)) = self.campaigns.get(&(candidate, term)) else { return Ok(()) };
        let (id, life) = (&voter.peer.id, voter.disk.hard_state.incarnation);
        let named = configuration.voter_or_member(id).map(|server| server.incarnation);
        if named != Some(life) {
            return Err(format!("{id} votes in term {term} as {life:?}, the candidate means {named:?}"));
        }
        if life.is_bootstrap() && voter.wiped && *last != FOUNDING {
            return Err(format!("{id} votes in term {term} as a founder, though it has lost what it held"));
        }
        Ok(())
    }
}
