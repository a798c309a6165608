//! The rules of a single round, and regression tests for the defects of hashicorp/raft-autopilot.

use std::collections::BTreeMap;
use std::time::Duration;

use autopilot::core::{Mode, Round, RoundBuffers};
use autopilot::health::{NodeType, RaftState};
use autopilot::membership::DeadClass;
use autopilot::plan::{Action, Verdict};
use autopilot::promoter::DeadServers;
use autopilot::testing::Situation;
use autopilot::{
    Changes, HealthReason, LogIndex, NodeStatus, Promoter, PromoterInput, Reason, ServerId, ServerState,
    Severity, StablePromoter, State, Step, Term,
};

use crate::support::id;
use crate::support::rounds::{decision, run, step};

/// Three voters under the rules of `Config::reference()`.
fn three() -> Situation {
    Situation::plain("n1").voter("n2").voter("n3")
}

fn removal(text: &str, class: DeadClass) -> Option<Step> {
    Some(Step::Remove { id: id(text), class })
}

#[track_caller]
fn refused(round: &Round, server: &str, action: Action) -> &'static str {
    let decision = decision(round, server, action);
    assert_eq!(decision.verdict, Verdict::Refused, "{decision}");
    decision.reason.code()
}

fn health_code(situation: &Situation, server: &str) -> Option<&'static str> {
    run(situation).state.servers[&id(server)].health.reasons.first().map(HealthReason::code)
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

#[test]
fn healthy_cluster_has_correct_counts_and_no_step() {
    let round = run(&three().nonvoter("n4").meta("n2", "zone", "b"));
    let state = &round.state;
    assert!(state.healthy);
    assert_eq!(state.severity, Severity::Healthy);
    assert_eq!((state.quorum, state.failure_tolerance, state.optimistic_failure_tolerance), (2, 1, 2));
    assert_eq!(state.voters, [id("n1"), id("n2"), id("n3")]);
    assert_eq!(state.servers[&id("n1")].raft_state, RaftState::Leader);
    assert_eq!(state.servers[&id("n4")].raft_state, RaftState::Nonvoter);
    assert_eq!(state.by_metadata("zone")["b"][0].id, id("n2"));
    assert_eq!(step(&three()), None);
}

#[test]
fn every_health_rule_has_its_code() {
    type Edit = fn(&mut autopilot::core::Inputs);
    let cases: [(&str, Edit); 9] = [
        ("no-leader", |inputs| (inputs.view.leader, inputs.view.is_leader) = (None, false)),
        ("on-follower", |inputs| {
            inputs.view.is_leader = false;
            inputs.view.stats.clear();
        }),
        ("application-failing", |inputs| {
            inputs.known.servers.clear();
            inputs.known.error = Some(String::from("timed out"));
        }),
        ("not-alive", |inputs| {
            inputs.known.servers.get_mut(&"n2".into()).unwrap().node_status = NodeStatus::Left;
        }),
        ("no-stats", |inputs| {
            inputs.view.stats.clear();
            inputs.memory.servers.clear();
        }),
        ("no-contact", |inputs| inputs.view.stats.get_mut(&"n2".into()).unwrap().last_contact = None),
        ("last-contact", |inputs| {
            inputs.view.stats.get_mut(&"n2".into()).unwrap().last_contact = Some(Duration::from_millis(201));
        }),
        ("last-term", |inputs| inputs.view.stats.get_mut(&"n2".into()).unwrap().last_term = Term(2)),
        ("trailing-logs", |inputs| {
            inputs.view.stats.get_mut(&"n2".into()).unwrap().last_index = LogIndex(749);
        }),
    ];
    for (code, edit) in cases {
        assert_eq!(health_code(&three().with(edit), "n2"), Some(code));
    }
    let covered: Vec<_> =
        cases.iter().map(|(code, _)| *code).chain(["recent-misses", "stalled", "unreachable"]).collect();
    assert_eq!(covered, HealthReason::CODES);
}

#[test]
fn values_at_the_limits_are_healthy() {
    let at_the_limits = three().with(|inputs| {
        let stats = inputs.view.stats.get_mut(&"n2".into()).unwrap();
        stats.last_contact = Some(Duration::from_millis(200));
        stats.last_index = LogIndex(750);
    });
    assert_eq!(health_code(&at_the_limits, "n2"), None);
}

#[test]
fn reasons_render_as_text_with_numbers() {
    let trailing = three().nonvoter("n4").with(|inputs| {
        inputs.view.stats.get_mut(&"n4".into()).unwrap().last_index = LogIndex(188);
    });
    let blocked = run(&trailing).state.servers[&id("n4")].blocked_by.clone().unwrap();
    assert_eq!(
        (blocked.code(), blocked.to_string().as_str()),
        ("trailing-logs", "trailing 812 entries, limit 250")
    );
    let new = three().nonvoter("n4").healthy_for("n4", Duration::from_millis(3_800));
    let blocked = run(&new).state.servers[&id("n4")].blocked_by.clone().unwrap();
    assert_eq!(blocked.to_string(), "probation, 6.2s left of 10.0s");
    assert_eq!(blocked.earliest, Some(new.inputs.now + Duration::from_millis(6_200)));
    assert_eq!(run(&new).next_wake, blocked.earliest);
    let json = serde_json::to_value(&blocked).unwrap();
    assert_eq!(
        json["reason"],
        serde_json::json!({"code": "probation", "left": "6s 200ms", "required": "10s"})
    );
}

#[test]
fn reasons_and_rounds_round_trip_through_json() {
    let health = Reason::Health(HealthReason::TrailingLogs { behind: 812, limit: 250 });
    for reason in [health, Reason::Stale, Reason::MinQuorum { voters: 2, min_quorum: 3 }] {
        let text = serde_json::to_string(&reason).unwrap();
        assert!(text.contains(&format!("\"code\":\"{}\"", reason.code())), "{text}");
        assert!(Reason::CODES.contains(&reason.code()));
        assert_eq!(serde_json::from_str::<Reason>(&text).unwrap(), reason);
    }
    let situation = three().nonvoter("n4").failed("n2").stale("n3");
    let text = serde_json::to_string(&situation.inputs).unwrap();
    let parsed: autopilot::core::Inputs = serde_json::from_str(&text).unwrap();
    assert_eq!(Round::run(&parsed, &StablePromoter), run(&situation));
    let round = run(&situation);
    let text = serde_json::to_string(&round).unwrap();
    assert_eq!(serde_json::from_str::<Round>(&text).unwrap(), round);
}

#[test]
fn stable_nonvoters_are_promoted_one_at_a_time() {
    let round = run(&three().nonvoter("n4").nonvoter("n5"));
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
        let situation = three().nonvoter("n4").nonvoter("n5").failed("n5").with(edit);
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
    let situation = three().nonvoter("n4").nonvoter("n5");
    let failed = step(&situation).unwrap();
    let situation = situation.with(|inputs| {
        let until = inputs.now + Duration::from_secs(5);
        inputs.cool_downs = vec![autopilot::core::CoolDown { step: failed, until, error: "disk".into() }];
    });
    assert!(matches!(step(&situation), Some(Step::Promote { id, .. }) if id == ServerId::from("n5")));
    assert_eq!(decision(&run(&situation), "n4", Action::Promote).reason.code(), "cool-down");
    let later = situation.with(|inputs| inputs.now = inputs.now + Duration::from_secs(5));
    assert!(matches!(step(&later), Some(Step::Promote { id, .. }) if id == ServerId::from("n4")));
}

#[test]
fn dead_servers_are_removed_in_class_order() {
    let situation = three()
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
    let off = three().failed("n3").config(|config| config.cleanup_dead_servers = false);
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
        three().nonvoter("n4").failed("n3").stale("n4").with(|inputs| {
            let now = inputs.now;
            for server in ["n3", "n4"] {
                let history = inputs.memory.servers.get_mut(&server.into()).unwrap();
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
fn s1_stable_since_resets_on_health_change() {
    let mut situation = three().nonvoter("n4").healthy_for("n4", Duration::from_secs(600));
    let mut since = Vec::new();
    for status in [NodeStatus::Alive, NodeStatus::Failed, NodeStatus::Failed, NodeStatus::Alive] {
        situation = situation.status("n4", status).with(|inputs| {
            inputs.now = inputs.now + Duration::from_secs(60);
            inputs.config.as_mut().unwrap().cleanup_dead_servers = false;
        });
        let round = run(&situation);
        since.push(round.state.servers[&id("n4")].health.stable_since);
        situation.inputs.memory = round.memory;
    }
    let now = situation.inputs.now;
    let ago = |seconds| now - Duration::from_secs(seconds);
    assert_eq!(since, [ago(60 * 4 + 600 - 60 * 4 + 180 + 60), ago(120), ago(120), now]);
    assert_eq!(step(&situation), None, "a server that was down a minute ago is on probation");
}

#[test]
fn s3_server_without_fresh_stats_becomes_unhealthy() {
    let aged = |seconds: u64| {
        three().nonvoter("n4").with(|inputs| {
            inputs.view.stats.remove(&"n4".into());
            let now = inputs.now;
            let history = inputs.memory.servers.get_mut(&"n4".into()).unwrap();
            history.stats_at = Some(now - Duration::from_secs(seconds));
        })
    };
    assert_eq!(health_code(&aged(6), "n4"), None);
    assert_eq!(health_code(&aged(7), "n4"), Some("no-stats"));
    assert_eq!(step(&aged(7)), None);
}

#[test]
fn missing_stats_report_only_no_stats() {
    let silent = Situation::new("n1").voter("n2").voter("n3").with(|inputs| {
        inputs.view.stats.remove(&id("n2"));
        let history = inputs.memory.servers.get_mut(&id("n2")).unwrap();
        (history.healthy, history.samples) = (false, 0b111);
    });
    let reasons = run(&silent).state.servers[&id("n2")].health.reasons.clone();
    let codes: Vec<_> = reasons.iter().map(HealthReason::code).collect();
    assert_eq!(codes, ["no-stats"]);
}

#[test]
fn leader_outside_configuration_is_reported() {
    let outside = three().failed("n3").with(|inputs| {
        let others = inputs.view.configuration.servers().iter().filter(|s| s.id != id("n1")).cloned();
        inputs.view.configuration = autopilot::membership::Configuration::new(others.collect());
    });
    let round = run(&outside);
    assert_eq!(round.plan.step, None);
    assert_eq!(refused(&round, "n3", Action::Remove), "leader-not-member");
}

#[test]
fn s4_stale_voters_count_against_min_quorum() {
    let situation = three().voter("n4").voter("n5").stale("n4").stale("n5").config(|c| c.min_quorum = 5);
    assert_eq!(step(&situation), None);
    assert_eq!(refused(&run(&situation), "n4", Action::Remove), "min-quorum");
}

#[test]
fn s4_dead_majority_is_not_removed() {
    let situation = Situation::plain("n1").voter("n2").voter("n3").voter("n4").nonvoter("n5").nonvoter("n6");
    let situation = situation.stale("n2").stale("n3").stale("n4");
    let round = run(&situation);
    assert_eq!(round.plan.step, None);
    assert_eq!(refused(&round, "n2", Action::Remove), "no-quorum");
    assert_eq!(refused(&round, "n5", Action::Promote), "no-quorum");
}

#[test]
fn s4_nonvoters_do_not_count_towards_quorum() {
    let situation = Situation::plain("n1").voter("n2").voter("n3").voter("n4").voter("n5");
    let situation = situation.failed("n3").failed("n4").failed("n5").config(|config| config.min_quorum = 3);
    let situation = ["n6", "n7", "n8", "n9"].iter().fold(situation, |situation, id| situation.nonvoter(id));
    let (situation, steps) = settle(situation, &StablePromoter);
    assert_eq!(steps, [], "without a quorum nothing can be committed");
    assert_eq!(situation.inputs.view.configuration.voters_count(), 5);
}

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
fn s4_voters_count_even_if_promoter_deems_them_ineligible() {
    let situation = three().voter("n4").voter("n5").voter("n6").voter("n7");
    let situation = situation.failed("n4").failed("n5").failed("n6").failed("n7");
    let round = situation.round(&Ineligible(&["n4", "n5", "n6", "n7"]));
    assert_eq!(round.plan.step, None);
    assert_eq!(refused(&round, "n4", Action::Remove), "no-quorum");
}

#[test]
fn l9_dead_voter_is_removed_regardless_of_node_type() {
    // The application reports no node types, and the promoter considers every server ineligible.
    let promoter = Ineligible(&["n1", "n2", "n3", "n4", "n5"]);
    let failed = three().voter("n4").voter("n5").failed("n5").round(&promoter);
    assert_eq!(failed.plan.step.map(|planned| planned.step), removal("n5", DeadClass::FailedVoter));
    let stale = three().voter("n4").voter("n5").stale("n5").round(&promoter);
    assert_eq!(stale.plan.step.map(|planned| planned.step), removal("n5", DeadClass::StaleVoter));
}

#[test]
fn s4_leader_is_never_removed() {
    for status in [NodeStatus::Failed, NodeStatus::Left, NodeStatus::Unknown] {
        let situation = three().status("n1", status);
        assert_eq!(step(&situation), None, "{status}");
    }
    assert_eq!(refused(&run(&three().status("n1", NodeStatus::Left)), "n1", Action::Remove), "is-leader");
}

/// However long the application misreports it, a server that responds to the leader is not dead.
#[test]
fn a08_responsive_server_stays_unless_left_or_requested() {
    let long_unhealthy = |situation: Situation| {
        situation.with(|inputs| {
            let history = inputs.memory.servers.get_mut(&id("n3")).expect("a member");
            (history.healthy, history.since) = (false, inputs.now - Duration::from_secs(600));
        })
    };
    let unknown = long_unhealthy(three().with(|inputs| drop(inputs.known.servers.remove(&id("n3")))));
    assert_eq!(step(&unknown), None);
    assert_eq!(refused(&run(&unknown), "n3", Action::Remove), "still-answers");
    let reported_dead = long_unhealthy(three().status("n3", NodeStatus::Failed));
    assert_eq!(refused(&run(&reported_dead), "n3", Action::Remove), "still-answers");
    let requested = reported_dead.clone().with(|inputs| inputs.mode = Mode::Prune);
    assert_eq!(step(&requested), removal("n3", DeadClass::FailedVoter));
    assert_eq!(step(&three().status("n3", NodeStatus::Left)), removal("n3", DeadClass::FailedVoter));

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
fn s4_incomplete_application_data_blocks_cleanup() {
    let none_known = three().nonvoter("n4").with(|inputs| inputs.known.servers.clear());
    assert_eq!(step(&none_known), None);
    assert_eq!(refused(&run(&none_known), "n4", Action::Remove), "application-knows-nobody");
    let leader_missing = three().nonvoter("n4").stale("n1").failed("n4");
    assert_eq!(step(&leader_missing), None);
    assert_eq!(refused(&run(&leader_missing), "n4", Action::Remove), "application-misses-leader");
    let failing = three().failed("n3").with(|inputs| inputs.known.error = Some("gossip is down".into()));
    assert_eq!(refused(&run(&failing), "n3", Action::Remove), "application-error");
}

#[test]
fn s4_stale_and_failed_voters_are_removed_alike() {
    assert_eq!(step(&three().stale("n3")), removal("n3", DeadClass::StaleVoter));
    assert_eq!(step(&three().failed("n3")), removal("n3", DeadClass::FailedVoter));
}

#[test]
fn s4_failed_nonvoter_is_removed_despite_min_quorum() {
    let situation = three().nonvoter("n4").failed("n4").config(|config| config.min_quorum = 4);
    assert_eq!(step(&situation), removal("n4", DeadClass::FailedNonvoter));
}

#[test]
fn s4_cleanup_of_seven_voters_preserves_quorum() {
    let base = || three().voter("n4").voter("n5").voter("n6").voter("n7");
    let (after, steps) = settle(base().failed("n5").stale("n6").failed("n7"), &StablePromoter);
    assert_eq!((steps.len(), after.inputs.view.configuration.voters_count()), (3, 4));
    let (after, steps) = settle(base().failed("n4").failed("n5").stale("n6").failed("n7"), &StablePromoter);
    assert_eq!((steps.len(), after.inputs.view.configuration.voters_count()), (0, 7));
    let floor = base().failed("n5").stale("n6").failed("n7").config(|config| config.min_quorum = 5);
    assert_eq!(settle(floor, &StablePromoter).0.inputs.view.configuration.voters_count(), 5);
}

#[test]
fn server_of_unknown_status_is_kept_with_reason() {
    let situation = three().failed("n3").status("n3", NodeStatus::Unknown);
    assert_eq!(step(&situation), None);
    assert_eq!(refused(&run(&situation), "n3", Action::Remove), "status-unknown");
}

/// Proposes the listed changes.
struct Scripted {
    promote: &'static [&'static str],
    demote: &'static [&'static str],
    leader: Option<&'static str>,
    keep: &'static [&'static str],
}

const NO_CHANGES: Scripted = Scripted { promote: &[], demote: &[], leader: None, keep: &[] };

impl Promoter for Scripted {
    fn name(&self) -> &str {
        "scripted"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        self.promote.iter().for_each(|server| changes.promote(&id(server), "told to"));
        self.demote.iter().for_each(|server| changes.demote(&id(server), "told to"));
        self.leader.iter().for_each(|server| changes.transfer_to(&id(server), "told to"));
        changes
    }

    fn keep_failed(&self, _: &PromoterInput<'_>, _: &DeadServers) -> BTreeMap<ServerId, String> {
        self.keep.iter().map(|server| (id(server), String::from("told to"))).collect()
    }
}

#[test]
fn s5_unhealthy_voter_is_demoted_once_before_promotion() {
    let promoter = Scripted { promote: &["n4"], demote: &["n3"], ..NO_CHANGES };
    let situation = three().nonvoter("n4").failed("n3");
    let round = situation.round(&promoter);
    assert_eq!(round.plan.step.as_ref().unwrap().step, Step::Demote { id: id("n3") });
    let about_n3 = round.plan.decisions.iter().filter(|d| d.server == id("n3") && d.action == Action::Demote);
    assert_eq!(about_n3.count(), 1);
    let healthy = three().nonvoter("n4").round(&promoter);
    assert!(matches!(healthy.plan.step.unwrap().step, Step::Promote { .. }), "a healthy voter waits");
    let floor = situation.config(|config| config.min_quorum = 3).round(&promoter);
    assert!(matches!(floor.plan.step.unwrap().step, Step::Promote { .. }), "min_quorum: promote first");
}

#[test]
fn s5_unsafe_demotions_and_transfers_are_refused() {
    let demote = Scripted { demote: &["n1"], ..NO_CHANGES };
    assert_eq!(three().round(&demote).plan.step.unwrap().step, Step::Transfer { id: id("n2") });
    assert_eq!(refused(&Situation::plain("n1").round(&demote), "n1", Action::Demote), "is-leader");
    let transfer = Scripted { leader: Some("n4"), ..NO_CHANGES };
    assert_eq!(refused(&three().nonvoter("n4").round(&transfer), "n4", Action::Transfer), "not-voter");
    let silent = three().voter("n4").failed("n4").config(|config| config.cleanup_dead_servers = false);
    assert_eq!(refused(&silent.round(&transfer), "n4", Action::Transfer), "not-alive");
    let healthy = three().voter("n4").round(&transfer);
    assert_eq!(healthy.plan.step.unwrap().step, Step::Transfer { id: id("n4") });
    let demote = Scripted { demote: &["n2", "n3"], ..NO_CHANGES };
    let (after, steps) = settle(three(), &demote);
    assert_eq!((steps.len(), after.inputs.view.configuration.voters_count()), (2, 1));
    let unhealthy = three().failed("n2").failed("n3").round(&demote);
    assert_eq!(refused(&unhealthy, "n2", Action::Demote), "no-quorum");
}

#[test]
fn custom_promoter_cannot_skip_probation_or_health() {
    let promote = Scripted { promote: &["n4"], ..NO_CHANGES };
    let new = three().nonvoter("n4").healthy_for("n4", Duration::from_secs(9));
    let deferred = decision(&new.round(&promote), "n4", Action::Promote);
    assert_eq!((deferred.verdict, deferred.reason.code()), (Verdict::Deferred, "probation"));
    let down = three().nonvoter("n4").failed("n4").round(&promote);
    assert_eq!(refused(&down, "n4", Action::Promote), "not-alive");
    assert_eq!(refused(&three().voter("n4").round(&promote), "n4", Action::Promote), "already-voter");
}

#[test]
fn s6_add_to_voterless_configuration_is_allowed() {
    let plan = autopilot::core::plan_add(
        &autopilot::membership::Configuration::default(),
        None,
        &id("n1"),
        &"a:1".into(),
    );
    let expected = autopilot::core::AddPlan::Change { removals: vec![], as_voter: false, member: false };
    assert_eq!(plan, Ok(expected));
}

struct Panics;

impl Promoter for Panics {
    fn name(&self) -> &str {
        "panics"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        panic!("injected panic in changes")
    }

    fn node_type(&self, _: &ServerState, _: &State) -> NodeType {
        panic!("no type")
    }

    fn keep_failed(&self, _: &PromoterInput<'_>, _: &DeadServers) -> BTreeMap<ServerId, String> {
        panic!("injected panic in keep_failed")
    }
}

#[test]
fn s7_invalid_promoter_output_is_reported_and_ignored() {
    let promoter = Scripted {
        promote: &["ghost", "n4", "n4"],
        demote: &["nobody"],
        leader: Some("no"),
        keep: &["n1", "ghost"],
    };
    let round = three().nonvoter("n4").round(&promoter);
    assert!(matches!(round.plan.step.as_ref().unwrap().step, Step::Promote { .. }));
    for (server, action) in [
        ("ghost", Action::Promote),
        ("nobody", Action::Demote),
        ("no", Action::Transfer),
        ("n1", Action::Remove),
        ("ghost", Action::Remove),
    ] {
        assert_eq!(refused(&round, server, action), "promoter-fault");
    }
    let faults = round.plan.decisions.iter().filter(|d| d.reason.code() == "promoter-fault");
    assert_eq!(faults.count(), 6, "five invalid ids and one duplicate");
}

#[test]
fn s7_promoter_panic_is_reported_and_blocks_removals() {
    let round = three().failed("n3").round(&Panics);
    assert_eq!(round.plan.step, None);
    assert!(round.state.servers[&id("n2")].health.healthy, "the state should still be computed");
    assert_eq!(refused(&round, "n3", Action::Remove), "promoter-fault");
    assert!(
        round.plan.decisions.iter().any(|d| d.reason.to_string().contains("no type")),
        "{:#?}",
        round.plan
    );
}

/// Panics when asked for the node type of n2.
struct PanicsOnN2;

impl Promoter for PanicsOnN2 {
    fn name(&self) -> &str {
        "panics-on-n2"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        Changes::default()
    }

    fn node_type(&self, server: &ServerState, _: &State) -> NodeType {
        assert_ne!(server.id, id("n2"), "injected panic");
        NodeType::READ_REPLICA
    }
}

#[test]
fn panic_describing_one_server_does_not_affect_others() {
    let servers = three().state(&PanicsOnN2).servers;
    let types: Vec<&NodeType> = servers.values().map(|server| &server.node_type).collect();
    assert_eq!(types, [&NodeType::READ_REPLICA, &NodeType::VOTER, &NodeType::READ_REPLICA]);
}

#[test]
fn promoter_can_keep_dead_server() {
    let promoter = Scripted { keep: &["n3"], ..NO_CHANGES };
    assert_eq!(refused(&three().failed("n3").round(&promoter), "n3", Action::Remove), "kept-by-policy");
}

#[test]
fn s10_trailing_log_check_does_not_overflow() {
    let situation = three().config(|config| config.max_trailing_logs = u64::MAX);
    assert_eq!(health_code(&situation, "n2"), None);
    let ahead = three().with(|inputs| {
        inputs.view.stats.get_mut(&"n2".into()).unwrap().last_index = LogIndex(u64::MAX);
    });
    assert_eq!(health_code(&ahead, "n2"), None);
}

#[test]
fn s11_nonvoting_leader_is_not_counted_as_voter() {
    let situation = three().nonvoter("n4").with(|inputs| inputs.view.leader = Some("n4".into()));
    let state = run(&situation).state;
    assert_eq!((state.voters.len(), state.quorum), (3, 2));
    assert!(state.servers[&id("n4")].is_leader() && !state.servers[&id("n4")].is_voter());
    assert!(!state.servers[&id("n1")].is_leader());
}

#[test]
fn l6_plan_has_one_step_and_configuration_index() {
    let round = run(&three().nonvoter("n4").nonvoter("n5").failed("n3"));
    assert_eq!(round.plan.configuration_index, LogIndex(900));
    assert_eq!(round.plan.decisions.iter().filter(|d| d.verdict == Verdict::Chosen).count(), 1);
}

#[test]
fn l8_unhealthy_nonvoter_is_less_severe_than_voter() {
    let severity = |situation: Situation| run(&situation).state.severity;
    let replica = three().nonvoter("n4").failed("n4");
    assert!(!run(&replica).state.healthy, "`healthy` should match the reference");
    assert_eq!(severity(replica), Severity::Informational);
    assert_eq!(severity(three().failed("n3")), Severity::QuorumAtRisk);
    assert_eq!(severity(three().voter("n4").voter("n5").failed("n3")), Severity::Degraded);
    assert_eq!(State::default().severity, Severity::QuorumAtRisk);
}

// The reference skips probation for all servers after an election.
#[test]
fn new_leader_skips_probation_only_for_voters() {
    let situation = three().nonvoter("n4").with(|inputs| inputs.memory = autopilot::core::History::default());
    let first = run(&situation);
    let now = situation.inputs.now;
    assert!(first.state.servers[&id("n2")].is_stable(now));
    assert!(!first.state.servers[&id("n4")].is_stable(now));
    assert_eq!(first.plan.step, None);
    let later = |seconds: u64| {
        let memory = first.memory.clone();
        situation.clone().with(|inputs| {
            inputs.memory = memory;
            inputs.now = inputs.now + Duration::from_secs(seconds);
        })
    };
    assert_eq!(step(&later(9)), None);
    assert!(run(&later(9)).state.servers[&id("n2")].is_stable(later(9).inputs.now));
    assert!(matches!(step(&later(10)), Some(Step::Promote { .. })));
}

#[test]
fn round_is_deterministic() {
    let situation = three().nonvoter("n4").failed("n3").stale("n2");
    assert_eq!(run(&situation), run(&situation));
}

/// A run reuses the buffers of earlier rounds, whatever they contain.
#[test]
fn reused_buffers_do_not_affect_results() {
    let four = || three().nonvoter("n4");
    let rounds = [
        three(),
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
            let round = Round::run_with(&situation.inputs, &StablePromoter, &mut buffers);
            assert_eq!(round, run(situation));
            (buffers.state, buffers.memory) = (round.state, round.memory);
        }
    }
}
