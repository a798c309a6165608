//! The order of operations in an update.

use raft_types::{Configuration, LogIndex};

use super::*;
use crate::core::{Conditions, Mode, Operation, Outcome, Probe, Published, Round, Sequence, Trigger};
use crate::promoter::StablePromoter;

struct Driver {
    run: Run,
    round: Round,
    conditions: Conditions,
    now: Time,
    outcome: Outcome,
}

impl Driver {
    fn new(situation: &Situation) -> Self {
        let (run, round) = (run_in(situation), situation.round(&StablePromoter));
        Self { run, round, conditions: Conditions::default(), now: NOW, outcome: Outcome::Done }
    }

    /// Returns the operations of one update and its refusal. `react` is called with each operation.
    fn update(&mut self, trigger: Trigger, react: impl Fn(&mut Self, &str)) -> String {
        let (mut sequence, mut names, overrides) = (None, Vec::new(), Overrides::default());
        loop {
            let Self { run, round, conditions, now, outcome } = self;
            let latest = Published::new(*now, &round.state, &round.plan, &overrides, conditions);
            let sequence = sequence.get_or_insert_with(|| Sequence::update(run, trigger, latest));
            let Some(operation) = sequence.next(run, latest, outcome) else {
                names.extend(sequence.refusal().map(Reason::code));
                return names.join(" ");
            };
            let name = match operation {
                Operation::Round(_) => "round",
                Operation::Notify => "notify",
                Operation::Probe(_) => "probe",
                Operation::Defer { .. } => "defer",
                Operation::Perform(_) => "perform",
                Operation::StoreLedger if sequence.next_transfer().is_some() => "store-transfer",
                Operation::StoreLedger => "store",
                Operation::FinishJointChange => "finish",
                Operation::BeginPeriodicProbe => "periodic",
            };
            names.push(name);
            self.outcome = Outcome::Done;
            react(self, name);
        }
    }
}

#[test]
fn step_is_chosen_again_after_a_slow_probe() {
    for (index, expected) in [
        (900, "round probe round perform notify round notify store"),
        (901, "round probe round defer notify overtaken"),
    ] {
        let operations = Driver::new(&cluster(3, 1)).update(Trigger::Return, |it, name| match name {
            "probe" => it.now = NOW + SECOND * 3,
            "round" if it.now > NOW => {
                (it.round.plan.at, it.round.plan.configuration_index) = (it.now, LogIndex(index));
            }
            _ => {}
        });
        assert_eq!(operations, expected);
    }
}

#[test]
fn refuted_step_is_followed_up_soon_only_while_a_voter_is_unhealthy() {
    for (situation, next) in [(cluster(3, 1), Mode::Watch), (cluster(3, 1).failed("n3"), Mode::Reconcile)] {
        let (mut driver, probe) = (Driver::new(&situation), Probe::begin(NOW, &situation.inputs.view));
        let operations = driver.update(Trigger::Return, |it, _| it.outcome = Outcome::Probed(probe.clone()));
        assert_eq!((operations.as_str(), driver.run.mode(NOW)), ("round probe defer notify unproven", next));
    }
}

#[test]
fn joint_configuration_is_finished_after_half_an_update_interval() {
    for (millis, expected) in [(1_000, "round notify periodic"), (1_001, "round notify finish periodic")] {
        let (mut driver, mut view) = (Driver::new(&cluster(3, 0)), cluster(3, 0).inputs.view);
        let servers = view.configuration.servers();
        view.configuration = Configuration::joint(servers.to_vec(), servers[..2].to_vec());
        driver.conditions.observe(NOW - MS * millis, &view, Vec::new());
        driver.run.reconciled(NOW);
        assert_eq!(driver.update(Trigger::Interval, |_, _| ()), expected);
    }
}

#[test]
fn step_waits_if_its_probe_cannot_begin() {
    let operations = Driver::new(&cluster(3, 1)).update(Trigger::Return, |it, name| {
        if name == "probe" {
            it.outcome = Outcome::Failed(Reason::NoState);
        }
    });
    assert!(operations.contains("defer") && !operations.contains("perform"), "{operations}");
}

#[test]
fn step_waits_if_the_round_after_a_slow_probe_fails() {
    let operations = Driver::new(&cluster(3, 1)).update(Trigger::Return, |it, name| match name {
        "probe" => it.now = NOW + SECOND * 3,
        "round" if it.now > NOW => it.outcome = Outcome::Failed(Reason::NoState),
        _ => {}
    });
    assert!(operations.ends_with(Reason::NoState.code()), "{operations}");
}
