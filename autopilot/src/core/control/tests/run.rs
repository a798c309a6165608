//! When a run updates, reconciles and probes, and what it counts.

use super::*;
use crate::core::{Mode, Trigger};
use crate::model::{ClusterError, MemberReport, NodeStatus, PlannedStep, Step};
use crate::promoter::{Requirements, StablePromoter};

#[test]
fn first_round_waits_for_the_view_the_state_machine_and_the_voters() {
    let is_complete = |has_caught_up, edit: fn(&mut Inputs)| {
        let situation = cluster(3, 1).with(edit);
        let state = situation.state(&StablePromoter);
        run_in(&situation).is_first_round_complete(&situation.inputs.view, &state, has_caught_up)
    };
    let (caught_up, lagging) = (true, false);
    assert!(is_complete(caught_up, |_| ()));
    assert!(!is_complete(lagging, |_| ()));

    assert!(!is_complete(caught_up, |it| it.view.term = Term(2)), "the view is from before the election");
    assert!(!is_complete(caught_up, |it| it.view.leader = None));
    assert!(is_complete(lagging, |it| it.view.term = Term(4)), "the term is over");
    assert!(is_complete(lagging, |it| it.view.is_leader = false), "another server leads");

    assert!(!is_complete(caught_up, |it| stats(it, "n4").last_contact = None));
    assert!(!is_complete(caught_up, |it| stats(it, "n3").last_term = Term(0)));
    assert!(is_complete(caught_up, |it| stats(it, "n4").last_term = Term(0)), "a non-voter may lag");

    let wait = |update_interval| Run::new(Term(3), NOW, update_interval, SECOND).first_round_wait();
    assert_eq!(wait(MS * 100), MS * 50);
    assert_eq!(wait(SECOND), MS * 400);
}

#[test]
fn faulty_leader_and_returned_server_bring_an_update_forward() {
    let faulty = || cluster(3, 0).report("n1", MemberReport::not_ready("hung"));
    let returned =
        cluster(2, 1).recovered("n3").with(|it| it.history.removed(&id("n3"), true, &for_silence(NOW)));
    for (situation, plan, expected) in [
        (faulty(), deferring(Action::Transfer, Reason::NextRound), Some((MS * 5, Trigger::Repair))),
        (faulty(), deferring(Action::Transfer, Reason::NoSuccessor), None),
        (
            cluster(3, 0).config(|it| it.removal.swap = false),
            deferring(Action::Transfer, Reason::NextRound),
            None,
        ),
        (returned, Plan::default(), Some((MS * 100, Trigger::Return))),
    ] {
        let state = situation.state(&StablePromoter);
        assert_eq!(run_in(&situation).early_update(&state, &plan, &Overrides::default(), NOW), expected);
    }
}

#[test]
fn extra_update_comes_when_a_doubt_or_a_wait_ends() {
    let failed = |it: Situation, millis| silent(it.failed("n3").healthy_for("n3", MS), "n3", millis);
    let joining = |seconds| {
        let situation = cluster(3, 1).failed("n4").healthy_for("n4", SECOND * seconds);
        situation.with(|it| it.history.servers.get_mut(&id("n4")).unwrap().proven = false)
    };
    let sampled = |situation: Situation, millis: u32| {
        situation.with(|it| {
            let history = it.history.servers.get_mut(&id("n3")).unwrap();
            (history.samples, history.sampled_at) = (1, Some(NOW - MS * millis));
        })
    };
    let cases = [
        (cluster(3, 1), None),
        (failed(cluster(3, 1), 500), Some(MS * 1_500)),
        (failed(cluster(3, 1), 2_000), None),
        (held(failed(cluster(3, 1), 2_000), "n3"), Some(SECOND * 15 - MS)),
        // It responds, and would be hung by then.
        (failed(cluster(3, 1), 10), Some(SECOND * 10 - MS)),
        // A suspect needs a second sample.
        (silent(cluster(3, 1), "n3", 2_999), Some(SECOND)),
        (silent(cluster(3, 1), "n3", 3_000), None),
        // An update that is too early for that sample does not cancel it.
        (sampled(silent(cluster(3, 1), "n3", 3_000), 200), Some(MS * 800)),
        (silent(cluster(3, 0), "n3", 2_999), None),
        (cluster(3, 1).healthy_for("n4", SECOND * 7), Some(SECOND * 3)),
        (joining(0), Some(MS * 100)),
        (joining(8), Some(SECOND)),
        (cluster(3, 1).failed("n4"), None),
    ];
    for (row, (situation, delay)) in cases.into_iter().enumerate() {
        let (mut run, mut round) = (run_in(&situation), situation.round(&StablePromoter));
        let (plan, overrides) = (&Plan::default(), &situation.inputs.overrides);
        run.decided(&mut round);
        assert_eq!(run.extra_update(&round.state, plan, overrides), delay.map(|it| NOW + it), "row {row}");
        run.check_repair(&round.state, plan, overrides, NOW + delay.unwrap_or_default());
        assert_eq!(run.extra_update(&round.state, plan, overrides), None, "row {row}");
    }
}

#[test]
fn step_is_due_unless_it_was_deferred_or_the_last_update_failed() {
    let situation = cluster(3, 1).failed("n3");
    let (state, plan) = (situation.state(&StablePromoter), deferring(Action::Demote, Reason::NextRound));
    let next = |run: &Run| run.extra_update(&state, &plan, &Overrides::default());
    let mut run = run_in(&situation);
    for (deferred, expected) in [("n2", None), ("n3", Some(NOW))] {
        run.record_deferral(Some(&Step::Demote { id: id(deferred) }));
        assert_eq!(next(&run), expected);
    }
    run.check_repair(&state, &plan, &Overrides::default(), NOW + MS);
    assert_eq!(next(&run), None);
    run.reconcile_soon(NOW + MS);
    assert_eq!(next(&run), Some(NOW + MS * 101));
}

#[test]
fn approved_restart_postpones_reconciliation_for_one_and_a_half_intervals() {
    let down_for = |seconds| cluster(3, 1).failed("n3").healthy_for("n3", SECOND * seconds);
    for (situation, mode) in [
        (held(down_for(14), "n3"), Mode::Watch),
        (held(down_for(15), "n3"), Mode::Reconcile),
        (held(down_for(14), "n3").config(|it| it.removal.swap = false), Mode::Reconcile),
        (down_for(14), Mode::Reconcile),
    ] {
        let mut run = run_in(&situation);
        run.check_repair(
            &situation.state(&StablePromoter),
            &Plan::default(),
            &situation.inputs.overrides,
            NOW,
        );
        assert_eq!([run.mode(NOW), run.mode(NOW + SECOND * 2)], [mode, Mode::Reconcile]);
    }
}

#[test]
fn periodic_probe_may_be_half_an_update_early() {
    let mut run = Run::new(Term(3), NOW, SECOND * 2, SECOND * 10);
    assert_eq!([8, 9, 17, 18].map(|second| run.probe_due(NOW + SECOND * second)), [false, true, false, true]);
}

#[test]
fn end_of_a_hold_must_be_stored() {
    let up = held(cluster(3, 0), "n3");
    let down = up.clone().failed("n3").status("n3", NodeStatus::Alive);
    let (mut run, mut overrides) = (run_in(&up), up.inputs.overrides.clone());
    let ended = [&up, &down, &up].map(|it| run.end_holds(&mut overrides, &it.state(&StablePromoter)));
    assert_eq!((ended, run.has_unstored_promise()), ([vec![], vec![], vec![id("n3")]], true));
}

#[test]
fn optional_transfers_count_for_twenty_minutes() {
    let mut run = run_in(&cluster(3, 0));
    let optional = || Reason::Outlier { leader: id("n1"), why: String::new() };
    for (second, reason) in [(0, optional()), (1, optional()), (1_200, optional()), (1_200, Reason::Draining)]
    {
        let planned = PlannedStep { step: Step::Transfer { id: id("n2") }, reason };
        run.count_optional_transfer(&planned, NOW + SECOND * second);
    }
    assert_eq!(observe(&mut run, &cluster(3, 0)).evidence.transfers, [NOW + SECOND, NOW + SECOND * 1_200]);
}

#[test]
fn timers_restart_after_more_than_three_update_intervals() {
    for (gap, restarts) in [(6_000, false), (6_001, true)] {
        let mut run = run_in(&cluster(3, 0).with(|it| it.history.last_state_at = Some(NOW - MS * gap)));
        assert_eq!(observe(&mut run, &cluster(3, 0)).history.first_state_at.is_none(), restarts);
    }
}

#[test]
fn demotion_and_removal_of_a_server_count_once() {
    for situation in [cluster(5, 0), cluster(5, 0).failed("n4")] {
        let mut run = run_in(&situation);
        run.removed(&id("n5"), true, &for_silence(NOW));
        run.performed(&Step::Demote { id: id("n4") }, &for_silence(NOW));
        run.removed(&id("n4"), false, &for_silence(NOW));
        assert_eq!(run.history.removals, [NOW, NOW]);
    }
}

#[test]
fn cool_down_that_has_just_ended_prolongs_no_other() {
    let (mut run, error) = (run_in(&cluster(3, 0)), ClusterError::Unsupported { what: "demote" });
    run.failed(NOW - SECOND * 20, &Step::Demote { id: id("n2") }, &error);
    run.failed(NOW, &Step::Demote { id: id("n3") }, &error);
    assert_eq!(observe(&mut run, &cluster(3, 0)).cool_downs[0].until, NOW + SECOND * 20);
}

#[test]
fn first_capacity_needs_this_term_and_a_committed_configuration() {
    for (term, is_committed, is_known) in [(3, true, true), (4, true, false), (3, false, false)] {
        let mut inputs = cluster(3, 0).inputs;
        (inputs.view.term, inputs.view.configuration_committed) = (Term(term), is_committed);
        let (mut run, round) = (run_in(&cluster(3, 0)), cluster(3, 0).round(&StablePromoter));
        let capacity = run.track(&inputs, &round, &Requirements::default());
        assert_eq!(capacity.is_some(), is_known);
    }
}
