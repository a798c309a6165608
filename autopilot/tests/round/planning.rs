//! How a round chooses its step: preconditions, probation, back-off and determinism.

use std::collections::BTreeMap;
use std::time::Duration;

use autopilot::core::{Mode, Round, RoundBuffers};
use autopilot::plan::{Action, Verdict};
use autopilot::testing::Situation;
use autopilot::{LogIndex, NodeStatus, ServerId, StablePromoter, Step, Term};

use super::reference_cluster;
use crate::support::id;
use crate::support::rounds::{decision, run, step};

#[test]
fn stable_nonvoters_are_promoted_one_at_a_time() {
    let round = run(&reference_cluster().nonvoter("n4").nonvoter("n5"));
    assert_eq!(round.plan.configuration_index, LogIndex(900));
    let first = decision(&round, "n4", Action::Promote);
    assert_eq!((first.verdict, first.reason.code()), (Verdict::Chosen, "policy"));
    let second = decision(&round, "n5", Action::Promote);
    assert_eq!((second.verdict, second.reason.code()), (Verdict::Deferred, "one-step-at-a-time"));
    assert_eq!(round.state.servers[&id("n5")].blocked_by.as_ref().unwrap().code(), "one-step-at-a-time");
}

#[test]
fn unmet_preconditions_defer_all_changes() {
    type Edit = fn(&mut autopilot::core::Inputs);
    let cases: [(&str, Edit); 7] = [
        ("not-leader", |inputs| inputs.view.is_leader = false),
        ("not-leader", |inputs| inputs.view.term = Term(4)),
        ("no-config", |inputs| inputs.config = None),
        ("leader-not-ready", |inputs| inputs.view.ready = false),
        ("change-in-progress", |inputs| inputs.view.configuration_committed = false),
        ("reconciliation-disabled", |inputs| inputs.reconciliation_enabled = false),
        ("next-round", |inputs| inputs.mode = Mode::Watch),
    ];
    for (code, edit) in cases {
        let situation = reference_cluster().nonvoter("n4").nonvoter("n5").failed("n5").with(edit);
        let round = run(&situation);
        assert_eq!(round.plan.step, None, "{code}");
        for (server, action) in [("n4", Action::Promote), ("n5", Action::Remove)] {
            let decision = decision(&round, server, action);
            assert_eq!((decision.verdict, decision.reason.code()), (Verdict::Deferred, code));
        }
    }
}

#[test]
fn failed_step_backs_off_while_others_proceed() {
    let situation = reference_cluster().nonvoter("n4").nonvoter("n5");
    let failed = step(&situation).unwrap();
    let situation = situation.with(|inputs| {
        let until = inputs.now + Duration::from_secs(5);
        inputs.cool_downs = vec![autopilot::core::CoolDown {
            step: failed,
            until,
            cause: autopilot::core::CoolDownCause::Failed("disk".into()),
        }];
    });
    assert!(matches!(step(&situation), Some(Step::Promote { id, .. }) if id == ServerId::from("n5")));
    assert_eq!(decision(&run(&situation), "n4", Action::Promote).reason.code(), "cool-down");
    let later = situation.with(|inputs| inputs.now = inputs.now + Duration::from_secs(5));
    assert!(matches!(step(&later), Some(Step::Promote { id, .. }) if id == ServerId::from("n4")));
}

#[test]
fn add_to_voterless_configuration_is_allowed() {
    let plan = autopilot::internals::plan_add(
        &autopilot::membership::Configuration::default(),
        None,
        &id("n1"),
        &"a:1".into(),
    );
    let expected = autopilot::internals::AddPlan::Change { removals: vec![], as_voter: false, member: false };
    assert_eq!(plan, Ok(expected));
}

#[test]
fn plan_has_one_step_and_configuration_index() {
    let round = run(&reference_cluster().nonvoter("n4").nonvoter("n5").failed("n3"));
    assert_eq!(round.plan.configuration_index, LogIndex(900));
    assert_eq!(round.plan.decisions.iter().filter(|d| d.verdict == Verdict::Chosen).count(), 1);
}

// hashicorp/raft-autopilot skips probation for all servers after an election.
#[test]
fn new_leader_skips_probation_only_for_voters() {
    let situation = reference_cluster()
        .nonvoter("n4")
        .with(|inputs| inputs.history = autopilot::core::History::default());
    let first = run(&situation);
    let now = situation.inputs.now;
    assert!(first.state.servers[&id("n2")].is_stable(now));
    assert!(!first.state.servers[&id("n4")].is_stable(now));
    assert_eq!(first.plan.step, None);
    let later = |seconds: u64| {
        let memory = first.history.clone();
        situation.clone().with(|inputs| {
            inputs.history = memory;
            inputs.now = inputs.now + Duration::from_secs(seconds);
        })
    };
    assert_eq!(step(&later(9)), None);
    assert!(run(&later(9)).state.servers[&id("n2")].is_stable(later(9).inputs.now));
    assert!(matches!(step(&later(10)), Some(Step::Promote { .. })));
}

#[test]
fn round_is_deterministic() {
    let situation = reference_cluster().nonvoter("n4").failed("n3").stale("n2");
    assert_eq!(run(&situation), run(&situation));
}

/// Autopilot reuses the buffers of earlier rounds, whatever they contain.
#[test]
fn reused_buffers_do_not_affect_results() {
    let four = || reference_cluster().nonvoter("n4");
    let rounds = [
        reference_cluster(),
        four().failed("n3").stale("n2"),
        four().drained("n2").cordoned("n4"),
        four().with(|inputs| inputs.view.leader = None),
        four().with(|inputs| inputs.config = None).status("n3", NodeStatus::Unknown),
        Situation::new("n4").nonvoter("n1").voter("n3").voter("n2").failed("n2"),
        four().with(|inputs| inputs.fetched = Some(BTreeMap::new())),
    ];
    let mut buffers = RoundBuffers::default();
    for (before, after) in rounds.iter().flat_map(|before| rounds.iter().map(move |after| (before, after))) {
        for situation in [before, after] {
            let round = Round::decide_in(&mut buffers, &situation.inputs, &StablePromoter);
            assert_eq!(round, run(situation));
            buffers.state = round.state;
            buffers.history = round.history;
        }
    }
}
