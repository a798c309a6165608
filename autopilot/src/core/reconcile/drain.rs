//! Plans the steps of drains.

use raft_types::ServerId;

use super::plan::Candidate;
use super::successor::Succession;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checks::Safety;
use crate::model::{Action, Override, Reason, State, Step};
use crate::promoter::PromoterInput;

/// Returns whether the drain is complete: the server is neither a voter nor the leader.
pub(crate) fn is_drained(state: &State, server: &ServerId) -> bool {
    state.server(server).is_none_or(|server| !server.is_voter() && !server.is_leader())
}

/// Returns the next step for each drained server: first a leadership transfer, then a demotion.
pub(crate) fn drains(
    input: &PromoterInput<'_>,
    safety: &Safety<'_>,
    promoter: &mut GuardedPromoter<'_>,
) -> Vec<Candidate> {
    let state = input.state;
    let mut candidates = Vec::new();
    for (id, Override { by, why, .. }) in &input.overrides().drained {
        let Some(server) = state.server(id).filter(|_| !is_drained(state, id)) else { continue };
        let reason = Reason::Drained { by: by.clone(), why: why.clone() };
        if server.is_leader() {
            let succession = Succession::new(input, safety, promoter);
            candidates.extend(succession.transfer(succession.best(), reason));
            continue;
        }
        let result = safety.check_demotion(server).map(|()| (Step::Demote { id: id.clone() }, reason));
        candidates.push(Candidate { server: id.clone(), action: Action::Demote, result });
    }
    candidates
}
