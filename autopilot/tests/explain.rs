//! Explanations of a server's status, dry-run plans, and the replay of recorded rounds.

use std::time::Duration;

use autopilot::core::{Inputs, Mode, Record, Round, replay};
use autopilot::error::ApplyError;
use autopilot::internals::explain;
use autopilot::plan::{DryRunPlan, Explanation, Topic};
use autopilot::testing::{Behaviour, FakeApplication, FakeCluster, Situation};
use autopilot::{Builder, Config, NodeStatus, StablePromoter, Step, Term};

use crate::support::fakes::{TERM, fakes, reference_fakes};
use crate::support::rounds::{promote, remove_failed};
use crate::support::{id, sleep_secs};

fn explained(situation: &Situation, server: &str) -> Explanation {
    let round = situation.round(&StablePromoter);
    explain(&round.state, &round.plan, &id(server)).unwrap()
}

fn facts_about(explanation: &Explanation, topic: Topic) -> Vec<(&'static str, &str)> {
    let facts = explanation.facts.iter().filter(|fact| fact.topic == topic);
    facts.map(|fact| (fact.reason.code(), fact.text.as_str())).collect()
}

#[test]
fn explanation_shows_when_probation_ends() {
    let situation = Situation::plain("n1").nonvoter("n2").healthy_for("n2", Duration::from_secs(4));
    let explanation = explained(&situation, "n2");
    assert_eq!(facts_about(&explanation, Topic::Health), [("healthy", "Healthy for 4.0s.")]);
    assert_eq!(
        facts_about(&explanation, Topic::Vote),
        [("probation", "Non-voter: probation, 6.0s left of 10.0s.")]
    );
    assert_eq!(facts_about(&explanation, Topic::Removal), [("not-dead", "No removal planned.")]);
    let vote = explanation.facts.iter().find(|fact| fact.topic == Topic::Vote).unwrap();
    assert_eq!(vote.earliest, Some(situation.inputs.now + Duration::from_secs(6)));
}

#[test]
fn explanation_lists_failed_checks_and_removal_blocker() {
    let situation =
        Situation::plain("n1").voter("n2").voter("n3").failed("n3").config(|config| config.min_quorum = 3);
    let explanation = explained(&situation, "n3");
    let health = facts_about(&explanation, Topic::Health);
    assert_eq!(health.iter().map(|(code, _)| *code).collect::<Vec<_>>(), ["not-alive", "last-contact"]);
    assert_eq!(health[0].1, "Failed: no response for 60.0s.");
    assert_eq!(
        facts_about(&explanation, Topic::Removal),
        [("min-quorum", "Not removed: would leave 2 voters, min_quorum is 3.")]
    );
    let text = explanation.to_string();
    assert!(text.contains("[min-quorum]") && text.contains("limit 200ms"), "{text}");
    let round = situation.round(&StablePromoter);
    assert_eq!(explain(&round.state, &round.plan, &id("n9")), None);
    assert_eq!(facts_about(&explained(&situation, "n1"), Topic::Vote), [("is-leader", "Leader and voter.")]);
}

#[test]
fn dry_run_lists_all_steps_and_waits() {
    let mut situation = Situation::plain("n1").voter("n2").voter("n3").failed("n3");
    situation = situation.nonvoter("n4").healthy_for("n4", Duration::from_secs(3));
    let dry_run = DryRunPlan::compute(&situation.inputs, &StablePromoter);
    assert!(dry_run.complete);
    assert_eq!(dry_run.configuration_index, situation.inputs.view.configuration_index);
    let steps: Vec<_> =
        dry_run.steps.iter().map(|s| (Some(s.planned.step.clone()), s.wait.as_secs())).collect();
    assert_eq!(steps, [(remove_failed("n3"), 0), (promote("n4"), 7)]);
    let text = dry_run.to_string();
    assert!(text.contains("1. remove failed voter n3, now"), "{text}");
    assert!(text.contains("failure tolerance: 0 before, 0 during, 0 after"), "{text}");
    let tolerances: Vec<_> =
        dry_run.steps.iter().map(|s| (s.tolerance_before, s.tolerance_during, s.tolerance_after)).collect();
    assert_eq!(tolerances, [(0, 0, 0), (0, 0, 1)]);
    let text = serde_json::to_string(&dry_run).unwrap();
    assert_eq!(serde_json::from_str::<DryRunPlan>(&text).unwrap(), dry_run);
    let healthy = DryRunPlan::compute(&Situation::plain("n1").inputs, &StablePromoter);
    assert!(healthy.complete && healthy.steps.is_empty());
}

fn five_voters_two_departed() -> (FakeCluster, FakeApplication, Builder) {
    let (cluster, application, builder) = reference_fakes(5, 0);
    application.status("n4", NodeStatus::Left);
    application.status("n5", NodeStatus::Left);
    (cluster, application, builder)
}

#[tokio::test(start_paused = true)]
async fn apply_runs_current_plan_and_rejects_stale_plan() {
    let (cluster, _, builder) = five_voters_two_departed();
    let autopilot = builder.reconciliation(false).start(TERM).await;
    let dry_run = autopilot.plan().await.unwrap();
    assert_eq!(dry_run.steps.len(), 2);
    assert_eq!(cluster.performed(), [], "a dry run must not change the cluster");
    let other = DryRunPlan { term: Term(2), ..dry_run.clone() };
    let refused = autopilot.apply(other).await.unwrap_err();
    assert_eq!(refused, ApplyError::OtherTerm { proposed: Term(2), current: Term(1) });
    let report = autopilot.apply(dry_run.clone()).await.unwrap();
    assert_eq!((report.performed.len(), report.left, report.stopped), (2, 0, None));
    assert_eq!(cluster.ids(), [id("n1"), id("n2"), id("n3")]);
    let refused = autopilot.apply(dry_run).await.unwrap_err();
    assert!(matches!(refused, ApplyError::Stale { .. }), "{refused}");
    assert_eq!(cluster.performed().len(), 2);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn apply_skips_step_that_is_no_longer_due() {
    let (cluster, application, builder) = five_voters_two_departed();
    let autopilot = builder.reconciliation(false).start(TERM).await;
    let dry_run = autopilot.plan().await.unwrap();
    application.status("n4", NodeStatus::Alive);
    let report = autopilot.apply(dry_run).await.unwrap();
    assert_eq!((report.performed.len(), report.left), (0, 2));
    assert_eq!(report.stopped.unwrap().code(), "overtaken");
    assert_eq!(cluster.performed(), []);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn requested_removal_starts_cool_down_for_automatic_removals() {
    let (cluster, application, builder) = fakes(5, 0);
    let mut config = Config { min_quorum: 1, ..Config::default() };
    config.removal.cool_down = Duration::from_secs(120);
    application.set_config(Some(config));
    let autopilot = builder.start(TERM).await;
    sleep_secs(30).await;
    autopilot.remove_server("n5").await.unwrap();
    application.status("n4", NodeStatus::Left);
    sleep_secs(60).await;
    assert_eq!(cluster.ids().len(), 4, "{:?}", cluster.ids());
    sleep_secs(90).await;
    assert_eq!(cluster.ids().len(), 3, "{:?}", cluster.ids());
    autopilot.stop().await;
}

/// No rounds run while a change is in flight. That gap must not be mistaken for a pause of the leader's process, which
/// would suspend removals.
#[tokio::test(start_paused = true)]
async fn replay_does_not_treat_slow_change_as_pause() {
    let (cluster, application, builder) = five_voters_two_departed();
    let mut config = Config { min_quorum: 3, ..Config::default() };
    config.removal.cool_down = Duration::ZERO;
    application.set_config(Some(config));
    cluster.changes(Behaviour::Delay(Duration::from_secs(4)));
    let second = Duration::from_secs(1);
    let autopilot = builder.update_interval(second).start(TERM).await;
    tokio::time::sleep(second * 30).await;
    assert_eq!(cluster.ids().len(), 3, "both servers should be removed");
    let records = autopilot.recorded_rounds().await.unwrap();
    let replayed = replay(records, Config::clone, &StablePromoter);
    let differing: Vec<_> = replayed.iter().filter(|round| round.differs()).collect();
    assert!(differing.is_empty(), "{differing:#?}");
    autopilot.stop().await;
}

#[test]
fn stricter_replay_does_not_treat_slow_change_as_pause() {
    let others = ["n2", "n3", "n4", "n5"];
    let mut situation = others.into_iter().fold(Situation::new("n1"), Situation::voter).failed("n5");
    // The floor would prevent the removal.
    situation = situation.config(|config| config.removal.floor_from_size = false);
    let mut records = Vec::new();
    for (mode, contact) in [(Mode::Watch, 150), (Mode::Reconcile, 10)] {
        situation.inputs.mode = mode;
        let stats = situation.inputs.view.stats.get_mut(&id("n2")).unwrap();
        stats.last_contact = Some(Duration::from_millis(contact));
        let round = Round::decide(&situation.inputs, &StablePromoter);
        records.push(Record { inputs: situation.inputs.clone(), step: round.plan.step });
        situation.inputs.now = situation.inputs.now + Duration::from_secs(9);
        situation.inputs.history = round.history;
        // Autopilot was busy with a change until a second ago.
        situation.inputs.history.last_state_at = Some(situation.inputs.now - Duration::from_secs(1));
    }
    assert!(matches!(records[1].step.as_ref().unwrap().step, Step::Remove { .. }));
    let stricter =
        |config: &Config| Config { last_contact_threshold: Duration::from_millis(100), ..config.clone() };
    let replayed = replay(&records, stricter, &StablePromoter);
    assert!(
        replayed.iter().all(|round| !round.differs()),
        "one late response should only make a server suspect: {replayed:#?}"
    );
}

/// The ledger may be loaded late, after several rounds have run.
#[test]
fn replay_follows_ledger_loaded_mid_run() {
    let mut situation = Situation::new("n1").nonvoter("n2");
    let mut records = Vec::new();
    for second in [0, 2, 4] {
        situation.inputs.now = Situation::new("n1").inputs.now + Duration::from_secs(second);
        if second == 4 {
            // n2 flapped under the previous leader.
            let history = situation.inputs.history.servers.get_mut(&id("n2")).unwrap();
            history.flaps = 4_000;
            history.flaps_at = situation.inputs.now;
            history.flapping = true;
        }
        let round = Round::decide(&situation.inputs, &StablePromoter);
        records.push(Record { inputs: situation.inputs.clone(), step: round.plan.step });
        situation.inputs.history = round.history;
    }
    assert_eq!(records[2].step, None, "flapping");
    let replayed = replay(&records, Config::clone, &StablePromoter);
    assert!(replayed.iter().all(|round| !round.differs()), "{replayed:#?}");
}

#[tokio::test(start_paused = true)]
async fn replay_with_other_config_reports_differences() {
    let (cluster, _, builder) = five_voters_two_departed();
    let autopilot = builder.start(TERM).await;
    sleep_secs(30).await;
    assert_eq!(cluster.ids().len(), 3);
    let records = autopilot.recorded_rounds().await.unwrap();
    let records: Vec<Record> = records.iter().map(|round| Record::clone(&round.record)).collect();
    let lines: Vec<String> = records.iter().map(|record| serde_json::to_string(record).unwrap()).collect();
    let parsed: Vec<Record> = lines.iter().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(parsed, records, "records should round-trip through JSON");
    let replayed = replay(&records, Config::clone, &StablePromoter);
    assert_eq!(replayed.len(), records.len());
    assert!(replayed.iter().all(|round| !round.differs()), "the same inputs should give the same decisions");
    assert_eq!(replayed.iter().filter(|round| round.then.is_some()).count(), 2);
    let config = Config { min_quorum: 5, ..Config::reference() };
    let stricter = replay(&records, |_| config.clone(), &StablePromoter);
    let first = stricter.iter().find(|round| round.differs()).unwrap();
    assert!(matches!(first.then.as_ref().unwrap().step, Step::Remove { .. }) && first.replayed.is_none());
    assert_eq!(first.decisions[0].reason.code(), "min-quorum");
    autopilot.stop().await;
}

/// A replay computes its own health history: under a lower threshold, the same delay changes a server's health.
#[test]
fn replay_keeps_its_own_health_history() {
    let mut situation = Situation::plain("n1").nonvoter("n2").healthy_for("n2", Duration::from_secs(5));
    let mut records = Vec::new();
    for (second, contact) in [(0, 150), (2, 10), (4, 10), (6, 10)] {
        let start = Situation::plain("n1").inputs.now;
        situation.inputs.now = start + Duration::from_secs(second);
        let stats = situation.inputs.view.stats.get_mut(&id("n2")).unwrap();
        stats.last_contact = Some(Duration::from_millis(contact));
        let round = Round::decide(&situation.inputs, &StablePromoter);
        let inputs: Inputs = situation.inputs.clone();
        records.push(Record { inputs, step: round.plan.step });
        situation.inputs.history = round.history;
    }
    assert!(matches!(records[3].step.as_ref().unwrap().step, Step::Promote { .. }), "healthy for 10 s");
    let config = Config { last_contact_threshold: Duration::from_millis(100), ..Config::reference() };
    let stricter = replay(&records, |_| config.clone(), &StablePromoter);
    assert_eq!(stricter[3].replayed, None, "the first failed check should restart probation");
    assert!(stricter[3].differs());
}

#[tokio::test(start_paused = true)]
async fn apply_rejects_stale_plan_without_due_steps() {
    let (cluster, _, builder) = fakes(1, 1);
    let autopilot = builder.reconciliation(false).start(TERM).await;
    let dry_run = autopilot.plan().await.unwrap();
    assert_eq!((dry_run.steps.len(), dry_run.due().count()), (1, 0), "the step should not be due yet");
    cluster.edit(|view| view.configuration_index = autopilot::LogIndex(7));
    let stale = autopilot.apply(dry_run).await.unwrap_err();
    assert!(matches!(stale, ApplyError::Stale { .. }), "{stale}");
    autopilot.stop().await;
}
