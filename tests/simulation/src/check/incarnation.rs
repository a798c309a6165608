//! Checks votes against incarnations (invariant M11 in `tests/simulation/README.md`).
//!
//! A server may vote for a candidate only if its incarnation is the one in the candidate's configuration, and not after
//! losing its data. An initial member that lost its data may vote only in the election that bootstraps the cluster.

use std::collections::BTreeMap;

use raft::{Configuration, EntryId, Term};

use super::Verdict;
use crate::server::SimServer;

/// The only entry of a newly bootstrapped cluster.
const BOOTSTRAP_ENTRY: EntryId = EntryId::new(1, 1);

/// The configuration and last log entry of each candidate in each term.
#[derive(Debug, Default)]
pub struct Incarnations {
    campaigns: BTreeMap<(usize, Term), (Configuration, EntryId)>,
}

impl Incarnations {
    /// Records that a candidate requests votes.
    pub fn record_campaign(&mut self, node: usize, term: Term, configuration: &Configuration, last: EntryId) {
        self.campaigns.insert((node, term), (configuration.clone(), last));
    }

    /// Checks a vote as it is sent.
    ///
    /// # Errors
    /// The candidate expects another incarnation of the voter, or this one has lost its data.
    pub fn check_vote(&self, voter: &SimServer, candidate: usize, term: Term) -> Verdict {
        let Some((configuration, last)) = self.campaigns.get(&(candidate, term)) else { return Ok(()) };
        let id = &voter.peer.id;
        let actual = voter.disk.hard_state.incarnation;
        let expected = configuration.voter_or_member(id).map(|server| server.incarnation);
        if expected != Some(actual) {
            return Err(format!(
                "{id} votes in term {term} as {actual:?}, but the candidate expects {expected:?}"
            ));
        }
        if actual.is_bootstrap() && voter.wiped && *last != BOOTSTRAP_ENTRY {
            return Err(format!("{id} votes in term {term} as a bootstrap member, but has lost its data"));
        }
        Ok(())
    }
}
