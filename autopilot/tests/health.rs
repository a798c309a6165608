//! Health hysteresis, flapping, suspension, failure tolerance, and the ledger that passes to the next leader.

use std::time::Duration;

use autopilot::core::{History, Inputs, Round};
use autopilot::ledger::{Ledger, LedgerError};
use autopilot::plan::{Action, Verdict};
use autopilot::testing::Situation;
use autopilot::{
    Config, EventKind, HealthReason, LogIndex, NodeStatus, Promoter, ServerState, StablePromoter, Step, Term,
    Time,
};

use crate::support::id;
use crate::support::rounds::{INTERVAL, decision, observe, three_with_standby};

// consul#7348
#[test]
fn two_of_three_late_heartbeats_make_server_unhealthy() {
    let mut situation = three_with_standby();
    let late = observe(&mut situation, "n4", 300, INTERVAL);
    assert!(late.health.healthy);
    assert_eq!(late.health.doubts[0].code(), "last-contact");
    assert!(!observe(&mut situation, "n4", 300, INTERVAL).health.healthy);
    // Recovery takes two good samples out of three.
    let better = observe(&mut situation, "n4", 10, INTERVAL);
    assert_eq!(better.health.reasons, [HealthReason::RecentMisses { bad: 2, of: 3, limit: 2 }]);
    assert!(observe(&mut situation, "n4", 10, INTERVAL).health.healthy);
    // Under the reference rules, every sample decides.
    let mut plain = three_with_standby().config(|config| *config = Config::reference());
    assert!(!observe(&mut plain, "n4", 300, INTERVAL).health.healthy);
    assert!(observe(&mut plain, "n4", 10, INTERVAL).health.healthy);
}

#[test]
fn rapid_rounds_count_as_one_sample() {
    let mut situation = three_with_standby();
    for _ in 0..10 {
        let state = observe(&mut situation, "n4", 300, Duration::from_millis(50));
        assert!(state.health.healthy, "{:?}", state.health);
    }
    assert!(!observe(&mut situation, "n4", 300, INTERVAL).health.healthy);
}

#[test]
fn suspect_server_is_not_promoted() {
    let mut situation = three_with_standby();
    situation.inputs.view.stats.get_mut(&id("n4")).unwrap().last_contact = Some(Duration::from_millis(300));
    situation.inputs.mode = autopilot::core::Mode::Reconcile;
    let round = situation.round(&StablePromoter);
    assert!(round.state.servers[&id("n4")].health.healthy);
    assert_eq!(decision(&round, "n4", Action::Promote).reason.code(), "last-contact");
}

#[test]
fn recovery_uses_stricter_thresholds() {
    let healthy = observe(&mut three_with_standby(), "n4", 190, INTERVAL);
    assert!(healthy.health.healthy && healthy.health.doubts.is_empty());
    let mut situation = three_with_standby();
    observe(&mut situation, "n4", 300, INTERVAL);
    observe(&mut situation, "n4", 300, INTERVAL);
    for _ in 0..5 {
        let state = observe(&mut situation, "n4", 190, INTERVAL);
        assert!(!state.health.healthy, "190 ms is too close to the limit of 200 ms");
    }
    for _ in 0..2 {
        observe(&mut situation, "n4", 150, INTERVAL);
    }
    assert!(observe(&mut situation, "n4", 150, INTERVAL).health.healthy);
    let limit = |percent: u32| {
        let mut situation = three_with_standby().config(|config| config.health.recovery_percent = percent);
        observe(&mut situation, "n4", 300, INTERVAL);
        observe(&mut situation, "n4", 300, INTERVAL);
        situation.inputs.view.stats.get_mut(&id("n4")).unwrap().last_index = LogIndex(850);
        observe(&mut situation, "n4", 0, INTERVAL).health.reasons[0].code()
    };
    assert_eq!((limit(50), limit(75)), ("trailing-logs", "recent-misses"));
}

#[test]
fn application_failure_report_applies_immediately() {
    let mut situation = three_with_standby();
    situation = situation.status("n4", NodeStatus::Failed);
    assert_eq!(observe(&mut situation, "n4", 0, INTERVAL).health.reasons[0].code(), "not-alive");
}

#[test]
fn flapping_server_waits_before_promotion() {
    let mut situation = three_with_standby();
    let mut flapping = None;
    for _ in 0..3 {
        situation = situation.status("n4", NodeStatus::Failed);
        observe(&mut situation, "n4", 0, INTERVAL);
        situation = situation.status("n4", NodeStatus::Alive);
        flapping = observe(&mut situation, "n4", 0, INTERVAL).flapping_until;
    }
    let until = flapping.expect("three failures within seconds count as flapping");
    assert!(until > situation.inputs.now + Duration::from_secs(100), "{until}");
    let soon = situation.clone().with(|inputs| {
        inputs.now = inputs.now + Duration::from_secs(30);
        inputs.memory.last_state_at = Some(inputs.now);
        inputs.mode = autopilot::core::Mode::Reconcile;
    });
    let round = soon.round(&StablePromoter);
    assert_eq!(round.plan.step, None, "flapping should block the promotion after probation");
    let blocked = round.state.servers[&id("n4")].blocked_by.clone().unwrap();
    assert_eq!((blocked.code(), blocked.earliest), ("flapping", Some(until)));
    let later = soon.with(|inputs| {
        inputs.now = until;
        inputs.memory.last_state_at = Some(until);
    });
    assert!(matches!(later.round(&StablePromoter).plan.step.unwrap().step, Step::Promote { .. }));
}

#[test]
fn leadership_loss_does_not_count_as_flapping() {
    let mut situation = three_with_standby();
    for _ in 0..4 {
        situation.inputs.view.leader = None;
        situation.inputs.view.is_leader = false;
        observe(&mut situation, "n2", 0, INTERVAL);
        situation.inputs.view.leader = Some(id("n1"));
        situation.inputs.view.is_leader = true;
        observe(&mut situation, "n2", 0, INTERVAL);
    }
    assert_eq!(situation.inputs.memory.servers[&id("n2")].flaps, 0);
}

/// A dead voter and a dead non-voter that are due for removal, and a standby that is due for promotion.
fn pending_cleanup() -> Situation {
    let situation = Situation::new("n1").voter("n2").voter("n3").voter("n4").voter("n5").nonvoter("n6");
    situation.nonvoter("n7").failed("n5").failed("n6").config(|config| config.removal.floor_from_size = false)
}

#[track_caller]
fn assert_removals_suspended(situation: &Situation) -> Round {
    let round = situation.round(&StablePromoter);
    for server in ["n5", "n6"] {
        let deferred = decision(&round, server, Action::Remove);
        assert_eq!(
            (deferred.verdict, deferred.reason.code()),
            (Verdict::Deferred, "suspended"),
            "{deferred}"
        );
    }
    assert!(
        matches!(round.plan.step.as_ref().unwrap().step, Step::Promote { .. }),
        "promotions should continue"
    );
    assert!(round.events.iter().any(|event| event.what == EventKind::Suspended));
    round
}

// etcd#6005 and others
#[test]
fn process_pause_or_clock_jump_suspends_removals() {
    let before = pending_cleanup().with(|inputs| inputs.memory.last_state_at = Some(inputs.now - INTERVAL));
    assert!(decision(&before.round(&StablePromoter), "n5", Action::Remove).reason.code() != "suspended");
    let paused = pending_cleanup().with(|inputs| {
        inputs.memory.last_state_at = Some(inputs.now - Duration::from_secs(7));
    });
    let round = assert_removals_suspended(&paused);
    let next = paused.clone().with(|inputs| {
        inputs.memory = round.memory.clone();
        inputs.now = inputs.now + INTERVAL;
    });
    assert_eq!(decision(&next.round(&StablePromoter), "n5", Action::Remove).reason.code(), "suspended");
    let over = paused.with(|inputs| {
        inputs.memory = round.memory.clone();
        inputs.now = inputs.now + Duration::from_secs(10);
        inputs.memory.last_state_at = Some(inputs.now - INTERVAL);
    });
    assert_ne!(decision(&over.round(&StablePromoter), "n5", Action::Remove).reason.code(), "suspended");
    let backwards = pending_cleanup()
        .with(|inputs| inputs.memory.last_state_at = Some(inputs.now + Duration::from_secs(1)));
    assert_removals_suspended(&backwards);
}

// A12, A15
#[test]
fn partitioned_leader_suspends_removals() {
    let mut situation = pending_cleanup();
    let silence = |inputs: &mut Inputs, ms| {
        for server in ["n2", "n3", "n4"] {
            inputs.view.stats.get_mut(&id(server)).unwrap().last_contact = Some(Duration::from_millis(ms));
        }
    };
    silence(&mut situation.inputs, 300);
    let partitioned = situation.round(&StablePromoter);
    assert_eq!(decision(&partitioned, "n6", Action::Remove).reason.code(), "suspended");
    silence(&mut situation.inputs, 10);
    situation.inputs.memory = partitioned.memory;
    situation.inputs.now = situation.inputs.now + INTERVAL;
    let healed = situation.round(&StablePromoter);
    assert!(healed.state.failure_tolerance > 0, "the quorum should be restored");
    assert_eq!(decision(&healed, "n5", Action::Remove).reason.code(), "suspended");
    // Most members become silent at once, but the voters do not.
    let mut many = Situation::new("n1").voter("n2").voter("n3");
    for number in 4..=10 {
        let server = format!("n{number}");
        many = many.nonvoter(&server);
        let inputs = &mut many.inputs;
        inputs.view.stats.get_mut(&id(&server)).unwrap().last_contact = Some(Duration::from_secs(9));
        inputs.memory.servers.get_mut(&id(&server)).unwrap().samples = 1;
    }
    let round = many.round(&StablePromoter);
    assert!(round.memory.suspended.is_some());
    assert_eq!(three_with_standby().round(&StablePromoter).memory.suspended, None);
}

struct Zones;

impl Promoter for Zones {
    fn name(&self) -> &str {
        "zones"
    }

    fn changes(&self, input: &autopilot::PromoterInput<'_>) -> autopilot::Changes {
        StablePromoter.changes(input)
    }

    fn failure_domain<'a>(&'a self, server: &'a ServerState) -> Option<&'a str> {
        server.meta.get("zone").map(String::as_str)
    }
}

#[test]
fn tolerance_is_reported_per_failure_domain() {
    let zones = |layout: &[(&str, &str)]| {
        let mut situation = Situation::new(layout[0].0).meta(layout[0].0, "zone", layout[0].1);
        for (server, zone) in &layout[1..] {
            situation = situation.voter(server).meta(server, "zone", zone);
        }
        situation
    };
    assert_eq!(three_with_standby().round(&StablePromoter).state.domain_tolerance, None);
    let spread = zones(&[("n1", "a"), ("n2", "b"), ("n3", "c")]).nonvoter("n4").meta("n4", "zone", "c");
    let state = spread.state(&Zones);
    let tolerance = state.domain_tolerance.unwrap();
    assert_eq!((tolerance.worst, tolerance.best, state.failure_tolerance), (1, 1, 1));
    assert!(tolerance.domains.values().all(|domain| domain.expendable));
    assert_eq!((tolerance.domains["c"].voters, tolerance.domains["c"].standbys), (1, 1));
    // Two of three in one zone: one server may fail, but not that zone.
    let state = zones(&[("n1", "a"), ("n2", "a"), ("n3", "b")]).state(&Zones);
    let tolerance = state.domain_tolerance.unwrap();
    assert_eq!((tolerance.worst, tolerance.best, state.failure_tolerance), (0, 1, 1));
    assert!(!tolerance.domains["a"].expendable && tolerance.domains["b"].expendable);
    let dead = zones(&[("n1", "a"), ("n2", "b"), ("n3", "c")]).failed("n3").state(&Zones);
    let tolerance = dead.domain_tolerance.unwrap();
    assert_eq!((tolerance.worst, tolerance.domains["c"].healthy_voters), (0, 0));
    // A11: a dead voter lowers the tolerance at once.
    assert_eq!(dead.failure_tolerance, 0);
    let stuck = zones(&[("n1", "a"), ("n2", "b"), ("n3", "c")]).failed("n3").failed("n2").nonvoter("n4");
    assert_eq!(
        stuck.state(&Zones).optimistic_failure_tolerance,
        0,
        "no promotion is possible without a quorum"
    );
}

fn exported(situation: &Situation) -> Ledger {
    let round = situation.round(&StablePromoter);
    let inputs = &situation.inputs;
    Ledger::export(&round.state, &round.memory, &inputs.hand, &Config::default(), inputs.now)
}

/// A leader of the next term, whose clock has just started.
fn next_leader(situation: &Situation) -> Situation {
    situation.clone().with(|inputs| {
        inputs.memory = History::default();
        inputs.hand = autopilot::Overrides::default();
        inputs.now = Time::from_millis(5);
        inputs.term = Term(4);
        inputs.view.term = Term(4);
    })
}

// Probation survives an election.
#[test]
fn next_leader_restores_health_history() {
    let ledger = exported(&three_with_standby().cordoned("n2").failed("n3"));
    let ledger = Ledger::decode(&ledger.encode()).unwrap();
    let mut next = next_leader(&three_with_standby());
    assert_eq!(next.round(&StablePromoter).plan.step, None, "without history, probation should apply");
    let takeover = ledger.import(&next.inputs, Duration::from_secs(1)).unwrap();
    assert_eq!(takeover.refused, None);
    (next.inputs.memory, next.inputs.hand) = (takeover.memory, takeover.hand);
    assert!(next.inputs.hand.cordoned.contains_key(&id("n2")));
    let round = next.round(&StablePromoter);
    assert!(matches!(round.plan.step.unwrap().step, Step::Promote { .. }), "n4 has been healthy for an hour");
    assert_eq!(round.state.stable_size, Some(3));
    // A server that fails the new leader's first check restarts probation.
    let mut failing = next.clone().status("n4", NodeStatus::Failed);
    let memory = failing.round(&StablePromoter).memory;
    failing = failing.status("n4", NodeStatus::Alive).with(|inputs| {
        inputs.memory = memory;
        inputs.now = inputs.now + INTERVAL;
    });
    assert_eq!(failing.round(&StablePromoter).plan.step, None);
}

#[test]
fn ledger_carries_flaps_and_removal_budget() {
    let mut flapper = three_with_standby();
    flapper.inputs.memory.removals = vec![flapper.inputs.now - Duration::from_secs(5); 5];
    for _ in 0..3 {
        flapper = flapper.status("n4", NodeStatus::Failed);
        observe(&mut flapper, "n4", 0, INTERVAL);
        flapper = flapper.status("n4", NodeStatus::Alive);
        observe(&mut flapper, "n4", 0, INTERVAL);
    }
    let ledger = exported(&flapper);
    let next = next_leader(&flapper);
    let takeover = ledger.import(&next.inputs, Duration::ZERO).unwrap();
    assert!(takeover.memory.servers[&id("n4")].flapping);
    assert_eq!(takeover.memory.removals.len(), 5);
    assert!(takeover.memory.removals.iter().all(|at| *at <= next.inputs.now));
}

#[test]
fn foreign_stale_or_corrupt_ledger_is_refused_with_reason() {
    let ledger = exported(&three_with_standby().cordoned("n2"));
    let next = next_leader(&three_with_standby());
    let bytes = ledger.encode();
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 1;
        assert!(Ledger::decode(&damaged).unwrap_err().is_unreadable(), "byte {at}");
        assert!(Ledger::decode(&bytes[..at]).unwrap_err().is_unreadable(), "truncated to {at}");
    }
    let elsewhere = next_leader(&Situation::new("x1").voter("x2").voter("x3"));
    let foreign = ledger.import(&elsewhere.inputs, Duration::ZERO).unwrap_err();
    assert_eq!(foreign, LedgerError::Foreign { members: 0, voters: 3 });
    // These ledgers belong to this cluster. Their health history is rejected, but overrides and tombstones are kept.
    let too_old = Ledger::AGE_MAX + Duration::from_secs(1);
    let same_term = next.clone().with(|inputs| inputs.term = Term(3));
    let behind = next.clone().with(|inputs| inputs.view.configuration_index = LogIndex(899));
    for (inputs, age, code) in [
        (&next.inputs, too_old, "too-old"),
        (&same_term.inputs, Duration::ZERO, "not-earlier"),
        (&behind.inputs, Duration::ZERO, "ahead"),
    ] {
        let takeover = ledger.import(inputs, age).unwrap();
        assert_eq!(takeover.refused.unwrap().code(), code);
        assert!(takeover.memory.servers.is_empty());
        assert!(takeover.hand.cordoned.contains_key(&id("n2")));
    }
}

#[test]
fn outdated_ledger_still_restores_limit_usage() {
    let mut leader = three_with_standby();
    let now = leader.inputs.now;
    leader.inputs.memory.removals = [500, 90, 30].map(|seconds| now - Duration::from_secs(seconds)).to_vec();
    leader.inputs.memory.voter_removed_at = Some(now - Duration::from_secs(5));
    leader.inputs.memory.changes = vec![now - Duration::from_secs(5)];
    let ledger = exported(&leader);
    let next = next_leader(&three_with_standby());
    let usage = |age: u64| {
        let takeover = ledger.import(&next.inputs, Duration::from_secs(age)).unwrap();
        assert_eq!(takeover.refused.unwrap().code(), "too-old");
        (
            takeover.memory.removals.len(),
            takeover.memory.voter_removed_at.is_some(),
            takeover.memory.changes.len(),
        )
    };
    assert_eq!(usage(61), (3, false, 0));
    assert_eq!(usage(120), (2, false, 0), "one removal has left the window");
    assert_eq!(usage(1_000), (0, false, 0));
    let unknown = ledger.import_between(&next.inputs, Duration::ZERO, Duration::MAX).unwrap().memory;
    assert_eq!((unknown.removals.len(), unknown.changes.len()), (3, 1));
    assert!(unknown.voter_removed_at.is_some_and(|at| at <= next.inputs.now));
}

/// A ledger stored by the first release. Every later version must read it.
const STORED: &str = include_str!("../testdata/ledger/first.txt");

#[test]
fn ledger_from_first_release_is_readable() {
    let ledger = Ledger::decode(STORED.as_bytes()).unwrap();
    let takeover = ledger.import(&next_leader(&three_with_standby()).inputs, Duration::from_secs(1)).unwrap();
    assert_eq!(takeover.refused, None);
    assert!(takeover.hand.cordoned.contains_key(&id("n2")));
    assert!(takeover.memory.servers[&id("n1")].healthy);
    // Missing fields get their defaults, as fields added later will.
    let (_, body) = STORED.split_once('\n').unwrap();
    let mut shorter: serde_json::Value = serde_json::from_str(body).unwrap();
    for (group, field) in [("memory", "stable_size"), ("memory", "drained"), ("hand", "leaving")] {
        shorter[group].as_object_mut().unwrap().remove(field).unwrap();
    }
    let shorter: Ledger = serde_json::from_value(shorter).unwrap();
    assert_eq!(Ledger::decode(&shorter.encode()).unwrap(), shorter);
    // An unknown kind of override could forbid anything, so it is an error.
    let mut newer: serde_json::Value = serde_json::from_str(body).unwrap();
    newer["hand"]["frozen"] = serde_json::json!(["n1"]);
    assert!(serde_json::from_value::<Ledger>(newer).is_err());
}

// Voters can change after the last stored ledger: it is stored after a reconciliation, and storing may fail.
#[test]
fn overrides_survive_while_any_ledger_voter_remains() {
    let two = exported(&Situation::new("n1").voter("n2").cordoned("n1"));
    let one_left = next_leader(&Situation::new("n1"));
    let takeover = two.import(&one_left.inputs, Duration::ZERO).unwrap();
    assert!(takeover.refused.is_none() && takeover.hand.cordoned.contains_key(&id("n1")), "{takeover:?}");
    let three = exported(&three_with_standby().cordoned("n2"));
    let replaced = next_leader(&Situation::new("x1").voter("x2").voter("n3"));
    let takeover = three.import(&replaced.inputs, Duration::ZERO).unwrap();
    assert_eq!(takeover.refused, Some(LedgerError::Foreign { members: 1, voters: 3 }));
    assert!(takeover.hand.cordoned.contains_key(&id("n2")));
    assert!(takeover.memory.servers.is_empty(), "the health history should be rejected");
}

#[test]
fn timed_overrides_expire_by_ledger_age() {
    let mut situation = three_with_standby();
    situation.apply_override(autopilot::overrides::OverrideRequest::Pause {
        lasts: Duration::from_secs(90),
        why: String::new(),
    });
    let ledger = exported(&situation);
    let next = next_leader(&three_with_standby());
    let left = |age: u64| {
        let takeover = ledger.import(&next.inputs, Duration::from_secs(age)).unwrap();
        takeover.hand.paused.map(|pause| pause.until.since(next.inputs.now).as_secs())
    };
    assert_eq!([left(0), left(50), left(90), left(1_000)], [Some(90), Some(40), None, None]);
    // If the ledger's age is uncertain, no override expires early.
    let unknown = Ledger::AGE_MAX + Duration::from_secs(1);
    let takeover = ledger.import_between(&next.inputs, Duration::ZERO, unknown).unwrap();
    assert_eq!(takeover.hand.paused.unwrap().until.since(next.inputs.now).as_secs(), 90);
    assert_eq!(
        takeover.refused,
        Some(LedgerError::TooOld { age: unknown }),
        "the health history should be rejected"
    );
}
