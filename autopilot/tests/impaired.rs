//! How autopilot treats servers that are distant, hung, flapping or outliers.

use std::time::Duration;

use autopilot::plan::Preview;
use autopilot::testing::Situation;
use autopilot::{Changes, Config, LogIndex, NodeStatus, Promoter, StablePromoter};

use crate::support::promoters::{KeepThreeVoters, proposing};
use crate::support::rounds::with_latency;
use crate::support::rounds::{demote, findings, step, step_of, swap, swap_failed, three_voters, transfer};

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn three_atomic() -> Situation {
    three_voters().with(|inputs| inputs.capabilities.atomic = true)
}

/// Returns the reason code of each decision in one round.
fn refusals(situation: &Situation, promoter: &dyn Promoter) -> Vec<&'static str> {
    situation.round(promoter).plan.decisions.iter().map(|decision| decision.reason.code()).collect()
}

/// n3 responds steadily with this round-trip time in milliseconds, and has failed its earlier health checks.
fn distant(round_trip: u64) -> Situation {
    with_latency(three_atomic(), "n3", "round-trip", &format!("{round_trip}ms")).with(|inputs| {
        inputs.view.stats.get_mut(&"n3".into()).unwrap().last_contact = Some(ms(round_trip + 50));
        inputs.history.servers.get_mut(&"n3".into()).unwrap().healthy = false;
    })
}

/// The server no longer responds to the leader, but the application still reports it as alive.
fn hung(situation: Situation, id: &str) -> Situation {
    situation.failed(id).status(id, NodeStatus::Alive)
}

/// Marks a server as flapping, with four recent failures (`flaps` counts in thousandths).
fn flapping(situation: Situation, id: &str) -> Situation {
    situation.with(|inputs| {
        let history = inputs.history.servers.get_mut(&id.into()).unwrap();
        history.flaps = 4_000;
        history.flaps_at = inputs.now;
        history.flapping = true;
    })
}

/// Gives `slow` a commit time of 200 ms for the duration `lasted`, and the other servers one of 2 ms.
fn outlier(mut situation: Situation, slow: &str, lasted: &str) -> Situation {
    for id in situation.inputs.known.servers.clone().keys().map(|id| id.as_str()) {
        situation = with_latency(situation, id, "commit-time", if id == slow { "200ms" } else { "2ms" });
    }
    with_latency(situation, slow, "outlier-for", lasted)
}

#[test]
fn thresholds_allow_for_distance() {
    assert!(distant(300).state(&StablePromoter).healthy);
    assert!(!distant(300).config(|config| *config = Config::reference()).state(&StablePromoter).healthy);
    let is_healthy = |threshold| {
        distant(300)
            .config(|config| config.last_contact_threshold = ms(threshold))
            .state(&StablePromoter)
            .healthy
    };
    assert_eq!([20, 100, 200, 250, 1_000].map(is_healthy), [false, true, true, true, true]);

    // At the current write rate, n3 lacks 600 entries even if it keeps up.
    let loaded = with_latency(distant(300), "n3", "in-flight", "600")
        .with(|inputs| inputs.view.stats.get_mut(&"n3".into()).unwrap().last_index = LogIndex(400));
    assert!(loaded.state(&StablePromoter).healthy);
    assert!(loaded.config(|config| config.max_trailing_logs = 300).state(&StablePromoter).healthy);
}

#[test]
fn finding_suggests_threshold_for_distant_server() {
    let findings = findings(&distant(600), &StablePromoter);
    let finding = findings.iter().find(|it| it.code == "distant-server").expect("a finding");
    assert!(finding.text.contains("1.4s"), "{finding}");
    assert!(
        distant(600)
            .config(|config| config.last_contact_threshold = ms(1_400))
            .state(&StablePromoter)
            .healthy
    );
}

#[test]
fn preview_predicts_unreachable_threshold() {
    let mut inputs = three_atomic().config(|config| config.last_contact_threshold = ms(15)).inputs;
    let view_after = |contact| {
        let mut view = inputs.view.clone();
        view.stats.values_mut().for_each(|stats| stats.last_contact = Some(ms(contact)));
        view
    };
    let views = [5, 15, 25, 35, 45].map(view_after);
    Preview::settle_health(&mut inputs, &views);
    assert_eq!(Preview::compute(&inputs, &StablePromoter).state.healthy_voters_count(), 1);
}

#[test]
fn hung_voters_are_demoted_if_that_raises_tolerance() {
    let four = three_atomic().voter("n4");
    let five = three_atomic().voter("n4").voter("n5");
    assert_eq!(step(&hung(four.clone(), "n4")), demote("n4"));
    let two_silent = hung(hung(five.clone(), "n4"), "n5");
    assert_eq!(refusals(&two_silent, &StablePromoter), ["floor", "floor"]);
    assert_eq!(step(&two_silent.config(|config| config.min_quorum = 3)), demote("n4"));
    assert_eq!(step(&hung(five, "n4")), None);
    assert_eq!(step(&hung(three_atomic(), "n3")), None);
    assert_eq!(step_of(&hung(three_atomic().nonvoter("n4"), "n3"), &KeepThreeVoters), swap("n3", "n4"));
    assert_eq!(
        refusals(&hung(four.clone(), "n4").meta("n4", "keep", "pinned"), &KeepThreeVoters),
        ["kept-by-policy"]
    );
    assert_eq!(
        refusals(&hung(four, "n4").config(|config| config.min_quorum = 4), &StablePromoter),
        ["min-quorum"]
    );
}

#[test]
fn flapping_standby_is_promoted_only_if_needed() {
    let standby = flapping(three_atomic().nonvoter("n4"), "n4");
    assert_eq!(step(&standby), None);
    assert_eq!(step(&standby.clone().failed("n3")), swap_failed("n3", "n4"));
    let steady_too = standby.clone().nonvoter("n5").failed("n3");
    assert_eq!(step(&steady_too), swap_failed("n3", "n5"));

    let is_promotable = |zones: [&str; 4]| {
        let zoned = (1..).zip(zones).fold(standby.clone().meta("n4", "vote", ""), |it, (number, zone)| {
            it.meta(&format!("n{number}"), "zone", zone)
        });
        zoned.state(&KeepThreeVoters).servers[&"n4".into()].is_promotable(zoned.inputs.now)
    };
    assert!(is_promotable(["a", "a", "b", "c"]));
    assert!(!is_promotable(["a", "b", "c", "c"]));

    // The standby would make the number of voters odd, but the promoter does not propose it.
    let not_proposed = standby.voter("n5");
    assert!(
        !not_proposed.state(&KeepThreeVoters).servers[&"n4".into()].is_promotable(not_proposed.inputs.now)
    );
}

#[test]
fn flapping_standby_does_not_cause_the_promotion_of_another() {
    // Wants more voters once it has two candidates, as a policy that sizes the cluster by them does.
    let first_of_two = proposing(|input| {
        let mut changes = Changes::default();
        if input.candidates().count() == 2 {
            changes.promote(&"n5".into(), "there are two candidates");
        }
        changes
    });
    let even = flapping(three_atomic().voter("n4").nonvoter("n5").nonvoter("n6"), "n6");
    assert_eq!(step_of(&even, &first_of_two), None);
}

#[test]
fn lasting_outlier_gives_up_leadership() {
    assert_eq!(step(&outlier(three_atomic(), "n1", "30s")), transfer("n2"));
    assert_eq!(step(&outlier(three_atomic(), "n1", "30s").cordoned("n2")), transfer("n3"));
    assert_eq!(step(&outlier(three_atomic(), "n1", "10s")), None);
    assert_eq!(
        refusals(&outlier(three_atomic(), "n1", "30s").meta("n1", "lead", ""), &KeepThreeVoters),
        ["kept-by-policy"]
    );
}

#[test]
fn lasting_outlier_is_swapped_for_faster_standby() {
    let slow = outlier(three_atomic().nonvoter("n4"), "n3", "30s");
    assert_eq!(step_of(&slow, &KeepThreeVoters), swap("n3", "n4"));
    assert_eq!(step_of(&with_latency(slow.clone(), "n4", "commit-time", "150ms"), &KeepThreeVoters), None);
    assert_eq!(step_of(&slow.clone().meta("n3", "keep", "pinned"), &KeepThreeVoters), None);
    assert_eq!(
        step_of(&slow.clone(), &proposing(|_| Changes::default())),
        None,
        "this promoter proposes no standby"
    );
    let zoned =
        slow.meta("n1", "zone", "a").meta("n2", "zone", "b").meta("n3", "zone", "c").meta("n4", "zone", "a");
    assert_eq!(step_of(&zoned, &KeepThreeVoters), None);
}

#[test]
fn demotion_waits_for_paired_promotion() {
    let mut changes = Changes::default();
    changes.promote(&"n9".into(), "nearer");
    changes.demote(&"n3".into(), "further");
    let early = three_atomic().nonvoter("n9").healthy_for("n9", ms(1));
    // n9 is on probation, so the demotion waits too.
    let fixed = |changes: Changes| proposing(move |_| changes.clone());
    assert_eq!(refusals(&early, &fixed(changes.clone())), ["probation", "awaits-promotion"]);

    changes.demote(&"n4".into(), "surplus");
    assert_eq!(
        step_of(&early.voter("n4"), &fixed(changes)),
        demote("n3"),
        "one of two demotions is unpaired"
    );
}
