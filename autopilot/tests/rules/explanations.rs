//! What operators read: explanations, findings and events.

use autopilot::core::{Evidence, Mode, Round, UnresponsivePromoter};
use autopilot::internals::{Conditions, explain};
use autopilot::overrides::Actor;
use autopilot::plan::{Fact, Topic};
use autopilot::testing::Situation;
use autopilot::{EventKind, NodeStatus, Promoter, Reason};

use super::{Edit, MINUTE, NOW, ms, scripted};
use crate::support::id;
use crate::support::promoters::KeepThreeVoters;
use crate::support::rounds::{findings, healthy, run, stable};

/// Returns the fact about the server that contains the text. Panics if there is none.
#[track_caller]
fn says(round: &Round, server: &str, text: &str) -> Fact {
    let explanation = explain(&round.state, &round.plan, &id(server)).unwrap();
    let fact = explanation.facts.iter().find(|it| it.text.contains(text));
    fact.unwrap_or_else(|| panic!("{text:?} is not in {explanation}")).clone()
}

fn found(situation: &Situation, promoter: &dyn Promoter, code: &str) -> Option<String> {
    findings(situation, promoter).into_iter().find(|it| it.code == code).map(|it| it.text)
}

#[test]
fn explanation_tells_roles_and_causes_apart() {
    let mut round =
        healthy(3, 3).stale("n4").status("n5", NodeStatus::Left).round(&scripted().transfer_to("n2"));
    round
        .state
        .servers
        .get_mut(&id("n6"))
        .unwrap()
        .details
        .insert("no-vote".into(), "its zone is full".into());
    says(&round, "n2", "Voter.");
    assert_eq!(
        says(&round, "n2", "Leadership transfer to this server is next").topic.to_string(),
        "leadership"
    );
    assert_eq!(says(&round, "n4", "unknown to the application").topic, Topic::Health);
    assert_eq!(says(&round, "n5", "reported as having left").topic, Topic::Health);
    says(&round, "n6", "Its zone is full.");
    says(&run(&healthy(1, 0).drained("n1")), "n1", "Leadership transfer refused");
}

#[test]
fn explanation_of_a_swap_says_what_is_wrong_with_the_voter() {
    let round = healthy(4, 1).drained("n3").round(&scripted().promote("n5").demote("n4"));
    says(&round, "n3", "Next step: replace drained voter n3 with standby n5.");
    says(&round, "n4", "Demotion pending");
    says(&run(&healthy(3, 1).stale("n3")), "n4", "replace stale voter n3");
    let slow = healthy(3, 1).latency("n3", "commit-time", "1s").latency("n4", "commit-time", "1ms");
    let slow = slow.latency("n3", "outlier-for", "30s").latency("n3", "outlier-cause", "its disk");
    let round = slow.round(&KeepThreeVoters);
    says(&round, "n4", "replace slow voter n3");
    assert_eq!(says(&round, "n3", "Outlier: its disk.").reason.code(), "outlier");
}

#[test]
fn waits_say_when_they_end() {
    let paused = run(&healthy(3, 2).failed("n5").paused());
    assert_eq!(says(&paused, "n4", "Non-voter").earliest, Some(NOW + MINUTE));
    assert_eq!(says(&paused, "n5", "Removal pending").earliest, Some(NOW + MINUTE));
    let watching = |next| healthy(3, 2).with(|it| (it.mode, it.next_reconcile) = (Mode::Watch, Some(next)));
    says(&run(&watching(NOW + ms(3_000))), "n4", "; promotion in 3.0s at the earliest.");
    assert_eq!(run(&watching(NOW).recovered("n5")).next_wake, Some(NOW + ms(10_000)));
}

#[test]
fn verdict_of_the_promoter_explains_a_nonvoter_before_its_health() {
    let code = |it: Situation| says(&it.hung("n4").round(&scripted()), "n4", "Non-voter").reason.code();
    assert_eq!(code(healthy(3, 1).meta("n4", "rule", "barred")), "never-votes");
    assert_eq!(code(healthy(3, 1).meta("n4", "rule", "no-vote")), "ineligible");
    let silent = UnresponsivePromoter { name: "scripted".into(), fault: "timeout".into() };
    assert_eq!(code(healthy(3, 1).with(|it| it.unresponsive_promoter = Some(silent))), "promoter-fault");
}

#[test]
fn only_health_changes_and_refusals_are_events() {
    let round = healthy(3, 2).status("n5", NodeStatus::Left).round(&scripted().promote("n2").promote("n4"));
    let events: Vec<_> = round.events.iter().map(|it| (it.what, it.server.as_str())).collect();
    assert_eq!(events, [(EventKind::BecameUnhealthy, "n5"), (EventKind::Refused, "n2")]);
}

#[test]
fn unwanted_standbys_count_only_for_vacancies() {
    assert_eq!(found(&healthy(3, 2), &scripted(), "low-tolerance"), None);
    for (cluster, promoter) in [
        (healthy(4, 1), scripted()),
        (healthy(5, 1).hung("n5"), scripted()),
        (healthy(3, 4).paused(), scripted().promote("n4").promote("n5").promote("n6")),
    ] {
        let text = found(&cluster, &promoter, "low-tolerance").unwrap();
        assert!(text.starts_with("failure tolerance is 1 and could be 2: "), "{text}");
    }
    assert!(
        found(&healthy(4, 1), &scripted(), "low-tolerance").unwrap().contains("standby n5 is not promoted")
    );
    assert!(found(&healthy(1, 1), &scripted(), "few-voters").unwrap().starts_with("only one server votes"));
}

#[test]
fn remedy_for_low_tolerance_fits_the_obstacle() {
    let Round { state, mut plan, .. } = run(&stable(4, 0).failed("n4").paused());
    let mut finding = |reason| {
        plan.decisions[0].reason = reason;
        Conditions::default().findings(&state, &plan).pop()
    };
    assert_eq!(finding(Reason::Grace { left: ms(15_000), required: MINUTE }), None, "a short wait is normal");
    for (reason, remedy) in [
        (Reason::Grace { left: ms(15_001), required: MINUTE }, "wait, add a server, or remove this one"),
        (
            Reason::Maintenance { by: Actor::REQUESTER, why: String::new(), left: MINUTE },
            "end the maintenance",
        ),
        (Reason::Drained { by: Actor::REQUESTER, why: String::new() }, "end the drain"),
        (Reason::ReconciliationDisabled, "allow autopilot to make changes"),
        (Reason::CleanupDisabled, "enable cleanup_dead_servers"),
        (Reason::MinQuorum { voters: 3, min_quorum: 4 }, "add a server, or lower min_quorum"),
        (Reason::NotReplaced { voters: 3, size: 4 }, "add a server, or remove this one"),
        (Reason::KeptByPolicy { promoter: "zones".into(), text: String::new() }, "check the policy"),
        (Reason::BrokenLink { from: id("n2"), to: id("n3") }, "repair that link"),
        (Reason::NoQuorum { healthy: 2, quorum: 3 }, "bring the unhealthy voters back"),
        (Reason::CoolDown { left: MINUTE, error: String::new() }, "wait, or add a server"),
        (Reason::StatusUnknown, "fix that cause"),
    ] {
        let text = finding(reason.clone()).unwrap().text;
        assert!(text.contains(&format!("unhealthy voter n4 keeps its vote ({reason}); {remedy}")), "{text}");
    }
}

#[test]
fn ineligible_voter_is_no_finding_while_a_replacement_stabilizes() {
    let cluster = healthy(3, 1).meta("n3", "rule", "no-vote");
    assert!(found(&cluster, &scripted(), "too-few-eligible").is_some());
    assert_eq!(found(&cluster.recovered("n4"), &scripted(), "too-few-eligible"), None);
}

#[test]
fn server_is_distant_only_if_its_round_trip_explains_its_silence() {
    let is_distant = |round_trip, silence_ms| {
        let cluster =
            healthy(3, 0).hung("n3").silent("n3", silence_ms).latency("n3", "round-trip", round_trip);
        found(&cluster, &scripted(), "distant-server").is_some()
    };
    // To recover, it must respond within 150 ms plus its round trip.
    assert!(is_distant("151ms", 351));
    assert!(!is_distant("150ms", 350), "the round trip is too short");
    assert!(!is_distant("151ms", 352), "the silence is too long");
}

#[test]
fn broken_link_is_named_once_and_costs_tolerance_only_between_voters() {
    let links = r#"{"broken_links": [["n2", "n3"], ["n3", "n2"], ["n3", "n4"]]}"#;
    let findings = serde_json::from_str::<Evidence>(links).unwrap().findings(&run(&healthy(3, 1)).state);
    let causes: Vec<_> = findings.iter().filter_map(|it| it.text.split(';').next()).collect();
    let between_voters = "n2 cannot reach n3, so only one of them counts for the failure tolerance";
    assert_eq!(causes, [between_voters, "n3 cannot reach n4"]);
}
