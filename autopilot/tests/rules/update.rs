//! The health, the timers and the summary that a round computes.

use autopilot::core::{Round, RoundBuffers, Suspension};
use autopilot::health::{DomainState, NodeType, ServerStats, SuspensionCause, Witnesses};
use autopilot::internals::Run;
use autopilot::membership::{Configuration, Tombstone};
use autopilot::overrides::Actor;
use autopilot::testing::Situation;
use autopilot::{
    EventKind, HealthReason, LogIndex, NodeStatus, Reason, ServerState, Severity, StablePromoter, Term, Time,
};

use super::{Edit, MINUTE, NOW, decides, ms, scripted};
use crate::support::id;
use crate::support::promoters::KeepThreeVoters;
use crate::support::rounds::{healthy, run, stable};

fn server(situation: &Situation, server: &str) -> ServerState {
    run(situation).state.servers.remove(&id(server)).unwrap()
}

/// Adds a non-voter that autopilot had removed, and that has just become healthy.
fn returned(situation: Situation, server: &str) -> Situation {
    let (id, by, why) = (id(server), Actor::AUTOPILOT, Reason::Stale);
    let tombstone = Tombstone { id, incarnation: None, by, why, at: NOW, term: Term(3), index: None };
    let situation = situation.nonvoter(server).recovered(server);
    situation.with(|it| it.history.tombstones.extend([(tombstone.id.clone(), tombstone)]))
}

/// Returns the codes of the health checks that the server fails.
#[track_caller]
fn failed_checks(situation: &Situation, name: &str) -> String {
    let server = server(situation, name);
    assert_eq!(server.stable_at == Time::NEVER, !server.health.reasons.is_empty());
    server.health.reasons.iter().map(HealthReason::code).collect()
}

#[test]
fn health_names_the_check_that_failed() {
    let empty_log = healthy(3, 0).with(|it| it.view.last.index = LogIndex::ZERO);
    assert_eq!(failed_checks(&empty_log, "n3"), "no-leader");
    assert_eq!(failed_checks(&healthy(3, 0).status("n3", NodeStatus::Unknown), "n3"), "not-alive");
    assert_eq!(failed_checks(&healthy(3, 0).broken(&[("n1", "n3"), ("n2", "n3")]), "n3"), "unreachable");
    assert_eq!(failed_checks(&healthy(3, 0).stalled("n1"), "n1"), "stalled");
    let idle = healthy(3, 0).history("n3", |it| it.progress_at = Some(NOW - MINUTE));
    assert_eq!(failed_checks(&idle, "n3"), "", "a server that lacks no entry is not stalled");
}

#[test]
fn witnesses_make_only_the_leader_unreachable() {
    let reported_dead = |server| {
        healthy(3, 0).with(|it| it.witnesses = [(id(server), Witnesses { dead: 2, alive: 0 })].into())
    };
    assert_eq!(failed_checks(&reported_dead("n1"), "n1"), "unreachable");
    assert_eq!(failed_checks(&reported_dead("n3"), "n3"), "");
}

#[test]
fn two_misses_within_half_an_update_interval_count_as_one() {
    let second_miss_after = |interval| {
        healthy(3, 0).silent("n3", 300).history("n3", |it| {
            it.samples = 1;
            it.sampled_at = Some(NOW - interval);
        })
    };
    assert_eq!(failed_checks(&second_miss_after(ms(999)), "n3"), "");
    assert_eq!(failed_checks(&second_miss_after(ms(1_000)), "n3"), "last-contact");
}

#[test]
fn application_supplies_the_contact_and_the_engine_the_log_if_it_has_contact() {
    let fetched = ServerStats { last_contact: Some(ms(70)), last_term: Term(3), last_index: LogIndex(990) };
    let cluster =
        healthy(3, 0).with(|it| it.fetched = Some([(id("n2"), fetched), (id("n3"), fetched)].into()));
    let servers = run(&cluster.stats("n3", |it| *it = ServerStats::default())).history.servers;
    assert_eq!(servers[&id("n2")].stats, ServerStats { last_index: LogIndex(1_000), ..fetched });
    assert_eq!(servers[&id("n3")].stats, fetched);
}

#[test]
fn only_a_nonvoter_that_was_never_healthy_is_joining_and_keeps_its_timer() {
    let never_healthy = |name, since_progress| {
        healthy(3, 1).hung(name).history(name, |it| {
            it.proven = false;
            it.progress_at = Some(NOW - since_progress);
        })
    };
    let receiving_entries =
        |name| never_healthy(name, ms(30_000)).history(name, |it| it.stats.last_index = LogIndex(999));
    let has_timer = |cluster: &Situation, name| run(cluster).history.servers[&id(name)].progress_at.is_some();

    for (cluster, joining_until) in [
        (never_healthy("n4", ms(29_999)), Some(NOW + ms(1))),
        (never_healthy("n4", ms(30_000)), None),
        (receiving_entries("n4"), Some(NOW + ms(30_000))),
    ] {
        assert_eq!(server(&cluster, "n4").joining_until, joining_until);
        assert!(has_timer(&cluster, "n4"));
    }

    let once_healthy = receiving_entries("n4").history("n4", |it| it.proven = true);
    let voter = receiving_entries("n3");
    for (cluster, name) in [(once_healthy, "n4"), (voter, "n3")] {
        assert_eq!(server(&cluster, name).joining_until, None, "{name}");
        assert!(!has_timer(&cluster, name), "{name}");
    }
}

#[test]
fn next_leader_inherits_decayed_flaps_but_no_stall_timer() {
    let mut cluster = healthy(3, 0).stalled("n1").flapping("n3");
    cluster.wait(MINUTE * 5);
    cluster.fail_over(&StablePromoter, "n2");
    let servers = cluster.inputs.history.servers;
    assert_eq!(servers[&id("n1")].progress_at, None);
    assert_eq!(servers[&id("n3")].flaps, 2_000, "half of four flaps, in thousandths");
}

#[test]
fn lasting_failure_is_no_flap_and_a_limit_of_zero_ends_damping() {
    let history = &run(&healthy(3, 0).failed("n3")).history.servers[&id("n3")];
    assert_eq!((history.flaps, history.flaps_at), (0, Time::ZERO));
    let undamped = healthy(3, 0).flapping("n3").config(|it| it.health.flap_limit = 0);
    assert_eq!(server(&undamped, "n3").flapping_until, None);
}

#[test]
fn flapping_standby_is_exempt_only_if_no_other_can_balance_its_zone() {
    let zoned = |zones| healthy(3, 2).zones(zones).flapping("n4").meta("n4", "vote", "");
    let is_exempt = |it: Situation| it.state(&KeepThreeVoters).servers[&id("n4")].is_stable(NOW);
    assert!(is_exempt(zoned("a a b c d")));
    assert!(!is_exempt(zoned("a a b b d")));
    assert!(!is_exempt(zoned("a a b c c")));
    assert!(is_exempt(zoned("a a b c c").hung("n5")));
}

#[test]
fn odd_number_of_voters_hurries_only_for_two_returning_servers() {
    let one = || returned(healthy(3, 0), "n4");
    let two = || returned(one(), "n5");
    assert_eq!(run(&two()).plan.step.unwrap().reason, Reason::Returned { before: 1, after: 2 });
    decides(&two().cordoned("n5"), &scripted().promote("n4"), "promote n4 probation");
    decides(&two().healthy_for("n4", MINUTE), &scripted().promote("n4"), "promote n4 policy");

    let awaits_vote = |cluster: Situation, elapsed| {
        let mut leader = Run::new(Term(3), NOW, MINUTE, MINUTE);
        let mut round = run(&cluster);
        leader.record_responses(NOW, Some(cluster.inputs.config), Ok(Vec::new()));
        leader.decided(&mut round);
        leader.awaits_vote(&round.state, NOW + elapsed)
    };
    assert!(!awaits_vote(one(), ms(0)));
    assert!(awaits_vote(two(), ms(4_999)));
    assert!(!awaits_vote(two(), ms(5_000)));
}

#[test]
fn suspension_starts_extends_and_ends_on_time() {
    let last_round = |ago| healthy(3, 0).with(|it| it.history.last_state_at = Some(NOW - ago));
    let suspended_until = |cluster: Situation, until| {
        cluster.with(|it| it.history.suspended = Some(Suspension { until, cause: SuspensionCause::TimeGap }))
    };
    let end = |cluster: &Situation| run(cluster).history.suspended.map(|it| it.until);
    let is_reported =
        |cluster: &Situation| run(cluster).events.iter().any(|it| it.what == EventKind::Suspended);
    let in_ten_seconds = Some(NOW + ms(10_000));

    let ended = suspended_until(last_round(ms(6_000)), NOW);
    assert_eq!(end(&ended), None);

    // More than three update intervals have passed since the last round.
    let restarted = suspended_until(last_round(ms(6_001)), NOW);
    assert_eq!(end(&restarted), in_ten_seconds);
    assert!(is_reported(&restarted));

    let extended = suspended_until(last_round(ms(6_001)), NOW + ms(1));
    assert_eq!(end(&extended), in_ten_seconds);
    assert!(!is_reported(&extended));
    assert_eq!(end(&extended.config(|it| it.health.suspension = ms(0))), None);

    let only_follower_lost = |ago| healthy(1, 1).hung("n2").history("n2", |it| it.since = NOW - ago);
    assert_eq!(end(&only_follower_lost(ms(9_999))), in_ten_seconds);
    assert!(is_reported(&only_follower_lost(ms(9_999))));
    assert_eq!(end(&only_follower_lost(ms(10_000))), None);
}

#[test]
fn stable_size_is_as_much_of_the_wanted_number_as_was_reached() {
    let migrating_to_nine = scripted().migrate_to_voters(9);
    let size_with_standbys = |standbys| healthy(3, standbys).state(&migrating_to_nine).stable_size;
    assert_eq!(size_with_standbys(1), Some(4));
    assert_eq!(size_with_standbys(2), Some(5));
    assert_eq!(size_with_standbys(3), Some(7));
    assert_eq!(size_with_standbys(4), Some(7));

    let size_requiring =
        |voters, cluster: Situation| cluster.state(&scripted().require_voters(voters)).stable_size;
    assert_eq!(size_requiring(5, healthy(3, 0)), Some(3));
    assert_eq!(size_requiring(3, healthy(3, 0).hung("n3")), None, "three were never stable together");
    assert_eq!(size_requiring(3, healthy(4, 0).hung("n3")), Some(3));

    let follower = stable(3, 0).voter("n4").with(|it| it.view.is_leader = false);
    assert_eq!(follower.state(&scripted()).stable_size, Some(3), "only a leader raises it");
    let no_members = healthy(1, 0).with(|it| it.view.configuration = Configuration::default());
    assert_eq!(no_members.state(&scripted()).stable_size, None);
}

#[test]
fn broken_links_cost_one_voter_each_unless_they_share_it() {
    let tolerance = |links: [_; 2]| run(&healthy(5, 0).broken(&links)).state.failure_tolerance;
    assert_eq!(tolerance([("n2", "n3"), ("n4", "n5")]), 0);
    assert_eq!(tolerance([("n2", "n3"), ("n2", "n4")]), 1);
    assert_eq!(tolerance([("n5", "n3"), ("n5", "n4")]), 1);
    assert_eq!(run(&healthy(5, 0).broken(&[("n2", "n3")]).hung("n5")).state.severity, Severity::QuorumAtRisk);
}

#[test]
fn voter_without_a_zone_fails_alone_and_a_zone_without_voters_does_not_count() {
    let cluster = healthy(5, 1).zones("a a b").meta("n6", "zone", "c");
    let tolerance = cluster.state(&KeepThreeVoters).domain_tolerance.unwrap();
    assert_eq!((tolerance.worst, tolerance.best), (1, 2));
    assert_eq!(
        tolerance.domains["a"],
        DomainState { voters: 2, healthy_voters: 2, standbys: 0, expendable: true }
    );
}

#[test]
fn state_has_the_descriptions_of_the_promoter() {
    for min_quorum in [0, 3] {
        let cluster = healthy(3, 1).meta("n4", "rule", "replica").config(|it| it.min_quorum = min_quorum);
        let state = cluster.state(&scripted().migrate_to_voters(3));
        assert_eq!(state.servers[&id("n4")].node_type, NodeType::READ_REPLICA);
        assert_eq!(state.optimistic_failure_tolerance, 7);
        assert_eq!(state.min_quorum, min_quorum);
    }
}

#[test]
fn reused_buffers_leak_no_address_or_latency() {
    let Round { mut state, history, .. } = run(&healthy(3, 0).latency("n2", "round-trip", "5ms"));
    state.servers.get_mut(&id("n2")).unwrap().address = "old:1".into();
    let reused = Round::decide_in(&mut RoundBuffers { state, history }, &healthy(3, 0).inputs, &scripted());
    assert_eq!(reused, healthy(3, 0).round(&scripted()));
}
