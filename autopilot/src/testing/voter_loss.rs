//! The part of the conformance suite that fails a voter in the middle of a change, and checks the end state.

use raft_types::ServerId;

use super::Situation;
use super::settle::summary;
use crate::core::Round;
use crate::model::{Action, DeadClass, Reason, Step};
use crate::promoter::Promoter;

/// Fails each voter in turn, before each step of the promoter and after the last.
pub(super) fn check(promoter: &dyn Promoter, mut situation: Situation) {
    let mut undisturbed = situation.clone();
    undisturbed.settle(promoter);
    let asked = undisturbed.voters().len();
    loop {
        let state = situation.state(promoter);
        let is_settled = situation.clone().step(promoter, &mut 0).is_none()
            && shrinks(&situation.round(promoter)).is_none();
        for voter in state.voters.iter().filter(|_| state.failure_tolerance > 0) {
            let mut disturbed = situation.clone();
            if state.leader.as_ref() == Some(voter) {
                disturbed.fail_over(promoter, state.voters[1].as_str());
            }
            disturbed = disturbed.failed(voter.as_str());
            disturbed.settle(promoter);
            let round = disturbed.round(promoter);
            let left = state.failure_tolerance - 1;
            if let Some(problem) = shrinks(&round)
                .filter(|_| is_settled)
                .or_else(|| problem(promoter, disturbed, &round, voter, asked, left))
            {
                let name = promoter.name();
                let before = summary(&state);
                let after = summary(&round.state);
                panic!("promoter {name} {problem}, after {voter} failed in\n{before}\nIt ends with\n{after}");
            }
        }
        if situation.step(promoter, &mut 0).is_none() {
            return;
        }
    }
}

/// Autopilot refuses to give up a healthy voter below three after a failure, but a promoter should not propose it.
fn shrinks(Round { state, plan, .. }: &Round) -> Option<String> {
    let mut refused = plan.decisions.iter().filter(|it| matches!(it.reason, Reason::AwaitsRepair { .. }));
    let voter = &refused.find(|it| state.servers[&it.server].health.healthy)?.server;
    Some(format!("demotes the healthy voter {voter}, which would leave fewer than three"))
}

/// `asked` is the number of voters at which the promoter settles without the failure, and `left` the failure tolerance
/// right after it.
fn problem(
    promoter: &dyn Promoter,
    mut end: Situation,
    round: &Round,
    dead: &ServerId,
    asked: usize,
    left: usize,
) -> Option<String> {
    let Round { state, plan, .. } = round;
    // The promoter is not to blame if autopilot holds a change back, and a veto is no accident.
    let is_excused = plan.decisions.iter().any(|it| match it.reason {
        Reason::KeptByPolicy { .. } => it.action == Action::Demote,
        Reason::TooFewEligible { .. } => false,
        _ => it.action != Action::Remove,
    });
    if is_excused {
        return None;
    }
    let expected = match state.healthy_voters_count() >= asked {
        true => (asked - 1) / 2,
        false => left.min(((asked - 1) / 2).saturating_sub(1)),
    };
    if state.failure_tolerance < expected {
        return Some(format!(
            "leaves a failure tolerance of {} instead of {expected}",
            state.failure_tolerance
        ));
    }
    state.server(dead).filter(|it| it.is_voter())?;
    let configuration = &mut end.inputs.view.configuration;
    *configuration =
        Step::Remove { id: dead.clone(), class: DeadClass::FailedVoter }.apply(configuration).ok()?;
    end.settle(promoter);
    let replaced = end.state(promoter);
    let standby = replaced.voters.iter().find(|id| !state.voters.contains(id))?;
    (replaced.failure_tolerance > state.failure_tolerance)
        .then(|| format!("keeps a dead voter beside the usable standby {standby}"))
}
