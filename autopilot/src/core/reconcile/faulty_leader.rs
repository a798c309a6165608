//! Moves leadership away from a leader that cannot persist entries or cannot serve requests.

use super::plan::Candidate;
use super::successor::Succession;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checks::Safety;
use crate::model::{Action, HealthReason, Reason, ServerState, State};
use crate::promoter::PromoterInput;

/// Returns why the leader should transfer leadership, if it should.
pub(crate) fn cause(state: &State) -> Option<&HealthReason> {
    let mut reasons = state.server(state.leader.as_ref()?)?.health.reasons.iter();
    reasons.find(|reason| reason.is_stall() || reason.is_unready())
}

/// Returns the transfer, or why there is none. Returns nothing if the leader is not faulty.
pub(crate) fn transfer(
    input: &PromoterInput<'_>,
    safety: &Safety<'_>,
    promoter: &mut GuardedPromoter<'_>,
) -> Vec<Candidate> {
    let state = input.state;
    let (Some(cause), Some(leader)) = (cause(state), &state.leader) else { return Vec::new() };
    let healthy = input.voters().filter(|voter| counts_for_next_leader(voter)).count();
    if healthy < state.quorum {
        let reason = Reason::QuorumAfter { healthy, quorum: state.quorum };
        return vec![Candidate::refused(leader, Action::Transfer, reason)];
    }
    if let Some(reason) = split_followers(state, safety) {
        return vec![Candidate::refused(leader, Action::Transfer, reason)];
    }
    let reason = Reason::LeaderUnhealthy { leader: leader.clone(), why: cause.to_string() };
    Succession::new(input, safety, promoter).transfer_to_best(leader, reason)
}

/// Returns a broken link if the leader's only fault is that it is unreachable, and no quorum of the others reaches each
/// other. The transfer would fail, and the leader would be elected again without its knowledge of the links.
fn split_followers(state: &State, safety: &Safety<'_>) -> Option<Reason> {
    let mut faults = state.server(state.leader.as_ref()?)?.health.failed_checks();
    let is_only_unreachable = faults.all(|it| matches!(it, HealthReason::Unreachable { .. }));
    let (from, to) = safety.current.broken_links().next()?.clone();
    (is_only_unreachable && safety.current.tolerance().is_none()).then_some(Reason::BrokenLink { from, to })
}

/// The next leader needs a quorum that it can connect to, and that persists entries.
fn counts_for_next_leader(voter: &ServerState) -> bool {
    voter.health.failed_checks().all(|it| it.is_unready() && !matches!(it, HealthReason::Unreachable { .. }))
}
