//! When a hung or slow voter keeps its vote or leadership.

use autopilot::testing::Situation;
use autopilot::{Changes, Config, Promoter};

use super::{Edit, decides, scripted};
use crate::support::promoters::{KeepThreeVoters, proposing};
use crate::support::rounds::healthy;

/// Three voters and any standbys, with these commit times in milliseconds.
fn timed(outlier: &str, times: &[u64]) -> Situation {
    let cluster = healthy(3, times.len() - 3).latency(outlier, "outlier-for", "30s");
    (1..)
        .zip(times)
        .fold(cluster, |it, (n, time)| it.latency(&format!("n{n}"), "commit-time", &format!("{time}ms")))
}

#[track_caller]
fn keeping_three(situation: &Situation, expected: &str) {
    decides(situation, &KeepThreeVoters, expected);
}

#[test]
fn hung_voter_is_left_to_the_operator_or_promoter_that_handles_it() {
    let hung = || healthy(4, 0).hung("n4");
    decides(&hung(), &scripted(), "demote n4 hung");
    decides(&hung(), &scripted().demote("n4"), "demote n4 policy");
    decides(&hung().in_maintenance("n4"), &scripted(), "");
    decides(&hung().held("n4"), &scripted(), "");
    decides(&hung().config(|it| *it = Config::reference()), &scripted(), "");
}

#[test]
fn slow_voter_is_replaced_only_atomically_and_by_a_faster_standby() {
    let slow = || timed("n3", &[2, 2, 200, 200, 2]);
    keeping_three(&slow(), "swap n5 replaces");
    keeping_three(&slow().config(|it| it.removal.swap = false), "");
    keeping_three(&slow().config(|it| it.health = Config::reference().health), "");
    keeping_three(&slow().with(|it| it.capabilities.atomic = false), "");
    let insists_on_n4 = proposing(|input| match input.state.voters.len() {
        3 => Changes::default(),
        _ => scripted().promote("n4").changes(input),
    });
    decides(&slow(), &insists_on_n4, "");
}

#[test]
fn slow_leader_yields_only_to_a_sound_voter_that_is_more_than_twice_as_fast() {
    let slow = || timed("n1", &[200, 99, 100]);
    keeping_three(&slow(), "transfer n2 outlier");
    keeping_three(&slow().flapping("n2"), "transfer n1 no-gain");
    keeping_three(&slow().latency("n2", "outlier-for", "1s"), "transfer n1 no-gain");
    keeping_three(&slow().broken(&[("n2", "n3")]), "transfer n1 no-gain");
    let cordoned = slow().cordoned("n2").cordoned("n3");
    keeping_three(&cordoned, "transfer n1 no-successor, transfer n2 cordoned, transfer n3 cordoned");
}

#[test]
fn leader_that_misses_members_yields_to_a_voter_that_reaches_all() {
    let cluster = timed("n1", &[2, 2, 2]).latency("n1", "unreachable", "1");
    keeping_three(&cluster.latency("n3", "unreachable", "0"), "transfer n3 outlier");
}

#[test]
fn unreachable_leader_stays_unless_the_others_reach_each_other() {
    let to_leader = [("n2", "n1"), ("n3", "n1")];
    keeping_three(&healthy(3, 0).broken(&to_leader), "transfer n2 leader-unhealthy");
    let split = || healthy(3, 0).broken(&[("n2", "n1"), ("n3", "n1"), ("n3", "n2")]);
    keeping_three(&split(), "transfer n1 broken-link");
    keeping_three(&split().stalled("n1"), "transfer n2 leader-unhealthy");
    let five = healthy(5, 0).broken(&[("n2", "n1"), ("n3", "n1"), ("n4", "n1"), ("n3", "n2")]);
    decides(&five, &scripted(), "transfer n4 leader-unhealthy");
}

#[test]
fn slow_leader_yields_so_that_a_standby_can_take_its_vote() {
    let slow = || timed("n1", &[200, 200, 200, 2]);
    keeping_three(&slow(), "transfer n2 outlier");
    keeping_three(&slow().meta("n1", "keep", "pinned"), "transfer n1 no-gain");
    keeping_three(&slow().latency("n3", "outlier-for", "30s"), "swap n4 replaces, transfer n1 no-gain");
}
