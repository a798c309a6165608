//! Operator overrides: cordons, drains, pauses, maintenance windows and stop approvals.

use std::time::Duration;

use autopilot::core::may_evict;
use autopilot::core::{History, Round, safe_to_stop};
use autopilot::error::{AddServerError, OverrideError};
use autopilot::ledger::StoredLedger;
use autopilot::overrides::{Actor, InvalidOverride, LeaveResponse, OverrideRequest};
use autopilot::plan::{Action, Verdict};
use autopilot::testing::{Behaviour, FakeApplication, FakeCluster, Situation};
use autopilot::{
    Autopilot, ClusterError, Config, EventKind, KnownServer, NodeStatus, Overrides, Reason, RequestError,
    Step, Term, Time,
};
use tokio::time::sleep;

use crate::support::fakes::{TERM, autopilot_for, fake_cluster};
use crate::support::rounds::{decision, run, step, three_voters};
use crate::support::{id, sleep_secs};

#[test]
fn cordoned_server_gets_no_vote_or_leadership() {
    let situation = three_voters().nonvoter("n4").cordoned("n4");
    let round = run(&situation);
    assert_eq!(round.plan.step, None);
    let refused = decision(&round, "n4", Action::Promote);
    assert_eq!((refused.verdict, refused.reason.code()), (Verdict::Refused, "cordoned"));
    assert_eq!(refused.reason.to_string(), "cordoned by somebody (told to)");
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
    after.inputs.memory = round.memory;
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
    paused.apply_override(OverrideRequest::Pause {
        lasts: Duration::from_secs(90),
        why: String::from("audit"),
    });
    let round = run(&paused);
    assert_eq!(round.plan.step, None);
    let deferred = decision(&round, "n4", Action::Promote);
    assert_eq!((deferred.verdict, deferred.reason.code()), (Verdict::Deferred, "paused"));
    assert_eq!(deferred.reason.to_string(), "paused by somebody (audit), 90.0s left");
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
        situation.inputs.memory.changes = changes;
        situation
    };
    assert!(step(&with(vec![ago(100), ago(61), ago(10)])).is_some());
    let full = with(vec![ago(50), ago(10)]);
    assert_eq!(step(&full), None);
    let deferred = decision(&run(&full), "n2", Action::Promote).reason;
    assert_eq!(deferred.to_string(), "rate limit of 2 changes per 60.0s reached, next change in 10.0s");
    assert_eq!(run(&full).next_wake, Some(full.inputs.now + Duration::from_secs(10)));
}

#[test]
fn safe_to_stop_depends_on_remaining_servers() {
    let check = |situation: &Situation, server: &str| {
        let state = run(situation).state;
        let response = safe_to_stop(&state, &situation.inputs.hand, &id(server), situation.inputs.now);
        let codes: Vec<_> = response.reasons.iter().map(Reason::code).collect();
        assert_eq!(response.safe, codes.is_empty());
        (codes, response.failure_tolerance)
    };
    assert_eq!(check(&three_voters(), "n2"), (vec![], 0));
    assert_eq!(check(&three_voters(), "n1"), (vec!["is-leader"], 0));
    assert_eq!(check(&three_voters().nonvoter("n4"), "n4"), (vec![], 1));
    assert_eq!(check(&three_voters(), "stranger"), (vec![], 1), "a non-member may always stop");
    assert_eq!(check(&three_voters().failed("n3"), "n2"), (vec!["quorum-after"], 0));
    assert_eq!(check(&three_voters().failed("n3"), "n3"), (vec![], 0), "n3 is already down");
    assert_eq!(check(&three_voters().drained("n2"), "n2").0, ["draining"]);
    let busy = three_voters().with(|inputs| inputs.view.configuration_committed = false);
    assert_eq!(check(&busy, "n2").0, ["change-in-progress"]);
    let leaving = three_voters().with(|inputs| {
        inputs.hand.leaving.insert(id("n3"), inputs.now + Duration::from_secs(1));
    });
    assert_eq!(check(&leaving, "n2").0, ["quorum-after", "stop-hold"], "n3 has a stop approval");
    let full = three_voters().with(|inputs| {
        let leaving = (0..Overrides::OVERRIDES_MAX).map(|number| id(&format!("gone{number}")));
        inputs.hand.leaving.extend(leaving.map(|id| (id, inputs.now + Duration::from_secs(1))));
    });
    assert_eq!(check(&full, "n2").0, ["too-many-leaving"], "the approval could not be recorded");
    assert_eq!(check(&full, "gone7").0, [""; 0], "gone7 is already recorded");
    let empty = safe_to_stop(&autopilot::State::default(), &Overrides::default(), &id("n2"), Time::ZERO);
    assert_eq!(empty.reasons, [Reason::NoState]);
}

/// An approval that is not recorded could not be counted against the next request.
#[test]
fn stop_is_refused_when_hold_table_is_full() {
    let mut situation = three_voters();
    let until = situation.inputs.now + Duration::from_secs(30);
    for number in 0..Overrides::OVERRIDES_MAX {
        situation.inputs.hand.leaving.insert(id(&format!("gone{number}")), until);
    }
    let state = run(&situation).state;
    let check =
        |overrides: &Overrides, server| safe_to_stop(&state, overrides, &id(server), situation.inputs.now);
    let refused = check(&situation.inputs.hand, "n2");
    assert_eq!(refused.reasons, [Reason::TooManyLeaving { leaving: Overrides::OVERRIDES_MAX }]);
    let mut with_capacity = situation.inputs.hand.clone();
    with_capacity.leaving.remove(&id("gone7"));
    assert!(check(&with_capacity, "n2").safe);
    with_capacity.leaving.insert(id("n2"), until);
    assert!(check(&with_capacity, "n2").safe, "n2 is already recorded");
    let expiry = Time::ZERO + until.since(Time::ZERO);
    let after_expiry = safe_to_stop(&state, &situation.inputs.hand, &id("n2"), expiry);
    assert!(after_expiry.safe, "the holds should have expired");
}

/// A server with a stop approval may go down at any moment, so no step may rely on it until the hold expires.
#[test]
fn steps_do_not_rely_on_held_servers() {
    let leaving = |situation: Situation, server: &str| {
        situation.with(|inputs| {
            inputs.hand.leaving.insert(id(server), inputs.now + Duration::from_secs(30));
        })
    };
    let drained = leaving(three_voters().drained("n3"), "n2");
    assert_eq!(step(&drained), None, "only n1 would remain of the voters n1 and n2");
    assert_eq!(decision(&run(&drained), "n3", Action::Demote).reason.code(), "quorum-after");
    let later = drained.with(|inputs| inputs.now = inputs.now + Duration::from_secs(30));
    assert_eq!(step(&later), Some(Step::Demote { id: id("n3") }), "the hold on n2 has expired");
    let dead = leaving(Situation::plain("n1").voter("n2").voter("n3").failed("n3"), "n2");
    assert_eq!(step(&dead), None);
    let same_server = leaving(three_voters().drained("n2"), "n2");
    assert_eq!(
        step(&same_server),
        Some(Step::Demote { id: id("n2") }),
        "the held server itself may be demoted"
    );

    let joined = leaving(Situation::new("n1").nonvoter("n2"), "n2");
    let round = run(&joined);
    assert_eq!(round.plan.step, None, "n1 alone is not a quorum of two");
    let deferred = decision(&round, "n2", Action::Promote);
    assert_eq!((deferred.verdict, deferred.reason.code()), (Verdict::Deferred, "leaving"));
    assert_eq!(deferred.reason.to_string(), "approved to stop, 30.0s left");
    assert_eq!(round.next_wake, Some(joined.inputs.now + Duration::from_secs(30)));
    assert_eq!(round.state.optimistic_failure_tolerance, 0, "a held server is not a standby");
    let drained_leader =
        leaving(Situation::new("n1").voter("n2").voter("n3").voter("n4").drained("n1"), "n2");
    assert_eq!(
        step(&drained_leader),
        Some(Step::Transfer { id: id("n3") }),
        "a held server must not become leader"
    );
}

#[test]
fn evictions_are_checked_cumulatively() {
    let seven = ["n2", "n3", "n4", "n5", "n6", "n7"].into_iter().fold(Situation::new("n1"), Situation::voter);
    let seven = seven.failed("n6").failed("n7");
    let evicted = ["n3", "n4", "n5"].map(id);
    let (server, reason) = may_evict(&seven.inputs, &run(&seven).state, &evicted, false).unwrap_err();
    assert_eq!((server, reason.code()), (id("n5"), "quorum-after"));
}

#[test]
fn repeated_maintenance_window_is_merged() {
    let mut situation = three_voters();
    let window = |starts_in, why: &str| OverrideRequest::Schedule {
        server: Some(id("n2")),
        starts_in: Duration::from_secs(starts_in),
        lasts: Duration::from_secs(600),
        why: String::from(why),
    };
    situation.apply_override(window(0, "disk"));
    situation.inputs.now = situation.inputs.now + Duration::from_secs(5);
    situation.apply_override(window(0, "disk"));
    let windows = &situation.inputs.hand.windows;
    assert_eq!(windows.len(), 1);
    assert_eq!(
        windows[0].until,
        situation.inputs.now + Duration::from_secs(600),
        "the latest request should win"
    );
    // A different time or reason makes a separate window.
    situation.apply_override(window(3_600, "disk"));
    situation.apply_override(window(0, "memory"));
    assert_eq!(situation.inputs.hand.windows.len(), 3);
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

#[tokio::test(start_paused = true)]
async fn drain_is_executed_audited_and_lifted() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
    let autopilot = autopilot_for(cluster.clone(), application.clone()).start(TERM).await;
    let alice = autopilot.acting_as(Actor::named("alice"));
    let overrides = alice.drain("n3", "new disk").await.unwrap();
    assert_eq!(overrides.drained[&id("n3")].by, Actor::named("alice"));
    assert!(!alice.safe_to_stop("n3").await.unwrap().safe, "n3 is still a voter");
    sleep_secs(3).await;
    assert_eq!(cluster.voters(), [id("n1"), id("n2")]);
    let response = alice.safe_to_stop("n3").await.unwrap();
    assert!(response.safe, "{response:?}");
    assert_eq!(autopilot.last_overrides().drained.len(), 1);
    sleep_secs(30).await;
    assert_eq!(cluster.voters().len(), 2, "n3 must not be promoted while drained");
    alice.undrain("n3").await.unwrap();
    sleep_secs(3).await;
    assert_eq!(cluster.voters().len(), 3, "undraining should cancel the stop approval");
    let audit = autopilot.audit().await.unwrap();
    let entries: Vec<_> = audit.iter().map(|event| (event.what, event.actor.as_str())).collect();
    assert_eq!(
        entries,
        [
            (EventKind::Draining, "alice"),
            (EventKind::Demoted, "autopilot"),
            (EventKind::DrainDone, "autopilot"),
            (EventKind::Released, "alice"),
            (EventKind::Undrained, "alice"),
            (EventKind::Promoted, "autopilot"),
        ]
    );
    let demoted = &audit[1];
    assert_eq!((demoted.decided_on, demoted.term), (Some(autopilot::LogIndex(1)), TERM));
    assert!(demoted.index > demoted.decided_on);
    assert_eq!(demoted.reason.to_string(), "drained by alice (new disk)");
    let records = autopilot.records().await.unwrap();
    let hash = demoted.inputs.expect("the event has an input hash");
    let found: Vec<_> = records.iter().filter(|record| record.inputs.hash_of_all() == hash).collect();
    assert_eq!(found.len(), 1, "exactly one record should have the hash");
    assert_eq!(found[0].step.as_ref().unwrap().step, Step::Demote { id: id("n3") });
    let sequences: Vec<_> = application.events().iter().map(|event| event.sequence).collect();
    assert_eq!(
        sequences,
        (1..=u64::try_from(sequences.len()).unwrap()).collect::<Vec<_>>(),
        "sequence numbers must have no gaps"
    );
    assert!(application.events().iter().any(|event| event.what == EventKind::DrainDone));
    autopilot.stop().await;
    assert!(autopilot.last_overrides().is_empty());
    assert!(alice.cordon("n1", "").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn drained_leader_transfers_leadership() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
    let autopilot = autopilot_for(cluster.clone(), application).start(TERM).await;
    autopilot.drain("n1", "").await.unwrap();
    sleep_secs(3).await;
    let state = autopilot.state();
    assert!(state.leader.as_ref().is_some_and(|leader| *leader != id("n1")), "{:?}", state.leader);
    assert!(autopilot.safe_to_stop("n1").await.is_err(), "only the new leader may approve a stop");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pause_expiry_is_audited() {
    let cluster = fake_cluster(&["n1"], &["n2"]);
    let application = FakeApplication::knowing(&["n1", "n2"]);
    let autopilot = autopilot_for(cluster.clone(), application).start(TERM).await;
    autopilot.pause(Duration::from_secs(60), "release").await.unwrap();
    sleep_secs(55).await;
    assert_eq!(cluster.performed(), []);
    assert_eq!(autopilot.last_overrides().paused.as_ref().unwrap().order.why, "release");
    sleep_secs(20).await;
    assert_eq!(cluster.voters().len(), 2);
    let audit = autopilot.audit().await.unwrap();
    let kinds: Vec<_> = audit.iter().map(|event| event.what).collect();
    assert_eq!(kinds, [EventKind::Paused, EventKind::Resumed, EventKind::Promoted]);
    let refused = autopilot.pause(Duration::ZERO, "").await.unwrap_err();
    assert_eq!(refused, OverrideError::Refused(InvalidOverride::Span));
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn concurrent_stop_requests_are_not_both_approved() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
    let autopilot = autopilot_for(cluster, application).start(TERM).await;
    let (first, second) = tokio::join!(autopilot.safe_to_stop("n2"), autopilot.safe_to_stop("n3"));
    assert!(first.unwrap().safe);
    assert_eq!(second.unwrap().reasons[0].code(), "quorum-after");
    assert!(autopilot.safe_to_stop("n2").await.unwrap().safe, "the request should be idempotent");
    sleep(Overrides::LEAVING).await;
    assert!(autopilot.safe_to_stop("n3").await.unwrap().safe, "the hold on n2 has expired");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn stop_approval_survives_failover() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
    let builder = autopilot_for(cluster.clone(), application);
    let autopilot = builder.start(TERM).await;
    assert!(autopilot.safe_to_stop("n2").await.unwrap().safe);
    autopilot.stop().await;
    cluster.edit(|view| view.term = Term(2));
    let next = builder.start(Term(2)).await;
    assert_eq!(next.safe_to_stop("n3").await.unwrap().reasons[0].code(), "quorum-after");
    sleep(Overrides::LEAVING).await;
    assert!(next.safe_to_stop("n3").await.unwrap().safe, "the hold on n2 has expired");
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn readding_a_server_clears_its_hold() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
    let autopilot = autopilot_for(cluster.clone(), application).start(TERM).await;
    assert!(autopilot.safe_to_stop("n3").await.unwrap().safe);
    autopilot.remove_server("n3").await.unwrap();
    autopilot.add_server("n3", "n3.test:8300").await.unwrap();
    sleep(Overrides::LEAVING / 2).await;
    assert_eq!(cluster.voters().len(), 3);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn removed_server_cannot_rejoin_until_restarted_or_added() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
    application.know(KnownServer { incarnation: Some(7), ..KnownServer::alive("n3", "n3.test:8300") });
    let builder = autopilot_for(cluster.clone(), application.clone());
    let autopilot = builder.start(TERM).await;
    autopilot.acting_as(Actor::named("bob")).remove_server("n3").await.unwrap();
    for incarnation in [Some(7), Some(6), None] {
        let error = autopilot.admit("n3", "n3.test:8300", incarnation).await.unwrap_err();
        assert_eq!(error.to_string(), "server n3 was removed by bob: on request");
    }
    let tombstones = autopilot.tombstones().await.unwrap();
    assert_eq!((tombstones.len(), tombstones[0].incarnation), (1, Some(7)));
    autopilot.admit("n3", "n3.test:8300", Some(8)).await.expect("a newer incarnation is admitted");
    assert_eq!(cluster.ids().len(), 3);
    autopilot.remove_server("n3").await.unwrap();
    autopilot.add_server("n3", "n3.test:8300").await.expect("an operator may add it back");
    assert_eq!(autopilot.tombstones().await.unwrap(), []);
    let kinds: Vec<_> = autopilot.audit().await.unwrap().iter().map(|event| event.what).collect();
    use EventKind::{Readmitted, Removed};
    assert_eq!(kinds, [Removed, Readmitted, Removed, Readmitted]);
    autopilot.admit("n9", "n9.test:8300", None).await.expect("a new server is admitted");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn cleanup_tombstones_survive_failover() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &["n4"]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    application.status("n4", NodeStatus::Failed);
    cluster.silent("n4", Duration::from_secs(60));
    let builder = autopilot_for(cluster.clone(), application.clone());
    let autopilot = builder.start(TERM).await;
    sleep_secs(60).await;
    assert_eq!(cluster.ids().len(), 3);
    autopilot.cordon("n2", "keep").await.unwrap();
    autopilot.stop().await;
    cluster.edit(|view| view.term = Term(2));
    let next = builder.start(Term(2)).await;
    let error = next.admit("n4", "n4.test:8300", None).await.unwrap_err();
    let AddServerError::Removed { tombstone } = error else { panic!("{error}") };
    assert_eq!((tombstone.by, tombstone.why.code()), (Actor::AUTOPILOT, "failed"));
    assert_eq!(next.last_overrides().cordoned.len(), 1, "overrides should survive a failover");
    let events = application.events();
    let restored =
        events.iter().rfind(|event| event.what == EventKind::LedgerTaken).expect("the ledger was restored");
    assert_eq!((restored.reason.code(), restored.term), ("ledger-taken", Term(2)));
    assert!(restored.reason.to_string().starts_with("restored a previous leader's"), "{}", restored.reason);
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn hung_or_panicking_ledger_store_does_not_prevent_stop() {
    for behaviour in [Behaviour::Hang, Behaviour::Panic] {
        let cluster = fake_cluster(&["n1"], &["n2"]);
        let application = FakeApplication::knowing(&["n1", "n2"]);
        let autopilot = autopilot_for(cluster, application.clone()).start(TERM).await;
        application.set_config(Some(Config::default()));
        application.behave(behaviour);
        autopilot.cordon("n2", "").await.expect_err("the override cannot be stored");
        assert!(autopilot.last_overrides().cordoned.contains_key(&id("n2")));
        tokio::time::timeout(Duration::from_secs(10), autopilot.stop()).await.expect("stop is bounded");
    }
}

/// Cordons n4 and fails over. The new leader's `load_ledger` behaves as `on_load`.
async fn next_leader(on_load: Behaviour) -> (FakeCluster, FakeApplication, Autopilot) {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &["n4"]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let builder = autopilot_for(cluster.clone(), application.clone());
    let autopilot = builder.start(TERM).await;
    autopilot.cordon("n4", "bad disk").await.unwrap();
    autopilot.stop().await;
    cluster.edit(|view| view.term = Term(2));
    application.behave_on_load(on_load);
    (cluster, application, builder.start(Term(2)).await)
}

#[tokio::test(start_paused = true)]
async fn overrides_survive_delayed_ledger_load() {
    for on_load in [Behaviour::Hang, Behaviour::Panic] {
        let (cluster, application, next) = next_leader(on_load).await;
        let stored = application.ledger();
        sleep_secs(60).await;
        assert_eq!(cluster.performed(), [], "an unread override may forbid the promotion");
        let state = next.state();
        assert!(next.now().since(state.at) < Duration::from_secs(10), "health checks should continue");
        let deferred = state.servers[&id("n4")].blocked_by.as_ref().unwrap();
        assert_eq!(deferred.reason.code(), "orders-unread");
        for refused in [next.cordon("n2", "").await, next.uncordon("n4").await] {
            let Err(OverrideError::Request(error)) = refused else { panic!("{refused:?}") };
            assert!(error.to_string().contains("retry"), "{error}");
        }
        assert!(next.safe_to_stop("n2").await.is_err(), "earlier stop approvals are unknown");
        assert!(next.plan().await.is_err(), "the overrides are unknown");
        assert!(next.ledger().await.is_err(), "an empty ledger must not be exported");
        assert_eq!(application.ledger(), stored, "the stored ledger must not be overwritten");
        application.behave_on_load(Behaviour::Answer);
        sleep_secs(15).await;
        assert_eq!(next.last_overrides().cordoned[&id("n4")].why, "bad disk");
        assert_eq!(cluster.performed(), [], "n4 is cordoned");
        next.uncordon("n4").await.expect("overrides are accepted again");
        sleep_secs(15).await;
        assert_eq!(cluster.voters().len(), 4);
        next.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn tombstone_created_before_ledger_load_is_kept() {
    let (_, application, next) = next_leader(Behaviour::Hang).await;
    let error = next.admit("n9", "n9.test:8300", None).await.unwrap_err();
    assert!(matches!(error, AddServerError::Request(_)), "the server may have a tombstone: {error}");
    next.remove_server("n4").await.expect("an operator may still remove servers");
    application.behave_on_load(Behaviour::Answer);
    sleep_secs(5).await;
    assert_eq!(next.last_overrides().cordoned.len(), 1);
    let tombstones = next.tombstones().await.unwrap();
    assert_eq!(tombstones.iter().map(|tombstone| &tombstone.id).collect::<Vec<_>>(), [&id("n4")]);
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn overrides_and_ledger_export_require_cluster_view() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &["n4"]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let builder = autopilot_for(cluster.clone(), application.clone());
    let autopilot = builder.start(TERM).await;
    autopilot.cordon("n4", "bad disk").await.unwrap();
    let stored = application.ledger();
    let assert_refuses = async |autopilot: &Autopilot| {
        assert!(autopilot.state().is_empty());
        assert!(autopilot.cordon("n2", "").await.is_err(), "the override cannot be stored without a state");
        assert!(autopilot.ledger().await.is_err(), "an empty ledger would replace the stored one");
        assert_eq!(application.ledger(), stored);
    };
    cluster.views(Behaviour::Panic);
    sleep_secs(60).await;
    assert_refuses(&autopilot).await;
    autopilot.stop().await;
    // A leader that has never had a view of the cluster.
    cluster.edit(|view| view.term = Term(2));
    let next = builder.start(Term(2)).await;
    assert_refuses(&next).await;
    cluster.views(Behaviour::Answer);
    next.cordon("n2", "").await.expect("the override is accepted once a view is available");
    assert_eq!(next.last_overrides().cordoned.len(), 2, "the earlier cordon should be kept");
    let ledger = next.ledger().await.unwrap();
    assert_eq!(application.ledger(), Some(ledger));
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn override_is_acknowledged_only_once_stored() {
    for behaviour in [Behaviour::Hang, Behaviour::Panic] {
        let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
        let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
        let builder = autopilot_for(cluster.clone(), application.clone());
        let autopilot = builder.start(TERM).await;
        application.behave_on_store(behaviour);
        for _ in 0..2 {
            let error = autopilot.cordon("n2", "bad disk").await.unwrap_err();
            assert!(matches!(error, OverrideError::Request(RequestError::NotStored { .. })), "{error}");
            let error = autopilot.safe_to_stop("n3").await.unwrap_err();
            assert!(matches!(error, RequestError::NotStored { .. }), "{error}");
        }
        assert_eq!(
            autopilot.last_overrides().cordoned[&id("n2")].why,
            "bad disk",
            "the override should apply locally"
        );
        application.behave_on_store(Behaviour::Answer);
        autopilot.cordon("n2", "").await.expect("a retry stores the unchanged override");
        autopilot.stop().await;
        cluster.edit(|view| view.term = Term(2));
        let next = builder.start(Term(2)).await;
        assert_eq!(next.last_overrides().cordoned[&id("n2")].why, "bad disk");
        assert_eq!(next.last_overrides().leaving.len(), 1);
        next.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn requested_removal_tombstones_survive_failover() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &["n4"]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let builder = autopilot_for(cluster.clone(), application.clone()).reconciliation(false);
    let mut removed = Vec::new();
    for (term, server) in [(1, "n4"), (2, "n3")] {
        cluster.edit(|view| view.term = Term(term));
        let autopilot = builder.start(Term(term)).await;
        match term {
            1 => drop(autopilot.remove_server(server).await.unwrap()),
            _ => {
                application.status(server, NodeStatus::Left);
                assert_eq!(autopilot.remove_dead_servers().await.unwrap().removed.len(), 1);
            }
        }
        removed.push(id(server));
        autopilot.stop().await;
    }
    cluster.edit(|view| view.term = Term(3));
    let next = builder.start(Term(3)).await;
    let tombstones = next.tombstones().await.unwrap();
    assert_eq!(
        tombstones.iter().map(|tombstone| &tombstone.id).collect::<Vec<_>>(),
        [&removed[1], &removed[0]]
    );
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn undecodable_ledger_pauses_autopilot_until_resumed() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &["n4"]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let builder = autopilot_for(cluster.clone(), application.clone());
    let age = Duration::from_secs(1);
    let ledger = b"autopilot ledger 9: from the future".to_vec();
    application.set_ledger(Some(StoredLedger { ledger, age, age_min: age }));
    let mut autopilot = builder.start(TERM).await;
    for term in [2, 3] {
        sleep_secs(60).await;
        let pause = autopilot
            .last_overrides()
            .paused
            .clone()
            .expect("autopilot pauses when the overrides are unknown");
        assert_eq!(pause.order.by, Actor::AUTOPILOT);
        assert!(pause.order.why.contains("failed to decode the ledger"), "{}", pause.order.why);
        assert_eq!(cluster.performed(), []);
        autopilot.stop().await;
        cluster.edit(|view| view.term = Term(term));
        autopilot = builder.start(Term(term)).await;
    }
    let events = application.events();
    let refused: Vec<_> = events.iter().filter(|event| event.what == EventKind::LedgerRefused).collect();
    assert_eq!(refused.len(), 1, "only the first leader should report it: {refused:?}");
    autopilot.resume().await.unwrap();
    sleep_secs(60).await;
    assert_eq!(cluster.voters().len(), 4);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn follower_run_leaves_overrides_and_ledger_to_leader() {
    let leading = fake_cluster(&["n1", "n2", "n3"], &["n4"]);
    let following = fake_cluster(&["n1", "n2", "n3"], &["n4"]);
    following.edit(|view| (view.id, view.is_leader) = (id("n2"), false));
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let builder = autopilot_for(leading.clone(), application.clone());
    let leader = builder.start(TERM).await;
    sleep_secs(1).await;
    let follower =
        autopilot_for(following.clone(), application.clone()).reconciliation(false).start(TERM).await;
    assert_eq!(follower.state().servers.len(), 4, "the follower should compute a state");
    leader.cordon("n4", "bad disk").await.unwrap();
    let refused = follower.cordon("n2", "").await.unwrap_err();
    let not_leader = RequestError::Cluster(ClusterError::NotLeader { leader: Some(id("n1")) });
    assert_eq!(refused, OverrideError::Request(not_leader));
    sleep_secs(15).await;
    leader.stop().await;
    leading.edit(|view| view.term = Term(2));
    let next = builder.start(Term(2)).await;
    assert_eq!(next.last_overrides().cordoned.keys().collect::<Vec<_>>(), [&id("n4")]);
    next.stop().await;
    // A run that started before its server became leader loads the overrides set in the meantime.
    following.edit(|view| view.is_leader = true);
    sleep_secs(3).await;
    assert_eq!(follower.last_overrides().cordoned.keys().collect::<Vec<_>>(), [&id("n4")]);
    follower.stop().await;
}

#[tokio::test(start_paused = true)]
async fn ledger_timestamps_keep_their_age_across_failover() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &["n4", "n5"]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4", "n5"]);
    let mut config = Config::default();
    (config.removal.budget, config.removal.window) = (1, Duration::from_secs(600));
    application.set_config(Some(config));
    let kill = |server: &str| {
        application.status(server, NodeStatus::Failed);
        cluster.silent(server, Duration::from_secs(60));
    };
    let builder = autopilot_for(cluster.clone(), application.clone());
    let autopilot = builder.start(TERM).await;
    autopilot.cordon("n5", "").await.unwrap();
    kill("n4");
    sleep_secs(540).await;
    assert_eq!(cluster.ids().len(), 4);
    autopilot.stop().await;
    cluster.edit(|view| view.term = Term(2));
    let next = builder.start(Term(2)).await;
    kill("n5");
    sleep_secs(120).await;
    assert_eq!(cluster.ids().len(), 3, "the budget is free again ten minutes after the removal");
    let age = next.now().since(next.last_overrides().cordoned[&id("n5")].at);
    assert!(age > Duration::from_secs(640), "the cordon is only {age:?} old");
    next.stop().await;
}

/// Servers that come and go under new ids must not fill the table of overrides.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn overrides_of_removed_servers_expire_with_tombstones() {
    let names: Vec<String> = (0..History::TOMBSTONES_MAX + 9).map(|number| format!("old{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let (cluster, application) = (fake_cluster(&["n1"], &names), FakeApplication::knowing(&["n1"]));
    let builder = autopilot_for(cluster.clone(), application.clone()).reconciliation(false);
    let autopilot = builder.start(TERM).await;
    autopilot.cordon("new", "not before its disk is checked").await.unwrap();
    for name in names {
        autopilot.drain(name, "scaled down").await.unwrap();
        autopilot.remove_server(name).await.unwrap();
        sleep(Duration::from_millis(1)).await;
    }
    let overrides = autopilot.last_overrides();
    assert_eq!((overrides.cordoned.len(), overrides.drained.len()), (1, History::TOMBSTONES_MAX));
    assert!(!overrides.drained.contains_key(&id("old8")) && overrides.drained.contains_key(&id("old9")));
    let lifted = autopilot.audit().await.unwrap().iter().filter(|e| e.what == EventKind::Undrained).count();
    assert_eq!(lifted, 9, "each expired drain should be audited");
    sleep_secs(3).await;
    autopilot.stop().await;
    cluster.edit(|view| view.term = Term(2));
    let next = builder.start(Term(2)).await;
    assert_eq!(next.last_overrides().drained.len(), History::TOMBSTONES_MAX);
    let audit = next.audit().await.unwrap();
    assert!(
        audit.iter().all(|event| event.what != EventKind::DrainDone),
        "the first leader already reported the drains"
    );
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pause_expiry_is_audited_before_next_override() {
    let application = FakeApplication::knowing(&["n1", "n2"]);
    let autopilot = autopilot_for(fake_cluster(&["n1"], &["n2"]), application).start(TERM).await;
    autopilot.pause(Duration::from_secs(1), "").await.unwrap();
    sleep(Duration::from_millis(1_500)).await;
    autopilot.cordon("n2", "").await.unwrap();
    let audit = autopilot.audit().await.unwrap();
    let kinds: Vec<_> = audit.iter().map(|event| event.what).collect();
    assert_eq!(kinds, [EventKind::Paused, EventKind::Resumed, EventKind::Cordoned]);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn evicted_server_keeps_tombstone_when_add_fails() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &["n4"]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let builder = autopilot_for(cluster.clone(), application.clone()).reconciliation(false);
    let autopilot = builder.start(TERM).await;
    let error = autopilot.add_server("", "n4.test:8300").await.unwrap_err();
    assert!(matches!(error, AddServerError::PartlyDone { .. }), "{error}");
    autopilot.stop().await;
    cluster.edit(|view| view.term = Term(2));
    let next = builder.start(Term(2)).await;
    let tombstones = next.tombstones().await.unwrap();
    assert_eq!(tombstones.iter().map(|tombstone| &tombstone.id).collect::<Vec<_>>(), [&id("n4")]);
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn needed_voter_leaves_only_with_a_replacement() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &["n4"]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let autopilot = autopilot_for(cluster.clone(), application.clone()).start(TERM).await;
    autopilot.cordon("n4", "").await.unwrap();
    cluster.silent("n3", Duration::from_secs(5));
    application.status("n3", NodeStatus::Failed);
    let reason = Reason::QuorumAfter { healthy: 1, quorum: 2 };
    let refusal = LeaveResponse::Needed { reason, soon: false };
    assert_eq!(autopilot.leave("n2").await.unwrap(), refusal);
    assert_eq!(cluster.performed(), []);
    autopilot.uncordon("n4").await.unwrap();
    assert_eq!(autopilot.leave("n2").await.unwrap(), LeaveResponse::Left);
    assert_eq!(cluster.voters(), [id("n1"), id("n3"), id("n4")], "the replacement should skip probation");
    assert_eq!(autopilot.leave("n2").await.unwrap(), LeaveResponse::Left, "the request should be idempotent");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn leaving_leader_is_blocked_until_leave_is_cancelled() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
    let autopilot = autopilot_for(cluster.clone(), application).start(TERM).await;
    assert_eq!(autopilot.leave("n1").await.unwrap(), LeaveResponse::Leads);
    let blocker =
        || autopilot.last_overrides().blocked_by(&id("n1"), autopilot.now()).map(|reason| reason.code());
    assert_eq!(blocker(), Some("leaving"));
    autopilot.cancel_leave("n1").await.unwrap();
    assert_eq!((blocker(), cluster.performed().len()), (None, 0));
    autopilot.stop().await;
}
