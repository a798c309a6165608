//! When an unhealthy voter is replaced or demoted, and what is reported if it is not.

use autopilot::plan::{Action, Verdict};
use autopilot::testing::Situation;
use autopilot::{Config, NodeStatus, StablePromoter};

use super::{Edit, MINUTE, NOW, decides, ms, scripted};
use crate::support::rounds::{decision, demote, promote, run, stable, step, step_of, swap};

/// It is reported as dead, but its grace period has only begun.
fn just_died(situation: Situation, server: &str) -> Situation {
    situation.failed(server).healthy_for(server, ms(5_000))
}

#[test]
fn under_hashicorp_health_rules_a_dead_voter_is_replaced_only_at_the_promoters_request() {
    let dead = just_died(stable(3, 1), "n3");
    let dead = dead.config(|it| (it.health, it.min_quorum) = (Config::reference().health, 3));
    assert_eq!(step(&dead), promote("n4"));
    // The demotion alone would be refused.
    assert_eq!(step_of(&dead, &scripted().promote("n4").demote("n3")), swap("n3", "n4"));
}

#[test]
fn promoter_cannot_replace_a_dead_voter_without_the_required_witnesses() {
    let dead = just_died(stable(3, 1), "n3").config(|it| it.min_quorum = 3);
    let promoter = scripted().promote("n4").demote("n3");
    assert_eq!(step_of(&dead, &promoter), swap("n3", "n4"));
    assert_eq!(step_of(&dead.config(|it| it.health.witnesses = 2), &promoter), None);
}

#[test]
fn approved_stop_holds_back_a_demotion_and_the_first_of_two_steps() {
    let four = just_died(stable(4, 0), "n4").held("n3");
    decides(&four, &StablePromoter, "remove n4 stop-hold");

    let three = just_died(stable(3, 1), "n3").with(|it| it.capabilities.atomic = false);
    assert_eq!(step(&three), promote("n4"));
    assert_eq!(decision(&run(&three.held("n2")), "n4", Action::Promote).reason.code(), "raises-quorum");
}

#[test]
fn hung_voters_that_respond_are_demoted_only_if_min_quorum_allows_all_that_it_takes() {
    let stuck = |situation: Situation, server| {
        situation.unready(server).history(server, |it| (it.healthy, it.since) = (false, NOW - MINUTE))
    };
    let five = |min_quorum| stuck(stuck(stable(5, 0), "n4"), "n5").config(|it| it.min_quorum = min_quorum);
    assert_eq!(step(&five(3)), demote("n4"));
    decides(&five(4), &StablePromoter, "demote n5 min-quorum");
}

#[test]
fn demotion_of_a_silent_voter_waits_for_the_report_unless_that_would_not_help() {
    let silent = just_died(stable(4, 0), "n4").status("n4", NodeStatus::Alive);
    let waiting = decision(&run(&silent), "n4", Action::Demote);
    assert_eq!((waiting.verdict, waiting.reason.code()), (Verdict::Deferred, "reported-alive"));
    decides(&silent.config(|it| it.min_quorum = 4), &StablePromoter, "");
}

#[test]
fn growth_to_an_odd_number_is_no_first_step() {
    let grown = just_died(stable(3, 0).voter("n4").voter("n5"), "n5");
    assert_eq!(step(&grown), None);
}

#[test]
fn removal_of_another_server_does_not_stand_for_a_demotion() {
    assert_eq!(step(&stable(4, 1).hung("n4").failed("n5")), demote("n4"));
}

#[test]
fn flapping_standby_is_promoted_to_restore_a_second_copy() {
    let alone = |size| stable(1, 1).flapping("n2").with(|it| it.history.stable_size = Some(size));
    assert_eq!([1, 3].map(|size| step(&alone(size))), [None, promote("n2")]);
}

#[test]
fn two_flapping_standbys_are_promoted_for_tolerance_but_not_for_an_upgrade() {
    let flapping = stable(3, 2).flapping("n4").flapping("n5");
    let both = || scripted().promote("n4").promote("n5");
    assert_eq!(step_of(&flapping, &both()), promote("n4"));
    assert_eq!(step_of(&flapping, &both().migrate_to_voters(3)), None);
}
