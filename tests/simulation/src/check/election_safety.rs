//! Checks that a term has at most one leader (invariant S1 in `tests/simulation/README.md`), and that a quorum of
//! voters (of both sets, if joint) elected it (M7).

use std::collections::BTreeMap;

use raft::{ServerId, Term};

use super::membership::is_quorum;
use super::one_vote::OneVote;
use super::{Step, Verdict};

/// The leader of each term.
#[derive(Debug, Default)]
pub struct ElectionSafety {
    leaders: BTreeMap<Term, usize>,
}

impl ElectionSafety {
    /// How many terms had a leader.
    #[must_use]
    pub fn elections(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// Checks one step.
    ///
    /// # Errors
    /// A term has a second leader, or a leader lacks a quorum of votes.
    pub fn check_step(&mut self, step: &Step<'_>, votes: &OneVote) -> Verdict {
        if !step.became_leader() {
            return Ok(());
        }
        let core = step.core();
        let node = step.node;
        let first = *self.leaders.entry(core.term()).or_insert(node);
        if first != node {
            let other = &step.servers[first].peer.id;
            return Err(format!("{other} and {} both lead in term {}", core.me().id, core.term()));
        }
        // A sole voter sends no vote requests, so its own vote appears only on its disk.
        let durable = &step.server().disk.hard_state;
        let voted_for_self = durable.term == core.term() && durable.voted_for.as_ref() == Some(&core.me().id);
        let granted = |id: &ServerId| {
            votes.has(id, core.term(), &core.me().id) || (voted_for_self && *id == core.me().id)
        };
        if !is_quorum(core.configuration(), granted) {
            let voters = core.configuration().all_servers().filter(|server| granted(&server.id));
            let voters: Vec<&str> = voters.map(|server| server.id.as_str()).collect();
            return Err(format!(
                "{} leads in term {} with only the votes of {voters:?}, in {:?}",
                core.me().id,
                core.term(),
                core.configuration()
            ));
        }
        Ok(())
    }
}
