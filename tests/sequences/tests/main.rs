//! Sequences on real servers. Paste a failure of the search here.

use sequences::Event::*;
use sequences::Gap::*;
use sequences::Shape::*;
use sequences::{Boot::*, Defect, Histories, Model, Search, Servers, Setup, Size::*, ThroughFollower, play};

#[test]
fn sample_of_the_pairs_keeps_the_promises() {
    let summary = Search { one_in: 400, half: Some(0), ..Search::all(2) }.run::<Servers>();
    assert!(summary.has_passed(2), "{summary}");
}

#[test]
fn sample_of_the_formations_gives_one_cluster() {
    let (played, failures) = sequences::play_formations(3, 997);
    assert!(played > 20 && failures.is_empty(), "{failures:#?}");
}

#[test]
fn sample_of_the_pairs_keeps_the_promises_through_a_follower() {
    let summary = Search { one_in: 400, half: Some(1), ..Search::all(2) }.run::<ThroughFollower>();
    assert!(summary.has_passed(2), "{summary}");
}

#[test]
fn sample_of_the_histories_keeps_the_promises() {
    let summary = Histories { seeds: 0..2, has_scaler: false }.run::<Servers>();
    assert!(summary.have_histories_passed(), "{summary}");
}

#[test]
fn cluster_that_does_not_heal_breaks_a_promise() {
    let only = vec!["Crash".to_owned()];
    for (defect, broken) in [
        (None, None),
        // It still asks for the demotion of the voter that it would have replaced.
        (Some(Defect::NeverPromotes), Some("too few voters remain")),
        (Some(Defect::NeverReplaces), Some("the best tolerance is not reached")),
    ] {
        let summary = Search { only: only.clone(), defect, ..Search::all(1) }.run::<Model>().to_string();
        assert_eq!(summary.split_once(" times: ").map(|it| it.1.trim()), broken, "{summary}");
    }
}

#[test]
fn removal_under_a_new_leader_respects_an_approved_stop() {
    let events = [(AtOnce, SafeToStop("n3")), (AtOnce, SlowLedger), (AtOnce, RemoveServer("n1"))];
    play::<Servers>(Three, &events);
    play::<Model>(Three, &events);
}

#[test]
fn standby_votes_before_a_voter_leaves_during_a_pause() {
    play::<Servers>(Standby, &[(AtOnce, Pause), (AtOnce, Leave("n3"))]);
}

#[test]
fn standby_votes_before_a_voter_is_evicted() {
    play::<Servers>(Zones, &[(AtOnce, AddInPlaceOf("n3"))]);
}

#[test]
fn removed_leader_stays_out() {
    play::<Servers>(Five, &[(AtOnce, RemoveServer("n1"))]);
}

#[test]
fn barred_server_is_not_made_leader() {
    play::<Servers>(
        Three,
        &[
            (AtOnce, Cordon("n2")),
            (AtOnce, SafeToStop("n3")),
            (AtOnce, TransferTo("n2")),
            (AtOnce, TransferTo("n3")),
        ],
    );
}

#[test]
fn leader_without_a_ledger_says_so() {
    play::<Servers>(NoLedger, &[(AtOnce, LongReboot("n4")), (Settled, LeaderChange)]);
}

#[test]
fn forgotten_server_is_reported() {
    play::<Servers>(Forgetful, &[(AtOnce, LongReboot("n4"))]);
}

#[test]
fn only_voter_hands_over_to_a_standby() {
    play::<Servers>(Three, &[(AtOnce, LowerTarget), (Expired, Leave("n1"))]);
}

#[test]
fn hold_outlasts_a_join() {
    play::<Servers>(
        Zones,
        &[(AtOnce, AdmitInPlaceOf("n6")), (Settled, SafeToStop("n7")), (AtOnce, Admit("n7"))],
    );
}

#[test]
fn standby_votes_before_one_of_two_drained_voters_leaves() {
    play::<Model>(Standby, &[(AtOnce, Drain("n3")), (AtOnce, Drain("n1")), (AtOnce, Leave("n1"))]);
}

#[test]
fn tolerance_is_not_overstated_after_two_failures_in_one_round() {
    play::<Model>(Zones, &[(AtOnce, ShortReboot("n3")), (AtOnce, AddInPlaceOf("n2")), (AtOnce, Crash("n1"))]);
}

#[test]
fn scaler_keeps_the_last_copy_across_a_failover() {
    play::<Servers>(
        Node,
        &[(AtOnce, Scale(Unstated, Quick)), (AtOnce, LastCopy("n3")), (AtOnce, LeaderChange)],
    );
}

#[test]
fn machine_in_another_zone_counts() {
    play::<Servers>(Zones, &[(AtOnce, Scale(Stated, WrongZone)), (AtOnce, LongReboot("n3"))]);
}

#[test]
fn name_of_a_rebooting_successor_is_not_listed() {
    play::<Servers>(
        Standby,
        &[(AtOnce, Scale(Stated, SameName)), (AtOnce, Crash("n4")), (Expired, LongReboot("n5"))],
    );
}

#[test]
fn standbys_that_are_being_terminated_do_not_make_a_quorum() {
    let events =
        [(AtOnce, Scale(Stated, Slow)), (AtOnce, Shrink), (AtOnce, Leave("n2")), (AtOnce, Leave("n3"))];
    play::<Servers>(Zones, &events);
}

#[test]
fn second_step_follows_even_if_the_promoter_no_longer_asks_for_it() {
    play::<Model>(Five, &[(AtOnce, Crash("n5")), (AtOnce, LongReboot("n4")), (Settled, Leave("n1"))]);
}

#[test]
fn dead_voter_of_four_is_demoted_once_the_hold_of_another_has_ended() {
    play::<Model>(Four, &[(AtOnce, ShortReboot("n1")), (AtOnce, SafeToStop("n1")), (Settled, Crash("n4"))]);
}

#[test]
fn leader_that_finds_no_successor_for_its_leave_keeps_no_hold() {
    play::<ThroughFollower>(Three, &[(AtOnce, Cordon("n3")), (Settled, Leave("n2")), (AtOnce, Leave("n1"))]);
}

#[test]
fn surplus_server_is_reported_once_its_listing_has_expired() {
    let events = [
        (AtOnce, Scale(Stated, Quick)),
        (AtOnce, LongReboot("n4")),
        (AtOnce, Drain("n1")),
        (Settled, LongReboot("n2")),
    ];
    play::<Model>(Standby, &events);
}

#[test]
fn one_promotion_pays_for_one_demotion() {
    play::<Servers>(Setup { min_quorum: 5, ..FiveAndStandby.into() }, &[(AtOnce, ZoneRestart("n1"))]);
}

#[test]
fn voters_whose_death_is_reported_late_stay_until_they_are_replaced() {
    let setup = Setup { min_quorum: 0, only_when_replaced: true, dead_after_seconds: 30, ..MinQuorum.into() };
    play::<Model>(setup, &[(AtOnce, Crash("n2")), (AtOnce, Crash("n3"))]);
}

#[test]
fn repaired_server_takes_over_from_its_stand_in() {
    play::<Model>(Stable, &[(AtOnce, StandIn("n3"))]);
}

#[test]
fn zone_votes_again_once_its_link_is_repaired() {
    play::<Model>(Zones, &[(AtOnce, FlakyLink("n2")), (Expired, Nothing)]);
    play::<Model>(MinQuorum, &[(AtOnce, FlakyLink("n2")), (Expired, Nothing)]);
}

#[test]
fn restarts_spend_no_removal_budget() {
    let events = [(AtOnce, ZoneRestart("n2")), (Settled, ZoneRestart("n1")), (Settled, ZoneOutage("n2"))];
    play::<Model>(MinQuorum, &events);
}

#[test]
fn drained_voter_that_min_quorum_keeps_is_replaced() {
    let events = [(AtOnce, Crash("n3")), (AtOnce, Drain("n3")), (AtOnce, Join)];
    play::<Model>(
        Setup { min_quorum: 4, ..Standby.into() },
        &[&[(AtOnce, Join), (Settled, Leave("n2"))], &events[..]].concat(),
    );
}

#[test]
fn failed_voter_stays_within_the_floor_while_its_replacement_is_suspect() {
    let events = [
        (AtOnce, LeaderChange),
        (AtOnce, FlakyLink("n3")),
        (AtOnce, StandIn("n1")),
        (Brief, ShortReboot("n4")),
    ];
    play::<Model>(FiveAndStandby, &events);
}

#[test]
fn listed_stand_in_does_not_bypass_only_when_replaced() {
    let events = [
        (AtOnce, Scale(Stated, Slow)),
        (AtOnce, LongReboot("n5")),
        (Expired, LongReboot("n2")),
        (AtOnce, StandIn("n3")),
    ];
    play::<Model>(Setup { only_when_replaced: true, ..MinQuorum.into() }, &events);
}

#[test]
fn write_commits_once_a_drained_leader_has_passed_leadership_on() {
    let setup = Setup { min_quorum: 5, round_trip_millis: 100, ..Zones.into() };
    play::<Servers>(setup, &[(AtOnce, Crash("n3")), (AtOnce, Drain("n1"))]);
}

#[test]
fn leave_that_outlasts_its_call_succeeds_when_repeated() {
    let events =
        [(AtOnce, StandIn("n5")), (AtOnce, Join), (AtOnce, FlakyLink("n8")), (Settled, StandIn("n3"))];
    play::<ThroughFollower>(FiveAndStandby, &events);
}

#[test]
fn surplus_standby_that_crashed_during_an_outage_may_be_listed() {
    let events = [
        (AtOnce, Scale(Stated, SameAddress)),
        (AtOnce, SlowStop("n2")),
        (Expired, LeaderChange),
        (AtOnce, FlakyLink("n4")),
        (AtOnce, Crash("n5")),
        (AtOnce, Shrink),
    ];
    play::<Model>(Standby, &events);
}

#[test]
fn voter_that_is_demoted_between_two_failovers_stabilizes_again() {
    let events =
        [(AtOnce, LeaderChange), (AtOnce, Crash("n2")), (AtOnce, LowerTarget), (Brief, Absence("n1"))];
    play::<Model>(Setup { round_trip_millis: 300, ..Five.into() }, &events);
}

#[test]
fn servers_that_shared_an_address_move_to_different_ones() {
    let events = [
        (AtOnce, AdmitInPlaceOf("n1")),
        (AtOnce, LongReboot("n4")),
        (AtOnce, Move("n4")),
        (AtOnce, Move("n1")),
    ];
    play::<Model>(OnePerZone, &events);
}

#[test]
fn removal_at_the_return_of_a_voter_may_precede_the_promotion() {
    let events = [
        (AtOnce, FlakyLink("n2")),
        (Brief, LeaderChange),
        (Settled, LeaderChange),
        (Settled, Join),
        (Brief, TransferToBest),
        (Brief, Pause),
        (Settled, RemoveServer("n1")),
    ];
    play::<Model>(OnePerZone, &events);
}

#[test]
fn idle_leader_has_stored_that_its_standby_is_stable() {
    play::<Servers>(Setup { round_trip_millis: 200, ..Standby.into() }, &[(AtOnce, Absence("n1"))]);
}

/// The join is refused at first, and its handle keeps asking.
#[test]
fn join_that_had_to_wait_evicts_the_dead_voter_at_its_address() {
    for (shape, dead) in [(Three, "n1"), (Three, "n2"), (Stable, "n1"), (Stable, "n2")] {
        play::<ThroughFollower>(shape, &[(AtOnce, PrepareStop("n3")), (AtOnce, AdmitInPlaceOf(dead))]);
    }
}
