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

/// The public suite reaches this part only after thousands of situations.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Decision, Verdict};
    use crate::promoter::{PromoterExt, StablePromoter};

    fn voters(count: usize) -> Situation {
        (2..=count).fold(Situation::new("n1"), |it, number| it.voter(&format!("n{number}")))
    }

    fn take(count: usize, counts_dead: bool) -> impl Promoter {
        StablePromoter.extend_with(move |input, changes| {
            let voters = input.voters().filter(|it| counts_dead || it.health.healthy);
            *changes = input.changes_to(voters.chain(input.candidates()).take(count), "so many vote");
        })
    }

    /// Judges an end without any failure tolerance, in which one of the voters is dead.
    fn judge(count: usize, asked: usize, left: usize, decisions: Vec<Decision>) -> Option<String> {
        let end = voters(count).failed("n2");
        let mut round = end.round(&StablePromoter);
        (round.state.failure_tolerance, round.plan.decisions) = (0, decisions);
        problem(&StablePromoter, end, &round, &"n2".into(), asked, left)
    }

    #[test]
    fn sound_promoters_pass() {
        check(&take(3, false), voters(1).nonvoter("n2").nonvoter("n3").nonvoter("n4"));
        check(&take(1, false), voters(3));
        // To replace a fourth voter adds no failure tolerance here.
        let end = voters(4).nonvoter("n5").failed("n2");
        let mut round = end.round(&take(4, true));
        round.plan.decisions.clear();
        round.state.failure_tolerance = 1;
        assert_eq!(problem(&take(4, true), end, &round, &"n2".into(), 4, 0), None);
    }

    #[test]
    fn demoted_server_is_not_reported_as_a_dead_voter() {
        let end = voters(2).nonvoter("n3").nonvoter("n4").failed("n3");
        let round = end.round(&take(2, false));
        assert_eq!(problem(&StablePromoter, end, &round, &"n3".into(), 2, 0), None);
    }

    #[test]
    #[should_panic = "keeps a dead voter beside the usable standby n4, after n1 failed"]
    fn promoter_that_counts_dead_voters_fails() {
        check(&take(3, true), voters(3).nonvoter("n4"));
    }

    #[test]
    fn expected_tolerance_is_that_of_the_asked_size_less_an_unreplaced_voter() {
        for (count, asked, left, expected) in
            [(5, 4, 0, 1), (6, 5, 0, 2), (6, 6, 3, 1), (7, 7, 3, 2), (7, 7, 1, 1)]
        {
            let complaint = format!("leaves a failure tolerance of 0 instead of {expected}");
            assert_eq!(judge(count, asked, left, Vec::new()), Some(complaint), "{asked} of {count}");
        }
        assert_eq!(judge(3, 3, 0, Vec::new()), None);
    }

    #[test]
    fn vetoed_demotion_or_delayed_change_excuses_the_promoter() {
        let veto = Reason::KeptByPolicy { promoter: "any".into(), text: String::new() };
        for (action, reason, is_excused) in [
            (Action::Demote, veto.clone(), true),
            (Action::Transfer, veto, false),
            (Action::Demote, Reason::TooFewEligible { voters: 3, rule: String::new() }, false),
            (Action::Promote, Reason::NextRound, true),
            (Action::Remove, Reason::NextRound, false),
        ] {
            let decision = Decision { server: "n2".into(), action, verdict: Verdict::Refused, reason };
            assert_eq!(judge(4, 3, 0, vec![decision.clone()]).is_none(), is_excused, "{decision}");
        }
    }
}
