//! Computes failure tolerance, in servers and in failure domains.
//!
//! A failure domain is a group of servers that can fail together, such as a zone or rack. It is expendable if the
//! quorum survives its loss. `Policy` is the promotion policy, and `is_blocked` means that an operator override bars
//! the server from promotion.

use std::collections::BTreeMap;

use super::inputs::Inputs;
use super::policy::Policy;
use crate::model::{DomainState, DomainTolerance, State};

/// Returns the number of standbys (healthy non-voters that may be promoted) and, if any member has a failure
/// domain, the tolerance by domain.
pub(super) fn compute(
    inputs: &Inputs,
    state: &State,
    policy: &mut Policy<'_>,
) -> (usize, Option<DomainTolerance>) {
    let (mut standbys, mut without_domain) = (0, 0);
    let mut domains: BTreeMap<String, DomainState> = BTreeMap::new();
    for server in state.servers.values() {
        let is_standby = !server.is_voter()
            && server.health.healthy
            && !inputs.overrides().is_blocked(&server.id, inputs.now)
            && policy.may_vote(server);
        standbys += usize::from(is_standby);
        let Some(name) = policy.failure_domain(server) else {
            without_domain += usize::from(server.is_healthy_voter());
            continue;
        };
        let domain = match domains.get_mut(name) {
            Some(domain) => domain,
            None => domains.entry(name.to_owned()).or_default(),
        };
        domain.voters += usize::from(server.is_voter());
        domain.healthy_voters += usize::from(server.is_healthy_voter());
        domain.standbys += usize::from(is_standby);
    }
    (standbys, (!domains.is_empty()).then(|| by_domain(state, domains, without_domain)))
}

/// Computes the tolerance by domain. `without_domain` is the number of healthy voters that are in no domain.
fn by_domain(
    state: &State,
    mut domains: BTreeMap<String, DomainState>,
    without_domain: usize,
) -> DomainTolerance {
    let healthy = state.healthy_voters_count();
    for domain in domains.values_mut() {
        domain.expendable = healthy - domain.healthy_voters >= state.quorum;
    }
    // Only the loss of a domain with healthy voters affects the quorum.
    let mut sizes: Vec<usize> = domains.values().map(|domain| domain.healthy_voters).collect();
    sizes.extend(std::iter::repeat_n(1, without_domain));
    sizes.retain(|size| *size > 0);
    sizes.sort_unstable();
    let best = tolerated_failures(healthy, state.quorum, sizes.iter());
    let worst = tolerated_failures(healthy, state.quorum, sizes.iter().rev());
    DomainTolerance { worst, best, domains }
}

/// Returns how many groups can fail, in this order, while a quorum remains.
fn tolerated_failures<'a>(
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
