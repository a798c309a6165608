//! Tests of the timers and cool-downs of a run.

use super::*;
use crate::core::control::cool_downs::COOL_DOWNS_MAX;
use crate::model::{Actor, ClusterError, Config, KnownServer, Performed, Plan, Reason, Step};
use crate::promoter::StablePromoter;
use crate::testing::Situation;

const SECOND: Duration = Duration::from_secs(1);

fn run_at(now: Time) -> Run {
    Run::new(Term(3), now, SECOND * 2, SECOND * 10)
}

fn gathered(situation: &Situation) -> Gathered {
    Gathered {
        view: situation.inputs.view.clone(),
        capabilities: Capabilities::default(),
        fetched: None,
        witnesses: BTreeMap::new(),
        overrides: Overrides::default(),
        reconciliation_enabled: true,
    }
}

fn run_round(run: &mut Run, situation: &Situation, now: Time) -> Round {
    let known = situation.inputs.known.servers.values().cloned().collect();
    run.record_responses(now, Some(Some(Config::default())), Ok(known));
    let round = Round::decide(&run.observe(now, Mode::Reconcile, gathered(situation)), &StablePromoter);
    run.history = round.history.clone();
    round
}

#[test]
fn busy_time_does_not_count_as_pause() {
    let (situation, start) = (Situation::new("a").nonvoter("b"), Time::from_millis(5));
    for (busy, promotes) in [(8, true), (1, false)] {
        let mut run = run_at(start);
        run_round(&mut run, &situation, start);
        run_round(&mut run, &situation, start + SECOND * 5);
        run.was_busy(SECOND * busy);
        let round = run_round(&mut run, &situation, start + SECOND * 14);
        assert_eq!(round.plan.step.is_some(), promotes, "{busy}: {:?}", round.plan);
    }
}

#[test]
fn failing_steps_do_not_starve_others() {
    let situation = Situation::new("a").nonvoter("b").nonvoter("c").nonvoter("d");
    let mut now = Time::ZERO + SECOND * 7_200;
    let mut run = run_at(now);
    run.history = situation.inputs.history.clone();
    let error = ClusterError::Unavailable { reason: String::from("no response") };
    for _ in 0..6 {
        let step = run_round(&mut run, &situation, now).plan.step.unwrap().step;
        if step.id().as_str() == "d" {
            return;
        }
        run.failed(now, &step, &error);
        for _ in 0..5 {
            now = now + SECOND * 2;
            run.observe(now, Mode::Watch, gathered(&situation));
            run.history = situation.inputs.history.clone();
        }
    }
    panic!("d was never chosen: {:?}", run.cool_downs);
}

#[test]
fn cool_downs_are_bounded_and_expire_independently() {
    let mut run = run_at(Time::ZERO);
    let error = ClusterError::Unavailable { reason: String::from("no response") };
    let step = |number: usize| Step::Demote { id: format!("n{number}").as_str().into() };
    (0..COOL_DOWNS_MAX + 6).for_each(|number| run.failed(Time::ZERO, &step(number), &error));
    assert_eq!(run.cool_downs.all().len(), COOL_DOWNS_MAX);
    let wait = |run: &Run, number| {
        run.cool_downs
            .all()
            .iter()
            .find(|cool_down| cool_down.step == step(number))
            .map(|cool_down| cool_down.until.since(Time::ZERO))
    };
    assert_eq!((wait(&run, 5), wait(&run, 6)), (None, Some(SECOND * 80)));
    let why = Reason::Requested;
    let (at, term, by) = (Time::ZERO, Term(3), &Actor::AUTOPILOT);
    run.performed(&step(1_000), &Performed { at, term, by, why: &why, index: None, incarnation: None });
    assert_eq!(wait(&run, 6), Some(SECOND * 80), "another step's success must not end the cool-down");
    run.failed(Time::ZERO + SECOND * 10_000, &step(6), &error);
    assert_eq!(wait(&run, 6), Some(SECOND * 10_020));
    assert_eq!(run.cool_downs.all().len(), 1);
}

#[test]
fn plan_is_outdated_after_one_update_interval() {
    let run = run_at(Time::ZERO);
    let plan = Plan { at: Time::ZERO + SECOND, ..Plan::default() };
    assert!(!run.is_outdated(&plan, Time::ZERO + SECOND * 3));
    assert!(run.is_outdated(&plan, Time::ZERO + SECOND * 4));
}

#[test]
fn known_servers_survive_errors_for_three_rounds() {
    let mut run = run_at(Time::ZERO);
    run.record_responses(Time::ZERO, None, Ok(vec![KnownServer::alive("a", "a:1")]));
    run.record_responses(Time::ZERO + SECOND * 6, None, Err(String::from("unavailable")));
    assert_eq!((run.known().servers.len(), run.known().error.as_deref()), (1, Some("unavailable")));
    run.record_responses(Time::ZERO + SECOND * 7, None, Err(String::from("unavailable")));
    assert_eq!(run.known().servers.len(), 0);
}
