//! What becomes of the promoter's proposals.

use autopilot::core::CoolDown;
use autopilot::internals::successors;
use autopilot::testing::Situation;
use autopilot::{Changes, Promoter};
use serde_json::json;

use super::{Edit, NOW, decides, ms, scripted};
use crate::support::id;
use crate::support::promoters::{Remembering, proposing, take};
use crate::support::rounds::{demote, findings, healthy, promote, stable, step_of};

/// Three voters whose leadership has just moved twice, which is the limit.
fn after_transfers() -> Situation {
    healthy(3, 0).with(|it| it.evidence = serde_json::from_value(json!({ "transfers": [NOW, NOW] })).unwrap())
}

/// The promotion of n4 has failed, and may be retried after this time.
fn cooling_down(millis: u64) -> Situation {
    let cool_down = CoolDown {
        step: promote("n4").unwrap(),
        until: NOW + ms(millis),
        cause: autopilot::core::CoolDownCause::Failed(String::new()),
    };
    stable(3, 1).with(|it| it.cool_downs.push(cool_down))
}

#[test]
fn eligibility_overrules_the_proposal() {
    decides(&healthy(3, 1).meta("n4", "rule", "barred"), &scripted().promote("n4"), "promote n4 never-votes");
    decides(
        &healthy(3, 0).meta("n2", "rule", "barred"),
        &scripted().transfer_to("n2"),
        "transfer n2 never-votes",
    );
    decides(
        &healthy(3, 2).meta("n4", "rule", "no-vote"),
        &scripted().promote("n4").promote("n5"),
        "promote n5 policy",
    );
    decides(&healthy(3, 0).meta("n2", "rule", "no-lead"), &scripted().transfer_to("n2"), "");
    decides(&healthy(3, 0).meta("n1", "rule", "no-lead"), &scripted(), "transfer n2 policy");
    let ineligible = healthy(5, 1).meta("n5", "rule", "no-vote");
    decides(&ineligible, &scripted().demote("n4"), "demote n5 policy, demote n4 one-step-at-a-time");
}

#[test]
fn faulty_promoter_moves_no_vote() {
    let fault = "promote n1 promoter-fault";
    decides(&healthy(3, 1).meta("n4", "rule", "panic"), &scripted().promote("n4"), fault);
    decides(&healthy(4, 0).meta("n4", "rule", "panic"), &scripted(), fault);
    let hung = healthy(4, 0).meta("n4", "rule", "panic").hung("n4");
    decides(&hung, &scripted(), &format!("{fault}, demote n4 promoter-fault"));
    decides(
        &healthy(4, 0),
        &scripted().promote("n4").demote("n4"),
        &format!("{fault}, promote n4 promoter-fault, demote n4 promoter-fault"),
    );
    assert_eq!(findings(&healthy(3, 0), &scripted().promote("n9")), [], "one bad proposal is only refused");
}

#[test]
fn panic_discards_the_half_updated_memory() {
    let promoter = Remembering(|_, memory| {
        memory.set("half", true);
        panic!("before the other half");
    });
    assert_eq!(healthy(3, 0).state(&promoter).promoter_memory().get::<bool>("half"), None);
}

#[test]
fn optional_transfer_needs_a_sound_target_and_obeys_the_rate_limit() {
    decides(&healthy(3, 0).flapping("n2"), &scripted().transfer_to("n2"), "transfer n2 flapping");
    let broken = healthy(4, 0).broken(&[("n2", "n3")]);
    decides(&broken, &scripted().transfer_to("n2"), "transfer n2 broken-link");
    decides(&broken, &scripted().transfer_to("n3"), "transfer n3 broken-link");
    decides(&broken, &scripted().transfer_to("n4"), "transfer n4 policy");
    decides(&after_transfers(), &scripted().transfer_to("n2"), "transfer n2 rate-limit");
    decides(&after_transfers().meta("n1", "rule", "no-lead"), &scripted(), "transfer n1 rate-limit");
}

#[test]
fn necessary_transfer_does_not_wait() {
    let upgraded =
        after_transfers().with(|it| it.known.servers.get_mut(&id("n2")).unwrap().version = "2".into());
    decides(&upgraded, &scripted().transfer_to("n2"), "transfer n2 policy");
    decides(
        &after_transfers(),
        &scripted().transfer_to("n2").demote("n1"),
        "demote n1 is-leader, transfer n2 policy",
    );
    decides(&after_transfers().unready("n1").paused(), &scripted(), "transfer n2 leader-unhealthy");
    decides(
        &after_transfers().drained("n1").meta("n3", "rule", "preferred"),
        &scripted(),
        "transfer n3 drained",
    );
}

#[test]
fn steps_that_the_engine_lacks_are_neither_taken_nor_prepared() {
    let limited =
        stable(4, 0).with(|it| (it.capabilities.demotion, it.capabilities.transfer) = (false, false));
    decides(&limited, &scripted().demote("n4"), "demote n4 unsupported");
    decides(&limited, &scripted().demote("n1"), "demote n1 is-leader");
    decides(&limited.clone().drained("n1"), &scripted(), "transfer n1 unsupported");
    decides(&limited.hung("n4"), &take(3), "");
}

#[test]
fn demotion_waits_for_a_blocked_promotion() {
    decides(
        &cooling_down(1),
        &scripted().promote("n4").demote("n3"),
        "promote n4 cool-down, demote n3 awaits-promotion",
    );
    decides(
        &cooling_down(0),
        &scripted().promote("n4").demote("n3"),
        "promote n4 policy, demote n3 one-step-at-a-time",
    );
    decides(
        &healthy(4, 0),
        &scripted().promote("n2").demote("n3"),
        "promote n2 already-voter, demote n3 policy",
    );
    let hung = || healthy(3, 1).cordoned("n4").hung("n3");
    decides(
        &hung(),
        &scripted().promote("n4").demote("n3"),
        "promote n4 cordoned, demote n3 awaits-promotion",
    );
    decides(
        &hung().voter("n5"),
        &scripted().promote("n4").demote("n3"),
        "promote n4 cordoned, demote n3 awaits-promotion, demote n3 hung",
    );
    decides(
        &hung().config(|it| it.removal.swap = false),
        &scripted().promote("n4").demote("n3"),
        "demote n3 policy, promote n4 cordoned",
    );
}

#[test]
fn drain_waits_for_a_standby_that_is_only_suspect() {
    let cluster = healthy(3, 1).drained("n3").silent("n4", 300);
    decides(&cluster, &scripted().promote("n4"), "demote n3 awaits-promotion, promote n4 last-contact");
}

#[test]
fn cool_down_is_cut_short_only_while_a_voter_is_unhealthy() {
    let hung = cooling_down(1).hung("n3").with(|it| it.capabilities.atomic = false);
    decides(&hung, &scripted().promote("n4"), "promote n4 replaces");
    decides(
        &cooling_down(1).with(|it| it.history.stable_size = Some(5)),
        &scripted().promote("n4"),
        "promote n4 cool-down",
    );
}

#[test]
fn proposals_yield_to_overrides_even_before_those_are_read() {
    let maintained = healthy(3, 1).hung("n3").in_maintenance("n3");
    decides(
        &maintained,
        &scripted().promote("n4").demote("n3"),
        "promote n4 raises-quorum, demote n3 maintenance",
    );
    let unread = healthy(3, 1).with(|it| it.overrides_load_error = Some("timeout".into()));
    decides(&unread, &scripted().promote("n4"), "promote n4 orders-unread");
}

#[test]
fn failure_costs_no_healthy_voter_below_three() {
    let cluster = healthy(3, 1).hung("n4");
    decides(&cluster, &scripted().demote("n3").demote("n4"), "demote n3 awaits-repair, demote n4 not-voter");
    decides(&cluster, &scripted().demote("n3").require_voters(3), "demote n3 awaits-repair");
    decides(&cluster, &scripted().demote("n3").require_voters(2), "demote n3 policy");
    decides(
        &cluster.voter("n5"),
        &scripted().demote("n5").demote("n3"),
        "demote n5 policy, demote n3 one-step-at-a-time",
    );
    let hung = healthy(3, 1).hung("n3").with(|it| it.capabilities.atomic = false);
    decides(&hung, &scripted().demote("n3"), "demote n3 policy");
    decides(
        &hung,
        &scripted().promote("n4").demote("n3").demote("n2"),
        "promote n4 replaces, demote n3 one-step-at-a-time, demote n2 awaits-repair",
    );
}

#[test]
fn drained_voter_is_not_swapped_if_swaps_are_off() {
    let cluster = healthy(3, 1).config(|it| it.removal.swap = false).drained("n3");
    assert_eq!(step_of(&cluster, &scripted().promote("n4")), demote("n3"));
}

#[test]
fn unhealthy_voter_is_not_surplus_unless_the_cluster_shrinks() {
    let cluster = healthy(3, 1).config(|it| it.removal.swap = false).hung("n3");
    // This promoter asks for three voters, as many as there are.
    let three_healthy = proposing(|input| match input.state.healthy_voters_count() {
        3 => Changes::default(),
        _ => scripted().promote("n4").changes(input),
    });
    decides(&cluster, &three_healthy, "promote n4 policy");
}

#[test]
fn leader_without_a_successor_gets_each_obstacle() {
    let situation = healthy(2, 0).cordoned("n2");
    let state = situation.state(&scripted());
    let obstacles = successors(&situation.inputs, &state, &scripted()).unwrap_err();
    assert_eq!((obstacles[0].0.as_str(), obstacles[0].1.code()), ("n2", "cordoned"));
}
