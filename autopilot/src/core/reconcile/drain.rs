//! Plans the steps of drains.

use raft_types::ServerId;

use super::plan::Candidate;
use super::proposed_changes::first_promotion;
use super::successor::Succession;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checks::Safety;
use crate::model::{Action, Override, Reason, State, Step};
use crate::promoter::PromoterInput;

/// Returns whether the drain is complete: the server is neither a voter nor the leader.
pub(crate) fn is_drained(state: &State, server: &ServerId) -> bool {
    state.server(server).is_none_or(|server| !server.is_voter() && !server.is_leader())
}

/// Returns the swap that gives a drained voter's vote to the next server that would be promoted.
pub(crate) fn swap(
    input: &PromoterInput<'_>,
    safety: &Safety<'_>,
    proposed: &[Candidate],
) -> Option<Candidate> {
    if !input.config.removal.swap {
        return None;
    }
    let standby = first_promotion(input.state, proposed)?;
    for id in input.overrides().drained.keys() {
        if let Some(voter) = input.state.server(id)
            && safety.check_swap(standby, voter).is_ok()
        {
            let why = input.overrides().blocked_by(id, input.now)?.to_string();
            return Some(Candidate::swap(standby, voter, None, why));
        }
    }
    None
}

/// Returns the next step for each drained server: first a leadership transfer, then a demotion.
pub(crate) fn drains(
    input: &PromoterInput<'_>,
    safety: &Safety<'_>,
    proposed: &[Candidate],
    promoter: &mut GuardedPromoter<'_>,
) -> Vec<Candidate> {
    let state = input.state;
    let suspect_standby = proposed.iter().find(|it| {
        it.action == Action::Promote && state.server(&it.server).is_some_and(|it| it.health.is_suspect())
    });
    let mut candidates = Vec::new();
    for (id, Override { by, why, .. }) in &input.overrides().drained {
        if is_drained(state, id) {
            continue;
        }
        let server = &state.servers[id];
        let reason = Reason::Drained { by: by.clone(), why: why.clone() };
        if server.is_leader() {
            candidates.extend(Succession::new(input, safety, promoter).transfer_to_best(id, reason));
            continue;
        }
        let result = if let Err(refusal) = safety.check_demotion(server) {
            Err(refusal)
        } else if let Some(standby) = suspect_standby
            && input.config.removal.swap
        {
            // The next check either clears this standby for a swap, or makes the promoter choose another.
            Err(Reason::AwaitsPromotion { server: standby.server.clone() })
        } else {
            Ok((Step::Demote { id: id.clone() }, reason))
        };
        candidates.push(Candidate { server: id.clone(), action: Action::Demote, result });
    }
    candidates
}
