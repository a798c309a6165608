//! The rules of a single round, and regression tests for the defects of hashicorp/raft-autopilot.
//! `../reference/README.md` names the test for each defect.

mod cleanup;
mod health;
mod planning;
mod promoters;

use autopilot::core::Round;
use autopilot::plan::{Action, Verdict};
use autopilot::testing::Situation;
use autopilot::{Promoter, Step};

use crate::support::rounds::decision;

/// Three voters under the rules of hashicorp/raft-autopilot.
fn reference_cluster() -> Situation {
    Situation::plain("n1").voter("n2").voter("n3")
}

/// Asserts that this action on the server was refused, and returns the code of the reason.
#[track_caller]
fn refused(round: &Round, server: &str, action: Action) -> &'static str {
    let decision = decision(round, server, action);
    assert_eq!(decision.verdict, Verdict::Refused, "{decision}");
    decision.reason.code()
}

/// Applies steps until no more are planned.
fn settle(mut situation: Situation, promoter: &dyn Promoter) -> (Situation, Vec<Step>) {
    let mut steps = Vec::new();
    while let Some(planned) = situation.round(promoter).plan.step {
        let view = &mut situation.inputs.view;
        view.configuration = planned.step.apply(&view.configuration).unwrap();
        steps.push(planned.step);
        assert!(steps.len() < 20, "{steps:?}");
    }
    (situation, steps)
}
