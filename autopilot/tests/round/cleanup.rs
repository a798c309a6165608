//! Which dead servers a round removes, and in which order.

use std::time::Duration;

use autopilot::core::Mode;
use autopilot::health::MemberReport;
use autopilot::membership::DeadClass;
use autopilot::plan::{Action, Verdict};
use autopilot::testing::Situation;
use autopilot::{Changes, NodeStatus, Promoter, PromoterInput, Reason, ServerState, StablePromoter, Step};

use super::{reference_cluster, refused, settle};
use crate::support::id;
use crate::support::rounds::{decision, run, step};

fn removal(text: &str, class: DeadClass) -> Option<Step> {
    Some(Step::Remove { id: id(text), class })
}

#[test]
fn dead_servers_are_removed_in_class_order() {
    let situation = reference_cluster()
        .voter("n4")
        .voter("n5")
        .nonvoter("n6")
        .nonvoter("n7")
        .failed("n4")
        .stale("n5")
        .failed("n6")
        .stale("n7");
    let (_, steps) = settle(situation, &StablePromoter);
    let order: Vec<_> = steps
        .iter()
        .map(|step| match step {
            Step::Remove { id, class } => (id.as_str(), *class),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(
        order,
        [
            ("n7", DeadClass::StaleNonvoter),
            ("n6", DeadClass::FailedNonvoter),
            ("n5", DeadClass::StaleVoter),
            ("n4", DeadClass::FailedVoter),
        ]
    );
}

#[test]
fn disabled_cleanup_still_runs_on_request() {
    let off = reference_cluster().failed("n3").config(|config| config.cleanup_dead_servers = false);
    assert_eq!(step(&off), None);
    assert_eq!(refused(&run(&off), "n3", Action::Remove), "cleanup-disabled");
    let requested = off.with(|inputs| {
        inputs.mode = Mode::Prune;
        inputs.reconciliation_enabled = false;
    });
    assert_eq!(step(&requested), removal("n3", DeadClass::FailedVoter));
}

#[test]
fn short_outage_does_not_cause_removal() {
    let down_for = |seconds: u64| {
        reference_cluster().nonvoter("n4").failed("n3").stale("n4").with(|inputs| {
            let now = inputs.now;
            for server in ["n3", "n4"] {
                let history = inputs.history.servers.get_mut(&server.into()).unwrap();
                history.since = now - Duration::from_secs(seconds);
            }
        })
    };
    let round = run(&down_for(9));
    assert_eq!(round.plan.step, None);
    for server in ["n3", "n4"] {
        let decision = decision(&round, server, Action::Remove);
        assert_eq!((decision.verdict, decision.reason.code()), (Verdict::Deferred, "grace"));
    }
    assert_eq!(round.next_wake, Some(down_for(9).inputs.now + Duration::from_secs(1)));
    assert_eq!(step(&down_for(10)), removal("n4", DeadClass::StaleNonvoter));
    let left = down_for(1).status("n3", NodeStatus::Left);
    assert_eq!(step(&left), removal("n3", DeadClass::FailedVoter), "a graceful leave has no grace period");
    let requested = down_for(1).with(|inputs| inputs.mode = Mode::Prune);
    assert_eq!(step(&requested), removal("n4", DeadClass::StaleNonvoter), "a request has no grace period");
}

#[test]
fn leader_outside_configuration_is_reported() {
    let outside = reference_cluster().failed("n3").with(|inputs| {
        let others = inputs.view.configuration.servers().iter().filter(|s| s.id != id("n1")).cloned();
        inputs.view.configuration = autopilot::membership::Configuration::new(others.collect());
    });
    let round = run(&outside);
    assert_eq!(round.plan.step, None);
    assert_eq!(refused(&round, "n3", Action::Remove), "leader-not-member");
}

#[test]
fn dead_majority_is_not_removed() {
    let situation = Situation::plain("n1").voter("n2").voter("n3").voter("n4").nonvoter("n5").nonvoter("n6");
    let situation = situation.stale("n2").stale("n3").stale("n4");
    let round = run(&situation);
    assert_eq!(round.plan.step, None);
    assert_eq!(refused(&round, "n2", Action::Remove), "no-quorum");
    assert_eq!(refused(&round, "n5", Action::Promote), "no-quorum");
}

/// A promoter that proposes no changes, and never lets these servers vote.
struct Ineligible(&'static [&'static str]);

impl Promoter for Ineligible {
    fn name(&self) -> &str {
        "never"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        Changes::default()
    }

    fn may_vote(&self, server: &ServerState) -> bool {
        !self.0.contains(&server.id.as_str())
    }
}

#[test]
fn voters_count_even_if_promoter_deems_them_ineligible() {
    let situation = reference_cluster().voter("n4").voter("n5").voter("n6").voter("n7");
    let situation = situation.failed("n4").failed("n5").failed("n6").failed("n7");
    let round = situation.round(&Ineligible(&["n4", "n5", "n6", "n7"]));
    assert_eq!(round.plan.step, None);
    assert_eq!(refused(&round, "n4", Action::Remove), "no-quorum");
}

#[test]
fn dead_voter_is_removed_regardless_of_node_type() {
    // The application reports no node types, and the promoter considers every server ineligible.
    let promoter = Ineligible(&["n1", "n2", "n3", "n4", "n5"]);
    let failed = reference_cluster().voter("n4").voter("n5").failed("n5").round(&promoter);
    assert_eq!(failed.plan.step.map(|planned| planned.step), removal("n5", DeadClass::FailedVoter));
    let stale = reference_cluster().voter("n4").voter("n5").stale("n5").round(&promoter);
    assert_eq!(stale.plan.step.map(|planned| planned.step), removal("n5", DeadClass::StaleVoter));
}

#[test]
fn leader_is_never_removed() {
    for status in [NodeStatus::Failed, NodeStatus::Left, NodeStatus::Unknown] {
        let situation = reference_cluster().status("n1", status);
        assert_eq!(step(&situation), None, "{status}");
    }
    assert_eq!(
        refused(&run(&reference_cluster().status("n1", NodeStatus::Left)), "n1", Action::Remove),
        "is-leader"
    );
}

/// However long the application misreports it, a server that responds to the leader is not dead. This is case A08
/// of `tests/simulation/catalogue.md`.
#[test]
fn a08_responsive_server_stays_unless_left_or_requested() {
    let long_unhealthy = |situation: Situation| {
        situation.with(|inputs| {
            let history = inputs.history.servers.get_mut(&id("n3")).expect("a member");
            history.healthy = false;
            history.since = inputs.now - Duration::from_secs(600);
        })
    };
    let unknown =
        long_unhealthy(reference_cluster().with(|inputs| drop(inputs.known.servers.remove(&id("n3")))));
    assert_eq!(step(&unknown), None);
    assert_eq!(refused(&run(&unknown), "n3", Action::Remove), "still-answers");
    let reported_dead = long_unhealthy(reference_cluster().status("n3", NodeStatus::Failed));
    assert_eq!(refused(&run(&reported_dead), "n3", Action::Remove), "still-answers");
    let requested = reported_dead.clone().with(|inputs| inputs.mode = Mode::Prune);
    assert_eq!(step(&requested), removal("n3", DeadClass::FailedVoter));
    assert_eq!(
        step(&reference_cluster().status("n3", NodeStatus::Left)),
        removal("n3", DeadClass::FailedVoter)
    );

    // Reported as failed for ten minutes, but silent for only five seconds.
    let silent = reported_dead.with(|inputs| {
        let stats = inputs.view.stats.get_mut(&id("n3")).expect("a member");
        stats.last_contact = Some(Duration::from_secs(5));
    });
    assert_eq!(step(&silent), None);
    let grace = Reason::Grace { left: Duration::from_secs(5), required: Duration::from_secs(10) };
    assert_eq!(decision(&run(&silent), "n3", Action::Remove).reason, grace);
}

#[test]
fn incomplete_application_data_blocks_cleanup() {
    let none_known = reference_cluster().nonvoter("n4").with(|inputs| inputs.known.servers.clear());
    assert_eq!(step(&none_known), None);
    assert_eq!(refused(&run(&none_known), "n4", Action::Remove), "application-knows-nobody");
    let leader_missing = reference_cluster().nonvoter("n4").stale("n1").failed("n4");
    assert_eq!(step(&leader_missing), None);
    assert_eq!(refused(&run(&leader_missing), "n4", Action::Remove), "application-misses-leader");
    let failing =
        reference_cluster().failed("n3").with(|inputs| inputs.known.error = Some("gossip is down".into()));
    assert_eq!(refused(&run(&failing), "n3", Action::Remove), "application-error");
}

#[test]
fn stale_and_failed_voters_are_removed_alike() {
    assert_eq!(step(&reference_cluster().stale("n3")), removal("n3", DeadClass::StaleVoter));
    assert_eq!(step(&reference_cluster().failed("n3")), removal("n3", DeadClass::FailedVoter));
}

#[test]
fn failed_nonvoter_is_removed_despite_min_quorum() {
    let situation = reference_cluster().nonvoter("n4").failed("n4").config(|config| config.min_quorum = 4);
    assert_eq!(step(&situation), removal("n4", DeadClass::FailedNonvoter));
}

#[test]
fn cleanup_of_seven_voters_preserves_quorum() {
    let base = || reference_cluster().voter("n4").voter("n5").voter("n6").voter("n7");
    let (after, steps) = settle(base().failed("n5").stale("n6").failed("n7"), &StablePromoter);
    assert_eq!((steps.len(), after.inputs.view.configuration.voters_count()), (3, 4));
    let (after, steps) = settle(base().failed("n4").failed("n5").stale("n6").failed("n7"), &StablePromoter);
    assert_eq!((steps.len(), after.inputs.view.configuration.voters_count()), (0, 7));
    let at_minimum = base().failed("n5").stale("n6").failed("n7").config(|config| config.min_quorum = 5);
    assert_eq!(settle(at_minimum, &StablePromoter).0.inputs.view.configuration.voters_count(), 5);
}

#[test]
fn server_of_unknown_status_is_kept_with_reason() {
    let situation = reference_cluster().failed("n3").status("n3", NodeStatus::Unknown);
    assert_eq!(step(&situation), None);
    assert_eq!(refused(&run(&situation), "n3", Action::Remove), "status-unknown");
}

#[test]
fn last_server_with_a_state_loses_its_vote_but_stays_a_member() {
    let mut report = MemberReport::default();
    report.distinct_states = vec![[id("n4")].into()];
    for status in [NodeStatus::Failed, NodeStatus::Left] {
        let four = Situation::new("n1").voter("n2").voter("n3").voter("n4").failed("n4").status("n4", status);
        for situation in [four.clone(), four.nonvoter("n5")] {
            let (settled, steps) = settle(situation.report("n1", report.clone()), &StablePromoter);
            assert!(!settled.inputs.view.configuration.is_voter(&id("n4")), "{steps:?}");
            assert_eq!(refused(&run(&settled), "n4", Action::Remove), "last-with-state");
        }
    }
}
