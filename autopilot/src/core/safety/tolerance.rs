//! Computes what a set of voters survives, from their health, the links between them and their failure domains. The
//! result is both the reported failure tolerance and the measure against which steps are checked.
//!
//! After a failure, Raft is sure to elect a leader only among voters that all reach each other. One that reaches
//! the rest may lack the latest entry, while those that have it lack a quorum. So of two voters with a broken link
//! between them, only one counts.
//!
//! A link is *broken* if one member has reported failed attempts to reach another, running one for the stall timeout. A step is
//! refused (`broken-link`) if a new vote would lower the tolerance, or no connected quorum would remain.

use std::collections::{BTreeMap, BTreeSet};

use raft_types::ServerId;

use crate::core::input::evidence::Evidence;
use crate::core::input::promoter::GuardedPromoter;
use crate::model::{DomainState, DomainTolerance, ServerState, State};

/// The current voters, or those after a step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VoterSet<'a> {
    state: &'a State,
    evidence: &'a Evidence,
    promoted: Option<&'a ServerState>,
    demoted: Option<&'a ServerState>,
}

impl<'a> VoterSet<'a> {
    pub(crate) const fn current(state: &'a State, evidence: &'a Evidence) -> Self {
        Self { state, evidence, promoted: None, demoted: None }
    }

    /// The voters after a non-voter gains a vote, a voter loses it, or both.
    pub(crate) const fn after(
        self,
        promoted: Option<&'a ServerState>,
        demoted: Option<&'a ServerState>,
    ) -> Self {
        Self { promoted, demoted, ..self }
    }

    /// Returns how many voters may fail; `None` if those that count are not a quorum even now.
    pub(crate) fn tolerance(&self) -> Option<usize> {
        let gained = usize::from(self.promoted.is_some_and(|it| it.health.healthy));
        let lost = usize::from(self.demoted.is_some_and(|it| it.health.healthy));
        let healthy = self.state.healthy_voters_count() + gained - lost;
        (healthy - self.uncounted().len()).checked_sub(self.quorum())
    }

    /// Returns how many failure domains may fail; `None` if no member has one.
    pub(crate) fn domain_tolerance(&self, promoter: &mut GuardedPromoter<'_>) -> Option<DomainTolerance> {
        let uncounted = self.uncounted();
        // With the number of voters that count in each.
        let mut domains: BTreeMap<&str, (DomainState, usize)> = BTreeMap::new();
        let mut without_domain = 0;
        for server in self.state.servers.values() {
            let counts = usize::from(self.is_healthy_voter(server) && !uncounted.contains(&server.id));
            let Some(name) = promoter.failure_domain(server) else {
                without_domain += counts;
                continue;
            };
            let (domain, counted) = domains.entry(name).or_default();
            domain.voters += usize::from(self.is_voter(server));
            domain.healthy_voters += usize::from(self.is_healthy_voter(server));
            domain.standbys += usize::from(is_standby(server));
            *counted += counts;
        }
        if domains.is_empty() {
            return None;
        }

        // The groups of voters that fail together. A voter without a domain is a group of its own.
        let mut sizes = vec![1; without_domain];
        sizes.extend(domains.values().map(|(_, counted)| *counted).filter(|counted| *counted > 0));
        sizes.sort_unstable();
        let total = sizes.iter().sum();
        let quorum = self.quorum();
        let mut states = BTreeMap::new();
        for (name, (domain, counted)) in domains {
            states.insert(name.to_owned(), DomainState { expendable: total >= quorum + counted, ..domain });
        }
        Some(DomainTolerance {
            worst: tolerated_failures(total, quorum, sizes.iter().rev()),
            best: tolerated_failures(total, quorum, sizes.iter()),
            domains: states,
        })
    }

    /// Returns whether these voters survive every number of failed servers and domains that `other` survives.
    pub(crate) fn is_as_strong_as(&self, other: &Self, promoter: &mut GuardedPromoter<'_>) -> bool {
        let own = self.domain_tolerance(promoter).unwrap_or_default();
        let others = other.domain_tolerance(promoter).unwrap_or_default();
        self.tolerance() >= other.tolerance() && own.worst >= others.worst && own.best >= others.best
    }

    /// Returns the broken links between healthy voters.
    pub(crate) fn broken_links(&self) -> impl Iterator<Item = &'a (ServerId, ServerId)> + use<'a> {
        let this = *self;
        self.evidence
            .broken_links
            .iter()
            .filter(move |(from, to)| this.has_healthy(from) && this.has_healthy(to))
    }

    /// Returns healthy voters without which no link is broken. They are chosen greedily, so the tolerance may be too
    /// low, but never too high.
    fn uncounted(&self) -> BTreeSet<&'a ServerId> {
        let mut links: BTreeSet<_> = self.broken_links().map(|(a, b)| (a.min(b), a.max(b))).collect();
        let mut uncounted = BTreeSet::new();
        while let Some(worst) = with_most_links(&links) {
            links.retain(|(a, b)| *a != worst && *b != worst);
            uncounted.insert(worst);
        }
        uncounted
    }

    fn quorum(&self) -> usize {
        let voters = self.state.voters.len() + usize::from(self.promoted.is_some())
            - usize::from(self.demoted.is_some());
        voters / 2 + 1
    }

    fn is_voter(&self, server: &ServerState) -> bool {
        self.promoted.is_some_and(|it| it.id == server.id)
            || (server.is_voter() && self.demoted.is_none_or(|it| it.id != server.id))
    }

    fn has_healthy(&self, id: &ServerId) -> bool {
        self.state.server(id).is_some_and(|it| self.is_healthy_voter(it))
    }

    fn is_healthy_voter(&self, server: &ServerState) -> bool {
        server.health.healthy && self.is_voter(server)
    }
}

/// Returns whether the server is a standby: a healthy non-voter that may be promoted, now or once it is stable.
pub(crate) fn is_standby(server: &ServerState) -> bool {
    !server.is_voter() && server.health.healthy && !server.is_ruled_out()
}

/// Returns the server that is an end of the most links.
fn with_most_links<'a>(links: &BTreeSet<(&'a ServerId, &'a ServerId)>) -> Option<&'a ServerId> {
    let ends = links.iter().flat_map(|(a, b)| [*a, *b]);
    ends.max_by_key(|id| links.iter().filter(|(a, b)| a == id || b == id).count())
}

/// Returns how many groups can fail, in this order, while a quorum remains.
pub(crate) fn tolerated_failures<'a>(
    mut healthy: usize,
    quorum: usize,
    sizes: impl Iterator<Item = &'a usize>,
) -> usize {
    let mut groups = 0;
    for size in sizes {
        if healthy < quorum + size {
            break;
        }
        healthy -= size;
        groups += 1;
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losing_largest_domain_first_is_worst() {
        assert_eq!(tolerated_failures(5, 3, [1, 2, 2].iter()), 1);
        assert_eq!(tolerated_failures(5, 3, [2, 2, 1].iter()), 1);
        assert_eq!(tolerated_failures(7, 4, [1, 1, 1, 4].iter()), 3);
        assert_eq!(tolerated_failures(7, 4, [4, 1, 1, 1].iter()), 0);
        assert_eq!(tolerated_failures(2, 3, [1].iter()), 0);
    }
}
