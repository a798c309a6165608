//! The operator's hand: what is ordered is done, or left alone, and said.

use std::time::Duration;

use autopilot::core::may_evict;
use autopilot::core::{History, Round, safe_to_stop};
use autopilot::error::{AddServerError, OverrideError};
use autopilot::ledger::StoredLedger;
use autopilot::overrides::{Actor, InvalidOverride, LeaveResponse, OverrideRequest};
use autopilot::plan::{Action, Decision, Verdict};
use autopilot::testing::{Behaviour, FakeApplication, FakeCluster, Situation, runtime_clock};
use autopilot::{
    ApplicationIntegration, Autopilot, Builder, Cluster, ClusterError, Config, EventKind, KnownServer,
    NodeStatus, Overrides, Reason, RequestError, Server, ServerId, StablePromoter, Step, Term, Time,
};
use tokio::time::sleep;

/// By the clock of the runtime, which is paused.
fn autopilot_for(cluster: impl Cluster, application: impl ApplicationIntegration) -> Builder {
    Autopilot::builder(cluster, application).clock(runtime_clock())
}

const TERM: Term = Term(1);

fn id(text: &str) -> ServerId {
    text.into()
}

fn three() -> Situation {
    Situation::new("n1").voter("n2").voter("n3")
}

fn run(situation: &Situation) -> Round {
    situation.round(&StablePromoter)
}

fn step(situation: &Situation) -> Option<Step> {
    run(situation).plan.step.map(|planned| planned.step)
}

#[track_caller]
fn decision(round: &Round, server: &str, action: Action) -> Decision {
    let found = round.plan.decisions.iter().find(|d| d.server == id(server) && d.action == action);
    found.unwrap_or_else(|| panic!("no decision to {action} {server} in {:#?}", round.plan)).clone()
}

#[test]
fn a_cordoned_server_gets_neither_a_vote_nor_leadership() {
    let situation = three().nonvoter("n4").cordoned("n4");
    let round = run(&situation);
    assert_eq!(round.plan.step, None);
    let refused = decision(&round, "n4", Action::Promote);
    assert_eq!((refused.verdict, refused.reason.code()), (Verdict::Refused, "cordoned"));
    assert_eq!(refused.reason.to_string(), "cordoned by somebody (told to)");
    assert_eq!(round.state.servers[&id("n4")].blocked_by.as_ref().unwrap().code(), "cordoned");
    assert_eq!(round.state.optimistic_failure_tolerance, 1, "it does not stand by");
    // A drained leader hands over, and not to one that is cordoned.
    let drained = three().drained("n1").cordoned("n2");
    assert_eq!(step(&drained), Some(Step::Transfer { id: id("n3") }));
    let nobody = three().drained("n1").cordoned("n2").cordoned("n3");
    let refused = decision(&run(&nobody), "n1", Action::Transfer);
    assert_eq!((refused.verdict, refused.reason.code()), (Verdict::Refused, "no-successor"));
}

#[test]
fn a_drained_server_gives_its_vote_away_and_is_not_promoted_again() {
    let situation = three().drained("n2");
    let round = run(&situation);
    let planned = round.plan.step.unwrap();
    assert_eq!(planned.step, Step::Demote { id: id("n2") });
    assert_eq!(planned.reason.code(), "drained");
    assert!(round.events.iter().all(|news| news.what != EventKind::DrainDone));
    let mut after = situation;
    after.inputs.view.configuration = planned.step.apply(&after.inputs.view.configuration).unwrap();
    let round = run(&after);
    assert_eq!(round.plan.step, None, "a healthy member without a vote, and yet");
    assert_eq!(decision(&round, "n2", Action::Promote).reason.code(), "drained");
    let done = |round: &Round| round.events.iter().filter(|news| news.what == EventKind::DrainDone).count();
    assert_eq!(done(&round), 1);
    after.inputs.memory = round.memory;
    assert_eq!(done(&run(&after)), 0, "told once");
}

#[test]
fn a_drain_never_costs_the_quorum_or_the_configured_minimum() {
    let sick = three().drained("n2").failed("n3").config(|config| config.cleanup_dead_servers = false);
    let refused = decision(&run(&sick), "n2", Action::Demote);
    assert_eq!((refused.verdict, refused.reason.code()), (Verdict::Refused, "quorum-after"));
    let least = three().drained("n2").config(|config| config.min_quorum = 3);
    assert_eq!(decision(&run(&least), "n2", Action::Demote).reason.code(), "min-quorum");
    // With somebody to take its place, both are satisfied in one step.
    let replaced = least.nonvoter("n4").with(|inputs| inputs.capabilities.atomic = true);
    let expected = Step::Swap { id: id("n4"), address: "n4.test:8300".into(), out: id("n2"), class: None };
    assert_eq!(step(&replaced), Some(expected));
}

#[test]
fn in_a_maintenance_window_a_server_is_left_alone_and_a_cluster_too() {
    let mut one = Situation::plain("n1").voter("n2").voter("n3").failed("n3").nonvoter("n4");
    one.apply_override(OverrideRequest::Schedule {
        server: Some(id("n3")),
        starts_in: Duration::ZERO,
        lasts: Duration::from_secs(60),
        why: String::from("disk"),
    });
    let round = run(&one);
    let waits = decision(&round, "n3", Action::Remove);
    assert_eq!((waits.verdict, waits.reason.code()), (Verdict::Deferred, "maintenance"));
    assert!(matches!(step(&one), Some(Step::Promote { .. })), "others go on");
    let later = one.clone().with(|inputs| inputs.now = inputs.now + Duration::from_secs(60));
    assert_ne!(decision(&run(&later), "n3", Action::Remove).reason.code(), "maintenance");
    let mut all = Situation::plain("n1").nonvoter("n4");
    all.apply_override(OverrideRequest::Schedule {
        server: None,
        starts_in: Duration::from_secs(60),
        lasts: Duration::from_secs(60),
        why: String::new(),
    });
    assert!(step(&all).is_some(), "not yet");
    let all = all.with(|inputs| inputs.now = inputs.now + Duration::from_secs(61));
    assert_eq!(step(&all), None);
    assert_eq!(run(&all).state.servers[&id("n4")].blocked_by.as_ref().unwrap().code(), "maintenance");
}

#[test]
fn a_pause_ends_by_itself_and_serves_requests() {
    let mut paused = Situation::plain("n1").voter("n2").voter("n3").failed("n3").nonvoter("n4");
    paused.apply_override(OverrideRequest::Pause {
        lasts: Duration::from_secs(90),
        why: String::from("audit"),
    });
    let round = run(&paused);
    assert_eq!(round.plan.step, None);
    let waits = decision(&round, "n4", Action::Promote);
    assert_eq!((waits.verdict, waits.reason.code()), (Verdict::Deferred, "paused"));
    assert_eq!(waits.reason.to_string(), "paused by somebody (audit), 90.0s left");
    assert_eq!(round.next_wake, Some(paused.inputs.now + Duration::from_secs(90)));
    let asked = paused.clone().with(|inputs| inputs.mode = autopilot::core::Mode::Prune);
    assert!(matches!(step(&asked), Some(Step::Remove { .. })), "somebody asked");
    let over = paused.with(|inputs| inputs.now = inputs.now + Duration::from_secs(90));
    assert!(step(&over).is_some());
}

#[test]
fn no_more_steps_are_taken_than_the_rate_allows() {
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
    let waits = decision(&run(&full), "n2", Action::Promote).reason;
    assert_eq!(waits.to_string(), "rate limit of 2 changes per 60.0s reached, next change in 10.0s");
    assert_eq!(run(&full).next_wake, Some(full.inputs.now + Duration::from_secs(10)));
}

#[test]
fn whether_a_server_may_stop_depends_on_who_stays() {
    let ask = |situation: &Situation, server: &str| {
        let state = run(situation).state;
        let answer = safe_to_stop(&state, &situation.inputs.hand, &id(server), situation.inputs.now);
        let codes: Vec<_> = answer.reasons.iter().map(Reason::code).collect();
        assert_eq!(answer.safe, codes.is_empty());
        (codes, answer.failure_tolerance)
    };
    assert_eq!(ask(&three(), "n2"), (vec![], 0));
    assert_eq!(ask(&three(), "n1"), (vec!["is-leader"], 0));
    assert_eq!(ask(&three().nonvoter("n4"), "n4"), (vec![], 1));
    assert_eq!(ask(&three(), "stranger"), (vec![], 1), "nothing depends on it");
    assert_eq!(ask(&three().failed("n3"), "n2"), (vec!["quorum-after"], 0));
    assert_eq!(ask(&three().failed("n3"), "n3"), (vec![], 0), "it is down already");
    assert_eq!(ask(&three().drained("n2"), "n2").0, ["draining"]);
    let busy = three().with(|inputs| inputs.view.configuration_committed = false);
    assert_eq!(ask(&busy, "n2").0, ["change-in-progress"]);
    let leaving = three().with(|inputs| {
        inputs.hand.leaving.insert(id("n3"), inputs.now + Duration::from_secs(1));
    });
    assert_eq!(ask(&leaving, "n2").0, ["quorum-after", "stop-hold"], "another was let go a moment ago");
    let full = three().with(|inputs| {
        let leaving = (0..Overrides::OVERRIDES_MAX).map(|number| id(&format!("gone{number}")));
        inputs.hand.leaving.extend(leaving.map(|id| (id, inputs.now + Duration::from_secs(1))));
    });
    assert_eq!(ask(&full, "n2").0, ["too-many-leaving"], "a yes would not be remembered");
    assert_eq!(ask(&full, "gone7").0, [""; 0], "this one was");
    let empty = safe_to_stop(&autopilot::State::default(), &Overrides::default(), &id("n2"), Time::ZERO);
    assert_eq!(empty.reasons, [Reason::NoState]);
}

/// Whoever is let go without being remembered would not be missed when the next one asks.
#[test]
fn nobody_is_let_go_who_cannot_be_remembered() {
    let mut situation = three();
    let until = situation.inputs.now + Duration::from_secs(30);
    for number in 0..Overrides::OVERRIDES_MAX {
        situation.inputs.hand.leaving.insert(id(&format!("gone{number}")), until);
    }
    let state = run(&situation).state;
    let ask = |hand: &Overrides, server| safe_to_stop(&state, hand, &id(server), situation.inputs.now);
    let refused = ask(&situation.inputs.hand, "n2");
    assert_eq!(refused.reasons, [Reason::TooManyLeaving { leaving: Overrides::OVERRIDES_MAX }]);
    let mut known = situation.inputs.hand.clone();
    known.leaving.remove(&id("gone7"));
    assert!(ask(&known, "n2").safe);
    known.leaving.insert(id("n2"), until);
    assert!(ask(&known, "n2").safe, "it is remembered already");
    let over = Time::ZERO + until.since(Time::ZERO);
    let late = safe_to_stop(&state, &situation.inputs.hand, &id("n2"), over);
    assert!(late.safe, "those have run out");
}

/// Who was told that it may stop can be gone at any moment: nothing may need it until that has run out.
#[test]
fn no_step_counts_on_a_server_that_was_told_that_it_may_stop() {
    let leaving = |situation: Situation, server: &str| {
        situation.with(|inputs| {
            inputs.hand.leaving.insert(id(server), inputs.now + Duration::from_secs(30));
        })
    };
    let drained = leaving(three().drained("n3"), "n2");
    assert_eq!(step(&drained), None, "only n1 would be left of n1 and n2");
    assert_eq!(decision(&run(&drained), "n3", Action::Demote).reason.code(), "quorum-after");
    let later = drained.with(|inputs| inputs.now = inputs.now + Duration::from_secs(30));
    assert_eq!(step(&later), Some(Step::Demote { id: id("n3") }), "n2 stayed");
    let dead = leaving(Situation::plain("n1").voter("n2").voter("n3").failed("n3"), "n2");
    assert_eq!(step(&dead), None);
    let itself = leaving(three().drained("n2"), "n2");
    assert_eq!(step(&itself), Some(Step::Demote { id: id("n2") }), "it is not missed");

    let joined = leaving(Situation::new("n1").nonvoter("n2"), "n2");
    let round = run(&joined);
    assert_eq!(round.plan.step, None, "n1 alone would be no quorum of both");
    let waits = decision(&round, "n2", Action::Promote);
    assert_eq!((waits.verdict, waits.reason.code()), (Verdict::Deferred, "leaving"));
    assert_eq!(waits.reason.to_string(), "approved to stop, 30.0s left");
    assert_eq!(round.next_wake, Some(joined.inputs.now + Duration::from_secs(30)));
    assert_eq!(round.state.optimistic_failure_tolerance, 0, "it does not stand by");
    let led = leaving(Situation::new("n1").voter("n2").voter("n3").voter("n4").drained("n1"), "n2");
    assert_eq!(step(&led), Some(Step::Transfer { id: id("n3") }), "whoever leads may not stop");
}

#[test]
fn those_who_make_room_for_a_newcomer_are_counted_one_after_the_other() {
    let seven = ["n2", "n3", "n4", "n5", "n6", "n7"].into_iter().fold(Situation::new("n1"), Situation::voter);
    let seven = seven.failed("n6").failed("n7");
    let evicted = ["n3", "n4", "n5"].map(id);
    let (server, reason) = may_evict(&seven.inputs, &run(&seven).state, &evicted, false).unwrap_err();
    assert_eq!((server, reason.code()), (id("n5"), "quorum-after"));
}

#[test]
fn a_window_that_is_ordered_again_is_one_window() {
    let mut situation = three();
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
    assert_eq!(windows[0].until, situation.inputs.now + Duration::from_secs(600), "the newest counts");
    // Another time and another reason are windows of their own.
    situation.apply_override(window(3_600, "disk"));
    situation.apply_override(window(0, "memory"));
    assert_eq!(situation.inputs.hand.windows.len(), 3);
}

#[test]
fn orders_are_bounded() {
    let (mut hand, now) = (Overrides::default(), Time::ZERO);
    let by = Actor::named("alice");
    let cordon = |number: usize, why: &str| OverrideRequest::Cordon {
        server: format!("n{number}").as_str().into(),
        why: why.to_owned(),
    };
    assert_eq!(hand.apply(cordon(0, ""), &by, now), Ok(true));
    assert_eq!(hand.apply(cordon(0, "again"), &by, now), Ok(false), "the first order stands");
    assert_eq!(hand.cordoned[&id("n0")].why, "");
    for number in 1..Overrides::OVERRIDES_MAX {
        assert_eq!(hand.apply(cordon(number, ""), &by, now), Ok(true));
    }
    assert_eq!(hand.apply(cordon(Overrides::OVERRIDES_MAX, ""), &by, now), Err(InvalidOverride::TooMany));
    let long = "x".repeat(Overrides::TEXT_BYTES_MAX + 1);
    let refused = hand.apply(OverrideRequest::Drain { server: id("n1"), why: long }, &by, now);
    assert_eq!(refused, Err(InvalidOverride::TooLong { bytes: Overrides::TEXT_BYTES_MAX + 1 }));
    for lasts in [Duration::ZERO, Overrides::SPAN_MAX + Duration::from_secs(1)] {
        let refused = hand.apply(OverrideRequest::Pause { lasts, why: String::new() }, &by, now);
        assert_eq!(refused, Err(InvalidOverride::Span));
    }
    let json = serde_json::to_string(&cordon(1, "why")).unwrap();
    assert_eq!(json, r#"{"order":"cordon","server":"n1","why":"why"}"#);
    assert_eq!(serde_json::from_str::<OverrideRequest>(&json).unwrap(), cordon(1, "why"));
}

fn cluster(voters: &[&str], nonvoters: &[&str]) -> FakeCluster {
    let address = |id: &str| format!("{id}.test:8300");
    let voters = voters.iter().map(|id| Server::voter(*id, address(id)));
    let nonvoters = nonvoters.iter().map(|id| Server::nonvoter(*id, address(id)));
    FakeCluster::new(voters.chain(nonvoters).collect())
}

async fn seconds(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

#[tokio::test(start_paused = true)]
async fn a_drain_is_carried_out_audited_and_lifted() {
    let cluster = cluster(&["n1", "n2", "n3"], &[]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
    let autopilot = autopilot_for(cluster.clone(), application.clone()).start(TERM).await;
    let alice = autopilot.acting_as(Actor::named("alice"));
    let hand = alice.drain("n3", "new disk").await.unwrap();
    assert_eq!(hand.drained[&id("n3")].by, Actor::named("alice"));
    assert!(!alice.safe_to_stop("n3").await.unwrap().safe, "not before the vote is gone");
    seconds(3).await;
    assert_eq!(cluster.voters(), [id("n1"), id("n2")]);
    let answer = alice.safe_to_stop("n3").await.unwrap();
    assert!(answer.safe, "{answer:?}");
    assert_eq!(autopilot.last_overrides().drained.len(), 1);
    seconds(30).await;
    assert_eq!(cluster.voters().len(), 2, "it does not get its vote back");
    alice.undrain("n3").await.unwrap();
    seconds(3).await;
    assert_eq!(cluster.voters().len(), 3, "who wants it back does not stop it");
    let audit = autopilot.audit().await.unwrap();
    let told: Vec<_> = audit.iter().map(|event| (event.what, event.actor.as_str())).collect();
    assert_eq!(
        told,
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
    let hash = demoted.inputs.expect("a round decided it");
    let found: Vec<_> = records.iter().filter(|record| record.inputs.hash_of_all() == hash).collect();
    assert_eq!(found.len(), 1, "the hash finds the record");
    assert_eq!(found[0].step.as_ref().unwrap().step, Step::Demote { id: id("n3") });
    let numbers: Vec<_> = application.events().iter().map(|event| event.sequence).collect();
    assert_eq!(numbers, (1..=u64::try_from(numbers.len()).unwrap()).collect::<Vec<_>>(), "without gaps");
    assert!(application.events().iter().any(|event| event.what == EventKind::DrainDone));
    autopilot.stop().await;
    assert!(autopilot.last_overrides().is_empty());
    assert!(alice.cordon("n1", "").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_drained_leader_hands_over() {
    let cluster = cluster(&["n1", "n2", "n3"], &[]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
    let autopilot = autopilot_for(cluster.clone(), application).start(TERM).await;
    autopilot.drain("n1", "").await.unwrap();
    seconds(3).await;
    let state = autopilot.state();
    assert!(state.leader.as_ref().is_some_and(|leader| *leader != id("n1")), "{:?}", state.leader);
    assert!(autopilot.safe_to_stop("n1").await.is_err(), "the new leader answers that");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pause_expires_and_says_so() {
    let cluster = cluster(&["n1"], &["n2"]);
    let application = FakeApplication::knowing(&["n1", "n2"]);
    let autopilot = autopilot_for(cluster.clone(), application).start(TERM).await;
    autopilot.pause(Duration::from_secs(60), "release").await.unwrap();
    seconds(55).await;
    assert_eq!(cluster.performed(), []);
    assert_eq!(autopilot.last_overrides().paused.as_ref().unwrap().order.why, "release");
    seconds(20).await;
    assert_eq!(cluster.voters().len(), 2);
    let audit = autopilot.audit().await.unwrap();
    let kinds: Vec<_> = audit.iter().map(|event| event.what).collect();
    assert_eq!(kinds, [EventKind::Paused, EventKind::Resumed, EventKind::Promoted]);
    let refused = autopilot.pause(Duration::ZERO, "").await.unwrap_err();
    assert_eq!(refused, OverrideError::Refused(InvalidOverride::Span));
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn two_who_ask_at_once_are_not_both_let_go() {
    let cluster = cluster(&["n1", "n2", "n3"], &[]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
    let autopilot = autopilot_for(cluster, application).start(TERM).await;
    let (first, second) = tokio::join!(autopilot.safe_to_stop("n2"), autopilot.safe_to_stop("n3"));
    assert!(first.unwrap().safe);
    assert_eq!(second.unwrap().reasons[0].code(), "quorum-after");
    assert!(autopilot.safe_to_stop("n2").await.unwrap().safe, "asking again changes nothing");
    sleep(Overrides::LEAVING).await;
    assert!(autopilot.safe_to_stop("n3").await.unwrap().safe, "n2 stayed");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn whoever_was_let_go_counts_as_gone_under_the_next_leader_too() {
    let cluster = cluster(&["n1", "n2", "n3"], &[]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
    let builder = autopilot_for(cluster.clone(), application);
    let autopilot = builder.start(TERM).await;
    assert!(autopilot.safe_to_stop("n2").await.unwrap().safe);
    autopilot.stop().await;
    cluster.edit(|view| view.term = Term(2));
    let next = builder.start(Term(2)).await;
    assert_eq!(next.safe_to_stop("n3").await.unwrap().reasons[0].code(), "quorum-after");
    sleep(Overrides::LEAVING).await;
    assert!(next.safe_to_stop("n3").await.unwrap().safe, "n2 stayed");
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn who_is_let_in_again_is_not_taken_for_one_that_stops() {
    let cluster = cluster(&["n1", "n2", "n3"], &[]);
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
async fn a_removed_server_is_told_and_stays_out_until_somebody_wants_it() {
    let cluster = cluster(&["n1", "n2", "n3"], &[]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
    application.know(KnownServer { incarnation: Some(7), ..KnownServer::alive("n3", "n3.test:8300") });
    let builder = autopilot_for(cluster.clone(), application.clone());
    let autopilot = builder.start(TERM).await;
    autopilot.acting_as(Actor::named("bob")).remove_server("n3").await.unwrap();
    for incarnation in [Some(7), Some(6), None] {
        let error = autopilot.admit("n3", "n3.test:8300", incarnation).await.unwrap_err();
        assert_eq!(error.to_string(), "server n3 was removed by bob: on request");
    }
    let stones = autopilot.tombstones().await.unwrap();
    assert_eq!((stones.len(), stones[0].incarnation), (1, Some(7)));
    autopilot.admit("n3", "n3.test:8300", Some(8)).await.expect("it has started again");
    assert_eq!(cluster.ids().len(), 3);
    autopilot.remove_server("n3").await.unwrap();
    autopilot.add_server("n3", "n3.test:8300").await.expect("somebody wants it");
    assert_eq!(autopilot.tombstones().await.unwrap(), []);
    let kinds: Vec<_> = autopilot.audit().await.unwrap().iter().map(|event| event.what).collect();
    use EventKind::{Readmitted, Removed};
    assert_eq!(kinds, [Removed, Readmitted, Removed, Readmitted]);
    autopilot.admit("n9", "n9.test:8300", None).await.expect("it was never here");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn servers_removed_as_dead_are_told_too_also_by_the_next_leader() {
    let cluster = cluster(&["n1", "n2", "n3"], &["n4"]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    application.status("n4", NodeStatus::Failed);
    cluster.silent("n4", Duration::from_secs(60));
    let builder = autopilot_for(cluster.clone(), application.clone());
    let autopilot = builder.start(TERM).await;
    seconds(60).await;
    assert_eq!(cluster.ids().len(), 3);
    autopilot.cordon("n2", "keep").await.unwrap();
    autopilot.stop().await;
    cluster.edit(|view| view.term = Term(2));
    let next = builder.start(Term(2)).await;
    let error = next.admit("n4", "n4.test:8300", None).await.unwrap_err();
    let AddServerError::Removed { tombstone } = error else { panic!("{error}") };
    assert_eq!((tombstone.by, tombstone.why.code()), (Actor::AUTOPILOT, "failed"));
    assert_eq!(next.last_overrides().cordoned.len(), 1, "orders stand across leaders");
    let told = application.events();
    let taken = told.iter().rfind(|event| event.what == EventKind::LedgerTaken).expect("it was taken over");
    assert_eq!((taken.reason.code(), taken.term), ("ledger-taken", Term(2)));
    assert!(taken.reason.to_string().starts_with("restored a previous leader's"), "{}", taken.reason);
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_application_that_hangs_or_panics_on_events_and_ledgers_delays_and_never_stops_it() {
    for behaviour in [Behaviour::Hang, Behaviour::Panic] {
        let cluster = cluster(&["n1"], &["n2"]);
        let application = FakeApplication::knowing(&["n1", "n2"]);
        let autopilot = autopilot_for(cluster, application.clone()).start(TERM).await;
        application.set_config(Some(Config::default()));
        application.behave(behaviour);
        autopilot.cordon("n2", "").await.expect_err("it is not stored");
        assert!(autopilot.last_overrides().cordoned.contains_key(&id("n2")));
        tokio::time::timeout(Duration::from_secs(10), autopilot.stop()).await.expect("stop is bounded");
    }
}

/// A leader that cordoned n4 and drained n3 a moment ago, and the next one, for which the application does this when it is
/// asked for the ledger.
async fn next_leader(on_load: Behaviour) -> (FakeCluster, FakeApplication, Autopilot) {
    let cluster = cluster(&["n1", "n2", "n3"], &["n4"]);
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
async fn orders_stand_however_late_the_ledger_can_be_read() {
    for on_load in [Behaviour::Hang, Behaviour::Panic] {
        let (cluster, application, next) = next_leader(on_load).await;
        let kept = application.ledger();
        seconds(60).await;
        assert_eq!(cluster.performed(), [], "a promotion may have been forbidden");
        let state = next.state();
        assert!(next.now().since(state.at) < Duration::from_secs(10), "everybody is judged nonetheless");
        let waits = state.servers[&id("n4")].blocked_by.as_ref().unwrap();
        assert_eq!(waits.reason.code(), "orders-unread");
        for refused in [next.cordon("n2", "").await, next.uncordon("n4").await] {
            let Err(OverrideError::Request(error)) = refused else { panic!("{refused:?}") };
            assert!(error.to_string().contains("retry"), "{error}");
        }
        assert!(next.safe_to_stop("n2").await.is_err(), "who was let go is not known");
        assert!(next.plan().await.is_err(), "it is not known what may be done");
        assert!(next.ledger().await.is_err(), "nobody is given an empty one to keep");
        assert_eq!(application.ledger(), kept, "nothing is stored over it");
        application.behave_on_load(Behaviour::Answer);
        seconds(15).await;
        assert_eq!(next.last_overrides().cordoned[&id("n4")].why, "bad disk");
        assert_eq!(cluster.performed(), [], "it is forbidden");
        next.uncordon("n4").await.expect("orders are taken again");
        seconds(15).await;
        assert_eq!(cluster.voters().len(), 4);
        next.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn who_was_removed_before_the_ledger_was_read_is_not_forgotten_with_it() {
    let (_, application, next) = next_leader(Behaviour::Hang).await;
    let error = next.admit("n9", "n9.test:8300", None).await.unwrap_err();
    assert!(matches!(error, AddServerError::Request(_)), "it may have been removed: {error}");
    next.remove_server("n4").await.expect("somebody says so");
    application.behave_on_load(Behaviour::Answer);
    seconds(5).await;
    assert_eq!(next.last_overrides().cordoned.len(), 1);
    let stones = next.tombstones().await.unwrap();
    assert_eq!(stones.iter().map(|stone| &stone.id).collect::<Vec<_>>(), [&id("n4")]);
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn no_order_is_taken_and_no_ledger_given_while_the_cluster_cannot_be_seen() {
    let cluster = cluster(&["n1", "n2", "n3"], &["n4"]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let builder = autopilot_for(cluster.clone(), application.clone());
    let autopilot = builder.start(TERM).await;
    autopilot.cordon("n4", "bad disk").await.unwrap();
    let kept = application.ledger();
    let blind = async |autopilot: &Autopilot| {
        assert!(autopilot.state().is_empty());
        assert!(autopilot.cordon("n2", "").await.is_err(), "nothing to store it with");
        assert!(
            autopilot.ledger().await.is_err(),
            "it would be about nobody, and take the place of the old one"
        );
        assert_eq!(application.ledger(), kept);
    };
    cluster.views(Behaviour::Panic);
    seconds(60).await;
    blind(&autopilot).await;
    autopilot.stop().await;
    // One that never saw it.
    cluster.edit(|view| view.term = Term(2));
    let next = builder.start(Term(2)).await;
    blind(&next).await;
    cluster.views(Behaviour::Answer);
    next.cordon("n2", "").await.expect("it looks, and takes the order");
    assert_eq!(next.last_overrides().cordoned.len(), 2, "beside the one that stood");
    let ledger = next.ledger().await.unwrap();
    assert_eq!(application.ledger(), Some(ledger));
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_order_is_acknowledged_once_it_is_stored_and_not_before() {
    for behaviour in [Behaviour::Hang, Behaviour::Panic] {
        let cluster = cluster(&["n1", "n2", "n3"], &[]);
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
        assert_eq!(autopilot.last_overrides().cordoned[&id("n2")].why, "bad disk", "it stands here");
        application.behave_on_store(Behaviour::Answer);
        autopilot.cordon("n2", "").await.expect("given again, it is stored, although nothing is new");
        autopilot.stop().await;
        cluster.edit(|view| view.term = Term(2));
        let next = builder.start(Term(2)).await;
        assert_eq!(next.last_overrides().cordoned[&id("n2")].why, "bad disk");
        assert_eq!(next.last_overrides().leaving.len(), 1);
        next.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_removal_on_request_is_not_forgotten_with_its_leader() {
    let cluster = cluster(&["n1", "n2", "n3"], &["n4"]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let builder = autopilot_for(cluster.clone(), application.clone()).reconciliation(false);
    let mut removed = Vec::new();
    for (term, leaves) in [(1, "n4"), (2, "n3")] {
        cluster.edit(|view| view.term = Term(term));
        let autopilot = builder.start(Term(term)).await;
        match term {
            1 => drop(autopilot.remove_server(leaves).await.unwrap()),
            _ => {
                application.status(leaves, NodeStatus::Left);
                assert_eq!(autopilot.remove_dead_servers().await.unwrap().removed.len(), 1);
            }
        }
        removed.push(id(leaves));
        autopilot.stop().await;
    }
    cluster.edit(|view| view.term = Term(3));
    let next = builder.start(Term(3)).await;
    let stones = next.tombstones().await.unwrap();
    assert_eq!(stones.iter().map(|stone| &stone.id).collect::<Vec<_>>(), [&removed[1], &removed[0]]);
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_ledger_that_cannot_be_read_pauses_autopilot_until_somebody_says_so() {
    let cluster = cluster(&["n1", "n2", "n3"], &["n4"]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let builder = autopilot_for(cluster.clone(), application.clone());
    let age = Duration::from_secs(1);
    let ledger = b"autopilot ledger 9: from the future".to_vec();
    application.set_ledger(Some(StoredLedger { ledger, age, age_min: age }));
    let mut autopilot = builder.start(TERM).await;
    for term in [2, 3] {
        seconds(60).await;
        let pause = autopilot.last_overrides().paused.clone().expect("what was ordered is not known");
        assert_eq!(pause.order.by, Actor::AUTOPILOT);
        assert!(pause.order.why.contains("failed to decode the ledger"), "{}", pause.order.why);
        assert_eq!(cluster.performed(), []);
        autopilot.stop().await;
        cluster.edit(|view| view.term = Term(term));
        autopilot = builder.start(Term(term)).await;
    }
    let told = application.events();
    let refused: Vec<_> = told.iter().filter(|event| event.what == EventKind::LedgerRefused).collect();
    assert_eq!(refused.len(), 1, "once, by the first leader: {refused:?}");
    autopilot.resume().await.unwrap();
    seconds(60).await;
    assert_eq!(cluster.voters().len(), 4);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_run_that_does_not_lead_leaves_orders_and_the_ledger_to_the_one_that_does() {
    let leading = cluster(&["n1", "n2", "n3"], &["n4"]);
    let following = cluster(&["n1", "n2", "n3"], &["n4"]);
    following.edit(|view| (view.id, view.is_leader) = (id("n2"), false));
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let builder = autopilot_for(leading.clone(), application.clone());
    let leads = builder.start(TERM).await;
    seconds(1).await;
    let watches =
        autopilot_for(following.clone(), application.clone()).reconciliation(false).start(TERM).await;
    assert_eq!(watches.state().servers.len(), 4, "it watches");
    leads.cordon("n4", "bad disk").await.unwrap();
    let refused = watches.cordon("n2", "").await.unwrap_err();
    let not_leader = RequestError::Cluster(ClusterError::NotLeader { leader: Some(id("n1")) });
    assert_eq!(refused, OverrideError::Request(not_leader));
    seconds(15).await;
    leads.stop().await;
    leading.edit(|view| view.term = Term(2));
    let next = builder.start(Term(2)).await;
    assert_eq!(next.last_overrides().cordoned.keys().collect::<Vec<_>>(), [&id("n4")]);
    next.stop().await;
    // One that was started a moment before it leads knows what was ordered until then.
    following.edit(|view| view.is_leader = true);
    seconds(3).await;
    assert_eq!(watches.last_overrides().cordoned.keys().collect::<Vec<_>>(), [&id("n4")]);
    watches.stop().await;
}

#[tokio::test(start_paused = true)]
async fn what_happened_under_an_earlier_leader_is_as_old_as_it_is() {
    let cluster = cluster(&["n1", "n2", "n3"], &["n4", "n5"]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4", "n5"]);
    let mut config = Config::default();
    (config.removal.budget, config.removal.window) = (1, Duration::from_secs(600));
    application.set_config(Some(config));
    let dies = |server: &str| {
        application.status(server, NodeStatus::Failed);
        cluster.silent(server, Duration::from_secs(60));
    };
    let builder = autopilot_for(cluster.clone(), application.clone());
    let autopilot = builder.start(TERM).await;
    autopilot.cordon("n5", "").await.unwrap();
    dies("n4");
    seconds(540).await;
    assert_eq!(cluster.ids().len(), 4);
    autopilot.stop().await;
    cluster.edit(|view| view.term = Term(2));
    let next = builder.start(Term(2)).await;
    dies("n5");
    seconds(120).await;
    assert_eq!(cluster.ids().len(), 3, "the budget is free again ten minutes after the removal");
    let age = next.now().since(next.last_overrides().cordoned[&id("n5")].at);
    assert!(age > Duration::from_secs(640), "the order was given {age:?} ago");
    next.stop().await;
}

/// Machines that come and go under new names leave room for orders about others.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn orders_about_removed_servers_end_when_those_are_forgotten() {
    let names: Vec<String> = (0..History::TOMBSTONES_MAX + 9).map(|number| format!("old{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let (cluster, application) = (cluster(&["n1"], &names), FakeApplication::knowing(&["n1"]));
    let builder = autopilot_for(cluster.clone(), application.clone()).reconciliation(false);
    let autopilot = builder.start(TERM).await;
    autopilot.cordon("new", "not before its disk is checked").await.unwrap();
    for name in names {
        autopilot.drain(name, "scaled down").await.unwrap();
        autopilot.remove_server(name).await.unwrap();
        sleep(Duration::from_millis(1)).await;
    }
    let hand = autopilot.last_overrides();
    assert_eq!((hand.cordoned.len(), hand.drained.len()), (1, History::TOMBSTONES_MAX));
    assert!(!hand.drained.contains_key(&id("old8")) && hand.drained.contains_key(&id("old9")));
    let lifted = autopilot.audit().await.unwrap().iter().filter(|e| e.what == EventKind::Undrained).count();
    assert_eq!(lifted, 9, "and that is told");
    seconds(3).await;
    autopilot.stop().await;
    cluster.edit(|view| view.term = Term(2));
    let next = builder.start(Term(2)).await;
    assert_eq!(next.last_overrides().drained.len(), History::TOMBSTONES_MAX);
    let told = next.audit().await.unwrap();
    assert!(told.iter().all(|event| event.what != EventKind::DrainDone), "the first leader has told");
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_pause_is_told_also_if_an_order_comes_first() {
    let application = FakeApplication::knowing(&["n1", "n2"]);
    let autopilot = autopilot_for(cluster(&["n1"], &["n2"]), application).start(TERM).await;
    autopilot.pause(Duration::from_secs(1), "").await.unwrap();
    sleep(Duration::from_millis(1_500)).await;
    autopilot.cordon("n2", "").await.unwrap();
    let audit = autopilot.audit().await.unwrap();
    let kinds: Vec<_> = audit.iter().map(|event| event.what).collect();
    assert_eq!(kinds, [EventKind::Paused, EventKind::Resumed, EventKind::Cordoned]);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn who_made_room_for_a_newcomer_is_not_forgotten_although_that_one_could_not_be_added() {
    let cluster = cluster(&["n1", "n2", "n3"], &["n4"]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let builder = autopilot_for(cluster.clone(), application.clone()).reconciliation(false);
    let autopilot = builder.start(TERM).await;
    let error = autopilot.add_server("", "n4.test:8300").await.unwrap_err();
    assert!(matches!(error, AddServerError::PartlyDone { .. }), "{error}");
    autopilot.stop().await;
    cluster.edit(|view| view.term = Term(2));
    let next = builder.start(Term(2)).await;
    let stones = next.tombstones().await.unwrap();
    assert_eq!(stones.iter().map(|stone| &stone.id).collect::<Vec<_>>(), [&id("n4")]);
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_leaves_is_replaced_where_it_is_missed_and_stays_where_nobody_can() {
    let cluster = cluster(&["n1", "n2", "n3"], &["n4"]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let autopilot = autopilot_for(cluster.clone(), application.clone()).start(TERM).await;
    autopilot.cordon("n4", "").await.unwrap();
    cluster.silent("n3", Duration::from_secs(5));
    application.status("n3", NodeStatus::Failed);
    let needed = Reason::QuorumAfter { healthy: 1, quorum: 2 };
    let stays = LeaveResponse::Needed { reason: needed, soon: false };
    assert_eq!(autopilot.leave("n2").await.unwrap(), stays);
    assert_eq!(cluster.performed(), []);
    autopilot.uncordon("n4").await.unwrap();
    assert_eq!(autopilot.leave("n2").await.unwrap(), LeaveResponse::Left);
    assert_eq!(cluster.voters(), [id("n1"), id("n3"), id("n4")], "without a probation");
    assert_eq!(autopilot.leave("n2").await.unwrap(), LeaveResponse::Left, "asking again changes nothing");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_leaves_is_not_given_leadership_back_unless_it_stays() {
    let cluster = cluster(&["n1", "n2", "n3"], &[]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
    let autopilot = autopilot_for(cluster.clone(), application).start(TERM).await;
    assert_eq!(autopilot.leave("n1").await.unwrap(), LeaveResponse::Leads);
    let held_back =
        || autopilot.last_overrides().blocked_by(&id("n1"), autopilot.now()).map(|reason| reason.code());
    assert_eq!(held_back(), Some("leaving"));
    autopilot.cancel_leave("n1").await.unwrap();
    assert_eq!((held_back(), cluster.performed().len()), (None, 0));
    autopilot.stop().await;
}
