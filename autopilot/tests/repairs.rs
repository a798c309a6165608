//! Rate limits never delay a repair, and any other cause of delay is reported as a finding.

use std::time::Duration;

use autopilot::core::{CoolDown, Performed};
use autopilot::health::Witnesses;
use autopilot::internals::Run;
use autopilot::membership::DeadClass;
use autopilot::overrides::{Actor, OverrideRequest};
use autopilot::testing::Situation;
use autopilot::{NodeStatus, Promoter, Reason, StablePromoter, Step};

use crate::support::promoters::proposing;
use crate::support::rounds::{
    demote, findings, promote, remove_failed, step, step_of, swap, swap_failed, three_voters, transfer,
};

const MINUTE: Duration = Duration::from_secs(60);

/// Promotes stable servers and demotes unhealthy voters.
fn replace_unhealthy() -> impl Promoter {
    proposing(|input| {
        let mut changes = StablePromoter.changes(input);
        input.voters().filter(|it| !it.health.healthy).for_each(|it| changes.demote(&it.id, "unhealthy"));
        changes
    })
}

/// Three voters, on a Raft implementation that cannot swap a voter atomically.
fn three() -> Situation {
    three_voters().with(|inputs| {
        inputs.history.stable_size = Some(3);
        inputs.capabilities.atomic = false;
    })
}

/// Three voters, with the removal budget and the rate limit on all changes used up. The removal cool-down has just
/// begun.
fn exhausted() -> Situation {
    three().with(|inputs| {
        (inputs.history.removals, inputs.history.changes) = (vec![inputs.now; 5], vec![inputs.now; 30]);
        inputs.history.voter_removed_at = Some(inputs.now);
    })
}

#[test]
fn exhausted_limits_delay_no_step_of_a_replacement() {
    let broken = exhausted().failed("n3").nonvoter("n4");
    assert_eq!(step_of(&broken, &replace_unhealthy()), promote("n4"));
    let atomic = broken.with(|inputs| inputs.capabilities.atomic = true);
    assert_eq!(step_of(&atomic, &replace_unhealthy()), swap("n3", "n4"));
    assert_eq!(step(&atomic), swap_failed("n3", "n4"));
    let replaced = exhausted().failed("n3").voter("n4");
    assert_eq!(step_of(&replaced, &replace_unhealthy()), demote("n3"));
    assert_eq!(step(&replaced), remove_failed("n3"));
    let promoted_early =
        three().failed("n3").voter("n4").config(|config| config.min_quorum = 3).with(|inputs| {
            (inputs.history.stable_size, inputs.history.removals) = (Some(4), vec![inputs.now; 5]);
        });
    assert_eq!(step(&promoted_early), remove_failed("n3"));
}

#[test]
fn exhausted_limits_still_delay_growth_and_shrinking() {
    assert_eq!(step_of(&exhausted().nonvoter("n4"), &replace_unhealthy()), None);
    assert_eq!(step_of(&exhausted().failed("n3"), &replace_unhealthy()), None);
}

#[test]
fn failed_repair_is_retried_if_nothing_else_is_due() {
    let failed = three().failed("n3").nonvoter("n4").with(|inputs| {
        let step = Step::Promote { id: "n4".into(), address: "n4.test:8300".into() };
        inputs.cool_downs.push(CoolDown {
            step,
            until: inputs.now + MINUTE,
            cause: autopilot::core::CoolDownCause::Failed(String::new()),
        });
    });
    assert_eq!(step(&failed), promote("n4"));
    assert_eq!(step(&failed.nonvoter("n5")), promote("n5"));
}

#[test]
fn server_counts_once_against_budget() {
    // The same server is first swapped out or demoted, and then removed.
    let inputs = three().failed("n3").inputs;
    let (at, term, by, why) = (inputs.now, inputs.term, &Actor::AUTOPILOT, &Reason::Stale);
    let performed = Performed { at, term, by, why, index: None, incarnation: None };
    let swap = Step::Swap { id: "n4".into(), address: "n4".into(), out: "n3".into(), class: None };
    for first in [swap, Step::Demote { id: "n3".into() }] {
        let mut run = Run::new(term, at, MINUTE, MINUTE);
        run.history = inputs.history.clone();
        run.performed(&first, &performed);
        run.performed(&Step::Remove { id: "n3".into(), class: DeadClass::FailedNonvoter }, &performed);
        assert_eq!(run.history.removals.len(), 1, "{first}");
    }
}

#[test]
fn low_tolerance_is_reported_with_cause_and_remedy() {
    let mut paused = three().failed("n3").nonvoter("n4");
    paused.apply_override(OverrideRequest::Pause { lasts: MINUTE, why: String::new() });
    let four = three().voter("n4").failed("n4").with(|inputs| inputs.history.stable_size = Some(4));
    for (situation, remedy) in [
        (paused, "resume autopilot"),
        (three().failed("n3").nonvoter("n4").cordoned("n4"), "uncordon it"),
        (
            four.clone().status("n4", NodeStatus::Alive).with(|inputs| inputs.capabilities.demotion = false),
            "repair, drain or stop it",
        ),
        (four.with(|inputs| inputs.capabilities.demotion = false), "set min_quorum"),
    ] {
        let finding = findings(&situation, &StablePromoter).remove(0);
        assert!(finding.code == "low-tolerance" && finding.text.contains(remedy), "{finding}");
        assert!(finding.text.starts_with("failure tolerance is 0 and could be 1"), "{finding}");
    }
    for situation in [three(), three().failed("n3"), three().failed("n3").nonvoter("n4")] {
        assert_eq!(findings(&situation, &StablePromoter), []);
    }
}

#[test]
fn unreachable_leader_transfers_leadership() {
    let witnessed = |dead, alive| {
        exhausted().with(|inputs| inputs.witnesses = [("n1".into(), Witnesses { dead, alive })].into())
    };
    assert_eq!(step(&witnessed(1, 1)), None);
    let unreachable = witnessed(2, 0);
    assert_eq!(
        unreachable.state(&StablePromoter).servers[&"n1".into()].health.reasons[0].code(),
        "unreachable"
    );
    assert_eq!(step(&unreachable.cordoned("n2")), transfer("n3"));
    assert_eq!(step(&witnessed(1, 0).failed("n3")), None, "n2 alone is not a quorum");
}
