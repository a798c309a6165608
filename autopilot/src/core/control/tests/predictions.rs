//! Dry runs, previews and replays.

use raft_types::{Configuration, Server};

use super::*;
use crate::core::{DryRunPlan, Preview, Record, Replay};
use crate::model::{Config, PromoterMemory};
use crate::promoter::{Changes, Promoter, PromoterInput, StablePromoter};

/// Promotes and demotes n4 in turn, once the values of `min_quorum` in all rounds add up to two.
struct Restless;

impl Promoter for Restless {
    fn name(&self) -> &str {
        "restless"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        if input.state.voters.len() == 4 {
            changes.demote(&id("n4"), "it votes");
        } else if input.memory().get::<usize>("sum") >= Some(2) {
            changes.promote(&id("n4"), "it does not vote");
        }
        changes
    }

    fn remember(&self, input: &PromoterInput<'_>, memory: &mut PromoterMemory) {
        memory.set("sum", memory.get::<usize>("sum").unwrap_or(0) + input.config.min_quorum);
    }
}

#[test]
fn endless_dry_run_obeys_the_rate_limit_and_is_cut_off() {
    for (max, minutes) in [(0, 0), (1, 63)] {
        let situation = cluster(3, 1).config(|it| (it.min_quorum, it.changes.max) = (2, max));
        let DryRunPlan { steps, complete, .. } = DryRunPlan::compute(&situation.inputs, &Restless);
        assert_eq!((steps.len(), steps[63].wait, complete), (64, SECOND * 60 * minutes, false));
    }
}

#[test]
fn dry_run_skips_waits_and_ends_at_a_transfer_or_an_invalid_step() {
    let same_address = Configuration::new(vec![Server::voter("n1", "a:1"), Server::nonvoter("n2", "a:1")]);
    let just_failed = silent(cluster(4, 0).failed("n4").healthy_for("n4", SECOND * 5), "n4", 5_000);
    for (situation, step, complete) in [
        (cluster(3, 0).drained("n1"), (Action::Transfer, 0), false),
        (cluster(1, 1).with(|it| it.view.configuration = same_address), (Action::Promote, 0), false),
        (silent(cluster(2, 1).recovered("n3"), "n3", 200), (Action::Promote, 10), true),
        (just_failed.clone().config(|it| it.removal.swap = false), (Action::Remove, 25), true),
    ] {
        let plan = DryRunPlan::compute(&situation.inputs, &StablePromoter);
        let steps: Vec<_> =
            plan.steps.iter().map(|it| (it.planned.step.action(), it.wait.as_secs())).collect();
        assert_eq!((steps, plan.complete), (vec![step], complete));
    }
    let plan = DryRunPlan::compute(&just_failed.inputs, &StablePromoter);
    let steps: Vec<_> = plan.steps.iter().map(|it| (it.planned.step.action(), it.wait.as_secs())).collect();
    assert_eq!(steps, [(Action::Demote, 0), (Action::Remove, 25)], "the demotion leaves the grace period");
}

#[test]
fn preview_takes_the_upper_quartile_of_its_samples() {
    let views = [9, 1, 8, 2, 7, 3, 6, 4, 5].map(|millis| silent(cluster(3, 0), "n3", millis).inputs.view);
    let mut inputs = cluster(3, 0).inputs;
    Preview::settle_health(&mut inputs, &views);
    assert_eq!(stats(&mut inputs, "n3").last_contact, Some(MS * 7));
}

#[test]
fn replay_carries_only_its_own_differences_into_the_next_record() {
    let promotes_in_second_round = |min_quorum, recorded_sum: usize, between: fn(&mut Inputs)| {
        let (mut replay, mut record) =
            (Replay::default(), Record { inputs: cluster(3, 1).inputs, step: None });
        let config = |it: &Config| Config { min_quorum, ..it.clone() };
        let _ = replay.decide(&record, config, &Restless);
        record.inputs.history = cluster(3, 1).round(&StablePromoter).history;
        record.inputs.now = NOW + SECOND * 4;
        between(&mut record.inputs);
        let mut memory = PromoterMemory::default();
        memory.set("sum", recorded_sum);
        record.inputs.evidence.promoter_memory = memory.entries;
        replay.decide(&record, config, &Restless).differs()
    };
    assert!(promotes_in_second_round(1, 0, |_| ()));
    assert!(!promotes_in_second_round(1, 0, |it| it.history.first_state_at = None), "the run has restarted");
    assert!(promotes_in_second_round(0, 2, |_| ()));
    let n4_misses_a_probe = |it: &mut Inputs| {
        it.view.last.index.0 += 1;
        it.view.stats.values_mut().take(3).for_each(|it| it.last_index.0 += 1);
        it.history.servers.get_mut(&id("n4")).unwrap().progress_at = Some(NOW);
    };
    assert!(!promotes_in_second_round(0, 2, n4_misses_a_probe));
}
