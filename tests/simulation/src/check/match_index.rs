//! Checks that the match index that a leader keeps for a follower never decreases within a term (invariant S16 in
//! `tests/simulation/README.md`), for example on a late rejection (known failure mode R09 in
//! `tests/simulation/catalogue.md`). It may decrease if the follower has a new incarnation.

use std::collections::{BTreeMap, BTreeSet};

use raft::core::Role;
use raft::{EntryId, Incarnation, LogIndex, Term};

use super::commit::CommittedLog;
use super::{Step, Verdict};

/// Tracks what each leader believes about each follower.
#[derive(Debug, Default)]
pub struct MatchIndexes {
    /// By leader and follower: the leader's term, and the follower's match index and incarnation, at the last check.
    last_view: BTreeMap<(usize, usize), (Term, EntryId, Option<Incarnation>)>,
    /// By leader and follower: the leader's term, and the follower's former incarnations that it has seen in that term.
    replaced: BTreeMap<(usize, usize), (Term, BTreeSet<Incarnation>)>,
}

impl MatchIndexes {
    /// Checks one step.
    ///
    /// # Errors
    /// A match index decreased, or the leader went back to a replaced incarnation.
    pub fn check_step(&mut self, step: &Step<'_>, commit: &CommittedLog) -> Verdict {
        let core = step.core();
        let node = step.node;
        if core.role() != Role::Leader {
            return Ok(());
        }
        for (other, server) in step.servers.iter().enumerate() {
            let Some(view) = core.follower(&server.peer.id) else {
                self.last_view.remove(&(node, other));
                continue;
            };
            let last_view =
                self.last_view.insert((node, other), (core.term(), view.matched, view.incarnation));
            if let Some((term, _, Some(previous))) = last_view
                && term == core.term()
                && view.incarnation != Some(previous)
            {
                let (replaced_term, replaced) =
                    self.replaced.entry((node, other)).or_insert((term, BTreeSet::new()));
                if *replaced_term != term {
                    *replaced_term = term;
                    *replaced = BTreeSet::new();
                }
                replaced.insert(previous);
                if view.incarnation.is_none_or(|current| replaced.contains(&current)) {
                    let me = &core.me().id;
                    let current = view.incarnation;
                    return Err(format!(
                        "{me} reverts {} from incarnation {previous:?} to {current:?}",
                        server.peer.id
                    ));
                }
            }
            if let Some((term, matched, incarnation)) = last_view
                && term == core.term()
                && incarnation == view.incarnation
                && matched.index > view.matched.index
                // A follower withdraws its acknowledgements if it installed a restored backup that never committed.
                && !(view.matched.index == LogIndex::ZERO && commit.has_uncommitted_restore())
            {
                return Err(format!(
                    "{} lowers the match of {} from {matched} to {}",
                    core.me().id,
                    server.peer.id,
                    view.matched
                ));
            }
        }
        Ok(())
    }
}
