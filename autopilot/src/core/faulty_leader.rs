//! Moves leadership away from a leader whose disk has stalled or that its followers cannot reach.

use super::inputs::Inputs;
use super::plan::Candidate;
use crate::model::{Action, HealthReason, Reason, ServerState, State, Step, candidate_order};

/// Returns why the leader should transfer leadership, if it should.
pub(super) fn cause(state: &State) -> Option<&HealthReason> {
    let mut reasons = state.server(state.leader.as_ref()?)?.health.reasons.iter();
    reasons.find(|reason| matches!(reason, HealthReason::Stalled { .. } | HealthReason::Unreachable { .. }))
}

/// Returns the leadership transfer for autopilot to consider (a `Candidate` step, not a Raft candidate), or the reason
/// why it is refused: `QuorumAfter` if the healthy followers alone are no quorum, and `NoSuccessor` if operator
/// overrides bar all of them from leading. Returns `None` if the leader is not faulty.
pub(super) fn transfer(inputs: &Inputs, state: &State) -> Option<Candidate> {
    let (cause, leader) = (cause(state)?, state.leader.as_ref()?);
    let refused = |reason| Some(Candidate::refused(leader, Action::Transfer, reason));
    if !inputs.capabilities.transfer {
        return refused(Reason::Unsupported { what: String::from("transfer leadership") });
    }
    // An unreachable leader receives no gossip either, so only replication shows which followers work.
    let unreachable = matches!(cause, HealthReason::Unreachable { .. });
    let replicates = |server: &&ServerState| {
        let mut problems = server.health.failed_checks();
        problems.all(|problem| unreachable && matches!(problem, HealthReason::NotAlive { .. }))
    };
    let followers = || state.servers.values().filter(|server| server.is_voter()).filter(replicates);
    // The next leader cannot count on this one.
    let healthy = followers().count();
    if healthy < state.quorum {
        return refused(Reason::QuorumAfter { healthy, quorum: state.quorum });
    }
    let eligible = followers().filter(|server| !inputs.overrides().is_blocked(&server.id, inputs.now));
    let Some(target) = eligible.min_by(|a, b| candidate_order(a, b)) else {
        return refused(Reason::NoSuccessor);
    };
    let reason = Reason::LeaderUnhealthy { leader: leader.clone(), why: cause.to_string() };
    let result = Ok((Step::Transfer { id: target.id.clone() }, reason));
    Some(Candidate { server: target.id.clone(), action: Action::Transfer, result })
}
