//! Exporting the ledger, and importing it on the next leader.

use std::ops::RangeInclusive;
use std::time::Duration;

use autopilot::core::{History, Inputs, Round};
use autopilot::internals::Run;
use autopilot::ledger::{Ledger, LedgerError};
use autopilot::promoter::Requirements;
use autopilot::testing::Situation;
use autopilot::{Config, LogIndex, NodeStatus, StablePromoter, Step, Term, Time};

use crate::support::id;
use crate::support::promoters::Requiring;
use crate::support::rounds::{INTERVAL, three_with_standby};

fn exported(situation: &Situation) -> Ledger {
    let round = situation.round(&StablePromoter);
    let inputs = &situation.inputs;
    Ledger::new(&round.state, round.history.clone(), &inputs.overrides, &Config::default(), inputs.now)
}

/// A leader of the next term, whose clock has just started.
fn next_leader(situation: &Situation) -> Situation {
    situation.clone().with(|inputs| {
        inputs.history = History::default();
        inputs.overrides = autopilot::Overrides::default();
        inputs.now = Time::from_millis(5);
        inputs.term = Term(4);
        inputs.view.term = Term(4);
    })
}

// Progress through probation survives an election.
#[test]
fn next_leader_restores_health_history() {
    let ledger = exported(&three_with_standby().cordoned("n2").failed("n3"));
    let ledger = Ledger::decode(&ledger.encode()).unwrap();
    let mut next = next_leader(&three_with_standby());
    assert_eq!(next.round(&StablePromoter).plan.step, None, "without history, probation should apply");
    let imported = ledger.take_over(&next.inputs, Duration::from_secs(1), Duration::from_secs(1)).unwrap();
    assert_eq!(imported.refused, None);
    next.inputs.history = imported.history;
    next.inputs.overrides = imported.overrides;
    assert!(next.inputs.overrides.cordoned.contains_key(&id("n2")));
    let round = next.round(&StablePromoter);
    assert!(matches!(round.plan.step.unwrap().step, Step::Promote { .. }), "n4 has been healthy for an hour");
    assert_eq!(round.state.stable_size, Some(3));
    // A server that fails the new leader's first check restarts probation.
    let mut failing = next.clone().status("n4", NodeStatus::Failed);
    let memory = failing.round(&StablePromoter).history;
    failing = failing.status("n4", NodeStatus::Alive).with(|inputs| {
        inputs.history = memory;
        inputs.now = inputs.now + INTERVAL;
    });
    assert_eq!(failing.round(&StablePromoter).plan.step, None);
}

#[test]
fn late_ledger_replaces_the_guessed_stable_size() {
    let ledger = exported(&three_with_standby());
    let mut next = next_leader(&three_with_standby().voter("n5").voter("n6"));
    next.inputs.history = next.round(&StablePromoter).history;
    next.inputs.history.stable_size = Some(5);
    assert_eq!(
        ledger.take_over(&next.inputs, Duration::ZERO, Duration::ZERO).unwrap().history.stable_size,
        Some(3)
    );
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
    let foreign = ledger.take_over(&elsewhere.inputs, Duration::ZERO, Duration::ZERO).unwrap_err();
    assert_eq!(foreign, LedgerError::Foreign { members: 0, voters: 3 });
    // These ledgers belong to this cluster. Their health history is rejected, but overrides and tombstones are kept.
    let too_old = Ledger::AGE_MAX + Duration::from_secs(1);
    // The ledger must be from an earlier term (`not-earlier`), and not from a later configuration (`ahead`).
    let same_term = next.clone().with(|inputs| inputs.term = Term(3));
    let behind = next.clone().with(|inputs| inputs.view.configuration_index = LogIndex(899));
    for (inputs, age, code) in [
        (&next.inputs, too_old, "too-old"),
        (&same_term.inputs, Duration::ZERO, "not-earlier"),
        (&behind.inputs, Duration::ZERO, "ahead"),
    ] {
        let imported = ledger.take_over(inputs, age, age).unwrap();
        assert_eq!(imported.refused.as_ref().unwrap().code(), code);
        assert!(imported.history.servers.is_empty());
        assert!(imported.overrides.cordoned.contains_key(&id("n2")));
    }
}

#[test]
fn outdated_ledger_still_restores_limit_usage() {
    let mut leader = three_with_standby();
    let now = leader.inputs.now;
    leader.inputs.history.removals = [500, 90, 30].map(|seconds| now - Duration::from_secs(seconds)).to_vec();
    leader.inputs.history.voter_removed_at = Some(now - Duration::from_secs(5));
    leader.inputs.history.changes = vec![now - Duration::from_secs(5)];
    let ledger = exported(&leader);
    let next = next_leader(&three_with_standby());
    // What counts against the rate limits at this age: removals, a recent voter removal, and membership changes.
    let usage = |age: u64| {
        let imported =
            ledger.take_over(&next.inputs, Duration::from_secs(age), Duration::from_secs(age)).unwrap();
        assert_eq!(imported.refused.unwrap().code(), "too-old");
        (
            imported.history.removals.len(),
            imported.history.voter_removed_at.is_some(),
            imported.history.changes.len(),
        )
    };
    assert_eq!(usage(61), (3, false, 0));
    assert_eq!(usage(120), (2, false, 0), "one removal has left the window");
    assert_eq!(usage(1_000), (0, false, 0));
    // The ledger's age is known only to lie between these bounds.
    let unknown = ledger.take_over(&next.inputs, Duration::ZERO, Duration::MAX).unwrap().history;
    assert_eq!((unknown.removals.len(), unknown.changes.len()), (3, 1));
    assert!(unknown.voter_removed_at.is_some_and(|at| at <= next.inputs.now));
}

/// A ledger stored by the first release. Every later version must read it.
const STORED: &str = include_str!("../testdata/ledger/first.txt");

#[test]
fn ledger_from_first_release_is_readable() {
    let ledger = Ledger::decode(STORED.as_bytes()).unwrap();
    let imported = ledger
        .take_over(&next_leader(&three_with_standby()).inputs, Duration::from_secs(1), Duration::from_secs(1))
        .unwrap();
    assert_eq!(imported.refused, None);
    assert!(imported.overrides.cordoned.contains_key(&id("n2")));
    assert!(imported.history.servers[&id("n1")].healthy);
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

// The stored ledger may list outdated voters: it is stored only after a reconciliation, and storing may fail.
#[test]
fn overrides_survive_while_any_ledger_voter_remains() {
    let two = exported(&Situation::new("n1").voter("n2").cordoned("n1"));
    let one_left = next_leader(&Situation::new("n1"));
    let imported = two.take_over(&one_left.inputs, Duration::ZERO, Duration::ZERO).unwrap();
    assert!(
        imported.refused.is_none() && imported.overrides.cordoned.contains_key(&id("n1")),
        "{imported:?}"
    );
    let three = exported(&three_with_standby().cordoned("n2"));
    let replaced = next_leader(&Situation::new("x1").voter("x2").voter("n3"));
    let imported = three.take_over(&replaced.inputs, Duration::ZERO, Duration::ZERO).unwrap();
    assert_eq!(imported.refused, Some(LedgerError::Foreign { members: 1, voters: 3 }));
    assert!(imported.overrides.cordoned.contains_key(&id("n2")));
    assert!(imported.history.servers.is_empty(), "the health history should be rejected");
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
    // The seconds that remain of the pause, for a ledger of this age.
    let left = |age: u64| {
        let imported =
            ledger.take_over(&next.inputs, Duration::from_secs(age), Duration::from_secs(age)).unwrap();
        imported.overrides.paused.map(|pause| pause.until.since(next.inputs.now).as_secs())
    };
    assert_eq!([left(0), left(50), left(90), left(1_000)], [Some(90), Some(40), None, None]);
    // If the ledger's age is uncertain, no override expires early.
    let unknown = Ledger::AGE_MAX + Duration::from_secs(1);
    let imported = ledger.take_over(&next.inputs, Duration::ZERO, unknown).unwrap();
    assert_eq!(imported.overrides.paused.unwrap().until.since(next.inputs.now).as_secs(), 90);
    assert_eq!(
        imported.refused,
        Some(LedgerError::TooOld { age: unknown }),
        "the health history should be rejected"
    );
}

/// Returns the first inputs of the next leader.
fn take_over(situation: &Situation, ledger: &Ledger, age: RangeInclusive<Duration>) -> Inputs {
    let mut inputs = Inputs { now: situation.inputs.now, ..next_leader(situation).inputs };
    let ledger = Ledger::decode(&ledger.encode()).unwrap();
    Run::new(inputs.term, inputs.now, INTERVAL, INTERVAL).import(&ledger, age, &mut inputs).unwrap();
    inputs
}

#[test]
fn time_of_an_override_includes_an_outage_of_all_servers() {
    let (situation, outage) = (three_with_standby().cordoned("n2"), Duration::from_secs(600));
    let inputs = take_over(&situation, &exported(&situation), Duration::ZERO..=outage);
    let given = |it: &Inputs| it.overrides.cordoned[&id("n2")].at;
    assert_eq!(given(&inputs) + outage, given(&situation.inputs));
}

#[test]
fn election_does_not_restart_a_replacement_that_cannot_be_undone() {
    let promoter = Requiring(Requirements::default().with_voters(3));
    let like_etcd = |it: Situation| {
        it.failed("n3")
            .with(|inputs| (inputs.capabilities.atomic, inputs.capabilities.demotion) = (false, false))
    };
    let before = like_etcd(three_with_standby());
    let (mut round, inputs) = (before.round(&promoter), &before.inputs);
    let mut run = Run::new(inputs.term, inputs.now, INTERVAL, INTERVAL);
    run.track(inputs, &round, &promoter.0);
    run.decided(&mut round);
    let ledger = run.export(&round.state, &inputs.overrides, &Config::default(), inputs.now);
    let after = like_etcd(Situation::new("n1").voter("n2").voter("n3").voter("n4"));
    for (age, is_removed) in [(INTERVAL, true), (Ledger::AGE_MAX * 2, false)] {
        let inputs = take_over(&after, &ledger, age..=age);
        let plan = Round::decide(&inputs, &promoter).plan;
        assert_eq!(plan.step.is_some(), is_removed, "{plan:?}");
    }
}
