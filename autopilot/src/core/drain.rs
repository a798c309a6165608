//! Drains servers at an operator's request: transfers leadership away from them, and then demotes them.
//!
//! A `Candidate` is a step (a membership change or leadership transfer) that the planner considers, or the reason why
//! it is not allowed. It is unrelated to Raft's candidate role. `Safety` checks whether a step is allowed.

use raft_types::ServerId;

use super::inputs::Inputs;
use super::plan::Candidate;
use super::safety::Safety;
use crate::model::{Action, Override, Reason, ServerState, State, Step, candidate_order};

/// Returns whether the drain is complete: the server is neither a voter nor the leader.
pub(super) fn is_drained(state: &State, server: &ServerId) -> bool {
    state.server(server).is_none_or(|server| !server.is_voter() && !server.is_leader())
}

/// Returns the next step for each drained server: first a leadership transfer, then a demotion.
pub(super) fn drains(inputs: &Inputs, state: &State, safety: &Safety<'_>) -> Vec<Candidate> {
    let mut candidates = Vec::new();
    for (id, Override { by, why, .. }) in &inputs.overrides().drained {
        let Some(server) = state.server(id).filter(|_| !is_drained(state, id)) else { continue };
        let reason = Reason::Drained { by: by.clone(), why: why.clone() };
        if server.is_leader() {
            candidates.push(transfer_leadership(inputs, state, safety, reason, |_| true));
            continue;
        }
        let result = safety.check_demotion(server).map(|()| (Step::Demote { id: id.clone() }, reason));
        candidates.push(Candidate { server: id.clone(), action: Action::Demote, result });
    }
    candidates
}

/// Returns a transfer to the best `suitable` voter, or why there is none.
pub(super) fn transfer_leadership(
    inputs: &Inputs,
    state: &State,
    safety: &Safety<'_>,
    reason: Reason,
    suitable: impl Fn(&ServerState) -> bool,
) -> Candidate {
    let action = Action::Transfer;
    match (best_successor(inputs, state, safety, suitable), &state.leader) {
        (Some(id), _) => {
            Candidate { server: id.clone(), action, result: Ok((Step::Transfer { id }, reason)) }
        }
        (None, leader) => {
            let server = leader.clone().unwrap_or_else(|| inputs.view.id.clone());
            let reason = match inputs.capabilities.transfer {
                true => Reason::NoSuccessor,
                false => Reason::Unsupported { what: String::from("transfer leadership") },
            };
            Candidate { server, action, result: Err(reason) }
        }
    }
}

/// Returns the best target for a leadership transfer: the voter that has been healthy for longest and is not barred
/// by an operator override.
#[must_use]
pub fn successor(inputs: &Inputs, state: &State) -> Option<ServerId> {
    let config = inputs.config.clone().unwrap_or_default();
    best_successor(inputs, state, &Safety::new(inputs, &config, state), |_| true)
}

fn best_successor(
    inputs: &Inputs,
    state: &State,
    safety: &Safety<'_>,
    suitable: impl Fn(&ServerState) -> bool,
) -> Option<ServerId> {
    let is_unblocked = |server: &ServerState| !inputs.overrides().is_blocked(&server.id, inputs.now);
    let is_eligible = |server: &&ServerState| {
        safety.check_transfer(server).is_ok() && is_unblocked(server) && suitable(server)
    };
    state
        .servers
        .values()
        .filter(is_eligible)
        .min_by(|a, b| candidate_order(a, b))
        .map(|server| server.id.clone())
}
