//! How operator overrides affect the plan of a single round.

use std::time::Duration;

use autopilot::core::Round;
use autopilot::internals::check_evictions;
use autopilot::internals::safe_to_stop;
use autopilot::overrides::{Actor, InvalidOverride, OverrideRequest};
use autopilot::plan::{Action, Verdict};
use autopilot::testing::Situation;
use autopilot::{EventKind, Overrides, Reason, Step, Time};

use crate::support::id;
use crate::support::rounds::{decision, healthy, run, step, three_voters};

fn override_as_alice(situation: &mut Situation, request: OverrideRequest) {
    let inputs = &mut situation.inputs;
    inputs.overrides.apply(request, &Actor::named("alice"), inputs.now).expect("the override is valid");
}

#[test]
fn cordoned_server_gets_no_vote_or_leadership() {
    let mut situation = three_voters().nonvoter("n4");
    override_as_alice(
        &mut situation,
        OverrideRequest::Cordon { server: id("n4"), why: String::from("new disk") },
    );
    let round = run(&situation);
    assert_eq!(round.plan.step, None);
    let refused = decision(&round, "n4", Action::Promote);
    let reason = Reason::Cordoned { by: Actor::named("alice"), why: "new disk".into() };
    assert_eq!((refused.verdict, refused.reason), (Verdict::Refused, reason));
    assert_eq!(round.state.servers[&id("n4")].blocked_by.as_ref().unwrap().code(), "cordoned");
    assert_eq!(round.state.optimistic_failure_tolerance, 1, "a cordoned server is not a standby");
    // A drained leader transfers leadership, but not to a cordoned server.
    let drained = three_voters().drained("n1").cordoned("n2");
    assert_eq!(step(&drained), Some(Step::Transfer { id: id("n3") }));
    let no_successor = three_voters().drained("n1").cordoned("n2").cordoned("n3");
    let refused = decision(&run(&no_successor), "n1", Action::Transfer);
    assert_eq!((refused.verdict, refused.reason.code()), (Verdict::Refused, "no-successor"));
}

#[test]
fn drained_server_is_demoted_and_not_promoted_again() {
    let situation = three_voters().drained("n2");
    let round = run(&situation);
    let planned = round.plan.step.unwrap();
    assert_eq!(planned.step, Step::Demote { id: id("n2") });
    assert_eq!(planned.reason.code(), "drained");
    assert!(round.events.iter().all(|event| event.what != EventKind::DrainDone));
    let mut after = situation;
    after.inputs.view.configuration = planned.step.apply(&after.inputs.view.configuration).unwrap();
    let round = run(&after);
    assert_eq!(round.plan.step, None, "a drained non-voter must not be promoted");
    assert_eq!(decision(&round, "n2", Action::Promote).reason.code(), "drained");
    let done = |round: &Round| round.events.iter().filter(|event| event.what == EventKind::DrainDone).count();
    assert_eq!(done(&round), 1);
    after.inputs.history = round.history;
    assert_eq!(done(&run(&after)), 0, "the event should be emitted once");
}

#[test]
fn drain_respects_quorum_and_min_quorum() {
    let degraded =
        three_voters().drained("n2").failed("n3").config(|config| config.cleanup_dead_servers = false);
    let refused = decision(&run(&degraded), "n2", Action::Demote);
    assert_eq!((refused.verdict, refused.reason.code()), (Verdict::Refused, "quorum-after"));
    let at_minimum = three_voters().drained("n2").config(|config| config.min_quorum = 3);
    assert_eq!(decision(&run(&at_minimum), "n2", Action::Demote).reason.code(), "min-quorum");
    // With a standby, an atomic swap satisfies both.
    let replaced = at_minimum.nonvoter("n4").with(|inputs| inputs.capabilities.atomic = true);
    let expected = Step::Swap { id: id("n4"), address: "n4.test:8300".into(), out: id("n2"), class: None };
    assert_eq!(step(&replaced), Some(expected));
}

#[test]
fn maintenance_window_defers_changes_to_server_or_cluster() {
    let mut one_server = Situation::plain("n1").voter("n2").voter("n3").failed("n3").nonvoter("n4");
    one_server.apply_override(OverrideRequest::Schedule {
        server: Some(id("n3")),
        starts_in: Duration::ZERO,
        lasts: Duration::from_secs(60),
        why: String::from("disk"),
    });
    let round = run(&one_server);
    let deferred = decision(&round, "n3", Action::Remove);
    assert_eq!((deferred.verdict, deferred.reason.code()), (Verdict::Deferred, "maintenance"));
    assert!(matches!(step(&one_server), Some(Step::Promote { .. })), "other servers should be unaffected");
    let later = one_server.clone().with(|inputs| inputs.now = inputs.now + Duration::from_secs(60));
    assert_ne!(decision(&run(&later), "n3", Action::Remove).reason.code(), "maintenance");
    let mut whole_cluster = Situation::plain("n1").nonvoter("n4");
    whole_cluster.apply_override(OverrideRequest::Schedule {
        server: None,
        starts_in: Duration::from_secs(60),
        lasts: Duration::from_secs(60),
        why: String::new(),
    });
    assert!(step(&whole_cluster).is_some(), "the window has not started");
    let whole_cluster = whole_cluster.with(|inputs| inputs.now = inputs.now + Duration::from_secs(61));
    assert_eq!(step(&whole_cluster), None);
    assert_eq!(
        run(&whole_cluster).state.servers[&id("n4")].blocked_by.as_ref().unwrap().code(),
        "maintenance"
    );
}

#[test]
fn pause_expires_and_allows_requests() {
    let mut paused = Situation::plain("n1").voter("n2").voter("n3").failed("n3").nonvoter("n4");
    override_as_alice(
        &mut paused,
        OverrideRequest::Pause { lasts: Duration::from_secs(90), why: String::from("audit") },
    );
    let round = run(&paused);
    assert_eq!(round.plan.step, None);
    let deferred = decision(&round, "n4", Action::Promote);
    let reason =
        Reason::Paused { by: Actor::named("alice"), why: "audit".into(), left: Duration::from_secs(90) };
    assert_eq!((deferred.verdict, deferred.reason), (Verdict::Deferred, reason));
    assert_eq!(round.next_wake, Some(paused.inputs.now + Duration::from_secs(90)));
    let requested = paused.clone().with(|inputs| inputs.mode = autopilot::core::Mode::Prune);
    assert!(matches!(step(&requested), Some(Step::Remove { .. })), "a request should bypass the pause");
    let expired = paused.with(|inputs| inputs.now = inputs.now + Duration::from_secs(90));
    assert!(step(&expired).is_some());
}

#[test]
fn rate_limit_defers_steps() {
    let situation = Situation::new("n1").nonvoter("n2").nonvoter("n3").config(|config| {
        config.changes.max = 2;
        config.changes.window = Duration::from_secs(60);
    });
    let ago = |seconds: u64| situation.inputs.now - Duration::from_secs(seconds);
    let with = |changes: Vec<Time>| {
        let mut situation = situation.clone();
        situation.inputs.history.changes = changes;
        situation
    };
    assert!(step(&with(vec![ago(100), ago(61), ago(10)])).is_some());
    let full = with(vec![ago(50), ago(10)]);
    assert_eq!(step(&full), None);
    let deferred = decision(&run(&full), "n2", Action::Promote).reason;
    let [left, window] = [10, 60].map(Duration::from_secs);
    assert_eq!(deferred, Reason::RateLimit { left, max: 2, window });
    assert_eq!(run(&full).next_wake, Some(full.inputs.now + Duration::from_secs(10)));
}

#[test]
fn safe_to_stop_depends_on_remaining_servers() {
    let check = |situation: &Situation, server: &str| {
        let state = run(situation).state;
        let response = safe_to_stop(&state, &situation.inputs.overrides, &id(server), situation.inputs.now);
        let codes: Vec<_> = response.reasons.iter().map(Reason::code).collect();
        assert_eq!(response.safe, codes.is_empty());
        (codes, response.failure_tolerance)
    };
    assert_eq!(check(&three_voters(), "n2"), (vec![], 0));
    assert_eq!(check(&three_voters(), "n1"), (vec!["is-leader"], 0));
    assert_eq!(check(&three_voters().nonvoter("n4"), "n4"), (vec![], 1));
    assert_eq!(check(&three_voters(), "unknown"), (vec![], 1), "a non-member may stop");
    assert_eq!(check(&three_voters().failed("n3"), "n2"), (vec!["quorum-after"], 0));
    assert_eq!(check(&three_voters().failed("n3"), "n3"), (vec![], 0), "n3 is already down");
    assert_eq!(check(&three_voters().drained("n2"), "n2").0, ["draining"]);
    let busy = three_voters().with(|inputs| inputs.view.configuration_committed = false);
    assert_eq!(check(&busy, "n2").0, ["change-in-progress"]);
    assert_eq!(check(&busy, "n9").0, ["change-in-progress"], "the change may be removing it");
    let leaving = three_voters().with(|inputs| {
        inputs.overrides.leaving.insert(id("n3"), inputs.now + Duration::from_secs(1));
    });
    assert_eq!(check(&leaving, "n2").0, ["quorum-after", "stop-hold"], "n3 has a stop approval");
    let empty = safe_to_stop(&autopilot::State::default(), &Overrides::default(), &id("n2"), Time::ZERO);
    assert_eq!(empty.reasons, [Reason::NoState]);
}

/// An approval that is not recorded could not be counted against the next request.
#[test]
fn stop_is_refused_when_approval_table_is_full() {
    let mut situation = three_voters();
    let until = situation.inputs.now + Duration::from_secs(30);
    for number in 0..Overrides::OVERRIDES_MAX {
        situation.inputs.overrides.leaving.insert(id(&format!("gone{number}")), until);
    }
    let state = run(&situation).state;
    let check =
        |overrides: &Overrides, server| safe_to_stop(&state, overrides, &id(server), situation.inputs.now);
    let refused = check(&situation.inputs.overrides, "n2");
    assert_eq!(refused.reasons, [Reason::TooManyLeaving { leaving: Overrides::OVERRIDES_MAX }]);
    let mut with_capacity = situation.inputs.overrides.clone();
    with_capacity.leaving.remove(&id("gone7"));
    assert!(check(&with_capacity, "n2").safe);
    with_capacity.leaving.insert(id("n2"), until);
    assert!(check(&with_capacity, "n2").safe, "n2 is already recorded");
    let expiry = Time::ZERO + until.since(Time::ZERO);
    let after_expiry = safe_to_stop(&state, &situation.inputs.overrides, &id("n2"), expiry);
    assert!(after_expiry.safe, "the approvals should have expired");
}

/// A server with a stop approval may go down at any moment, so no step may rely on it until the approval expires.
#[test]
fn steps_do_not_rely_on_stopping_servers() {
    let leaving = |situation: Situation, server: &str| {
        situation.with(|inputs| {
            inputs.overrides.leaving.insert(id(server), inputs.now + Duration::from_secs(30));
        })
    };
    let drained = leaving(three_voters().drained("n3"), "n2");
    assert_eq!(step(&drained), None, "only n1 would remain of the voters n1 and n2");
    assert_eq!(decision(&run(&drained), "n3", Action::Demote).reason.code(), "stop-hold");
    let later = drained.with(|inputs| inputs.now = inputs.now + Duration::from_secs(30));
    assert_eq!(step(&later), Some(Step::Demote { id: id("n3") }), "the approval of n2 has expired");
    let dead = leaving(Situation::plain("n1").voter("n2").voter("n3").failed("n3"), "n2");
    assert_eq!(step(&dead), None);
    let same_server = leaving(three_voters().drained("n2"), "n2");
    assert_eq!(
        step(&same_server),
        Some(Step::Demote { id: id("n2") }),
        "the stopping server itself may be demoted"
    );

    let joined = leaving(Situation::new("n1").nonvoter("n2"), "n2");
    let round = run(&joined);
    assert_eq!(round.plan.step, None, "n1 alone is not a quorum of two");
    let deferred = decision(&round, "n2", Action::Promote);
    let reason = Reason::Leaving { left: Duration::from_secs(30) };
    assert_eq!((deferred.verdict, deferred.reason), (Verdict::Deferred, reason));
    assert_eq!(round.next_wake, Some(joined.inputs.now + Duration::from_secs(30)));
    assert_eq!(round.state.optimistic_failure_tolerance, 0, "a stopping server is not a standby");
    let drained_leader =
        leaving(Situation::new("n1").voter("n2").voter("n3").voter("n4").drained("n1"), "n2");
    assert_eq!(
        step(&drained_leader),
        Some(Step::Transfer { id: id("n3") }),
        "a stopping server must not become leader"
    );
}

#[test]
fn evictions_are_checked_cumulatively() {
    let seven = healthy(7, 0).failed("n6").failed("n7");
    let evicted = ["n3", "n4", "n5"].map(id);
    let (server, reason) = check_evictions(&seven.inputs, &run(&seven).state, &evicted, false).unwrap_err();
    assert_eq!((server, reason.code()), (id("n5"), "quorum-after"));
}

#[test]
fn overrides_are_bounded() {
    let (mut overrides, now) = (Overrides::default(), Time::ZERO);
    let by = Actor::named("alice");
    let cordon = |number: usize, why: &str| OverrideRequest::Cordon {
        server: format!("n{number}").as_str().into(),
        why: why.to_owned(),
    };
    assert_eq!(overrides.apply(cordon(0, ""), &by, now), Ok(true));
    assert_eq!(overrides.apply(cordon(0, "again"), &by, now), Ok(false), "the first cordon should be kept");
    assert_eq!(overrides.cordoned[&id("n0")].why, "");
    for number in 1..Overrides::OVERRIDES_MAX {
        assert_eq!(overrides.apply(cordon(number, ""), &by, now), Ok(true));
    }
    assert_eq!(
        overrides.apply(cordon(Overrides::OVERRIDES_MAX, ""), &by, now),
        Err(InvalidOverride::TooMany)
    );
    let long = "x".repeat(Overrides::TEXT_BYTES_MAX + 1);
    let refused = overrides.apply(OverrideRequest::Drain { server: id("n1"), why: long }, &by, now);
    assert_eq!(refused, Err(InvalidOverride::TooLong { bytes: Overrides::TEXT_BYTES_MAX + 1 }));
    for lasts in [Duration::ZERO, Overrides::SPAN_MAX + Duration::from_secs(1)] {
        let refused = overrides.apply(OverrideRequest::Pause { lasts, why: String::new() }, &by, now);
        assert_eq!(refused, Err(InvalidOverride::Span));
    }
    let json = serde_json::to_string(&cordon(1, "why")).unwrap();
    assert_eq!(json, r#"{"order":"cordon","server":"n1","why":"why"}"#);
    assert_eq!(serde_json::from_str::<OverrideRequest>(&json).unwrap(), cordon(1, "why"));
}
