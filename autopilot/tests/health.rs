//! Health hysteresis, flapping, failure tolerance and suspensions.

use std::time::Duration;

use autopilot::core::{Inputs, Round};
use autopilot::plan::{Action, Verdict};
use autopilot::testing::Situation;
use autopilot::{Config, EventKind, HealthReason, LogIndex, NodeStatus, StablePromoter, Step};

use crate::support::id;
use crate::support::promoters::Zoned;
use crate::support::rounds::{INTERVAL, decision, healthy, observe, three_with_standby};

// One late heartbeat must not make a server unhealthy (consul#7348).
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
    // Under the rules of hashicorp/raft-autopilot, every sample decides.
    let mut reference = three_with_standby().config(|config| *config = Config::reference());
    assert!(!observe(&mut reference, "n4", 300, INTERVAL).health.healthy);
    assert!(observe(&mut reference, "n4", 10, INTERVAL).health.healthy);
}

#[test]
fn recovery_uses_stricter_thresholds() {
    let near = observe(&mut three_with_standby(), "n4", 190, INTERVAL);
    assert!(near.health.healthy && near.health.doubts.is_empty());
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
        inputs.history.last_state_at = Some(inputs.now);
        inputs.mode = autopilot::core::Mode::Reconcile;
    });
    let round = soon.round(&StablePromoter);
    assert_eq!(round.plan.step, None, "flapping should block the promotion after the stabilization time");
    let blocked = round.state.servers[&id("n4")].blocked_by.clone().unwrap();
    assert_eq!((blocked.code(), blocked.earliest), ("flapping", Some(until)));
    let later = soon.with(|inputs| {
        inputs.now = until;
        inputs.history.last_state_at = Some(until);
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
    assert_eq!(situation.inputs.history.servers[&id("n2")].flaps, 0);
}

/// A dead voter and a dead non-voter that are due for removal, and a standby that is due for promotion.
fn pending_cleanup() -> Situation {
    let situation = healthy(5, 2);
    // The floor would keep the dead voter.
    situation.failed("n5").failed("n6").config(|config| config.removal.floor_from_size = false)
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
    assert_eq!(decision(&round, "n7", Action::Promote).reason.code(), "raises-quorum");
    let step = situation.clone().nonvoter("n8").round(&StablePromoter).plan.step.unwrap().step;
    assert!(matches!(step, Step::Promote { .. }), "promotions that raise the tolerance should continue");
    assert!(round.events.iter().any(|event| event.what == EventKind::Suspended));
    round
}

// After its own pause, a leader must not take the other servers for dead (etcd#6005 and others).
#[test]
fn process_pause_or_clock_jump_suspends_removals() {
    let before = pending_cleanup().with(|inputs| inputs.history.last_state_at = Some(inputs.now - INTERVAL));
    assert!(decision(&before.round(&StablePromoter), "n5", Action::Remove).reason.code() != "suspended");
    let paused = pending_cleanup().with(|inputs| {
        inputs.history.last_state_at = Some(inputs.now - Duration::from_secs(7));
    });
    let round = assert_removals_suspended(&paused);
    let next = paused.clone().with(|inputs| {
        inputs.history = round.history.clone();
        inputs.now = inputs.now + INTERVAL;
    });
    assert_eq!(decision(&next.round(&StablePromoter), "n5", Action::Remove).reason.code(), "suspended");
    let over = paused.with(|inputs| {
        inputs.history = round.history.clone();
        inputs.now = inputs.now + Duration::from_secs(10);
        inputs.history.last_state_at = Some(inputs.now - INTERVAL);
    });
    assert_ne!(decision(&over.round(&StablePromoter), "n5", Action::Remove).reason.code(), "suspended");
    let backwards = pending_cleanup()
        .with(|inputs| inputs.history.last_state_at = Some(inputs.now + Duration::from_secs(1)));
    assert_removals_suspended(&backwards);
}

// A partitioned leader sees all other servers as dead, and must not remove them.
// These are cases A12 and A15 of `tests/simulation/catalogue.md`.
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
    situation.inputs.history = partitioned.history;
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
        inputs.history.servers.get_mut(&id(&server)).unwrap().samples = 1;
    }
    let round = many.round(&StablePromoter);
    assert!(round.history.suspended.is_some());
    assert_eq!(three_with_standby().round(&StablePromoter).history.suspended, None);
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
    let state = spread.state(&Zoned(StablePromoter));
    let tolerance = state.domain_tolerance.unwrap();
    assert_eq!((tolerance.worst, tolerance.best, state.failure_tolerance), (1, 1, 1));
    assert!(tolerance.domains.values().all(|domain| domain.expendable));
    assert_eq!((tolerance.domains["c"].voters, tolerance.domains["c"].standbys), (1, 1));
    // Two of three in one zone: one server may fail, but not that zone.
    let state = zones(&[("n1", "a"), ("n2", "a"), ("n3", "b")]).state(&Zoned(StablePromoter));
    let tolerance = state.domain_tolerance.unwrap();
    assert_eq!((tolerance.worst, tolerance.best, state.failure_tolerance), (0, 1, 1));
    assert!(!tolerance.domains["a"].expendable && tolerance.domains["b"].expendable);
    let dead = zones(&[("n1", "a"), ("n2", "b"), ("n3", "c")]).failed("n3").state(&Zoned(StablePromoter));
    let tolerance = dead.domain_tolerance.unwrap();
    assert_eq!((tolerance.worst, tolerance.domains["c"].healthy_voters), (0, 0));
    // A dead voter lowers the tolerance at once.
    assert_eq!(dead.failure_tolerance, 0);
    let stuck = zones(&[("n1", "a"), ("n2", "b"), ("n3", "c")]).failed("n3").failed("n2").nonvoter("n4");
    assert_eq!(
        stuck.state(&Zoned(StablePromoter)).optimistic_failure_tolerance,
        0,
        "no promotion is possible without a quorum"
    );
}
