//! The health, the timers and the summary that a round computes.

use autopilot::core::{Round, RoundBuffers, Run, Suspension};
use autopilot::health::{DomainState, NodeType, ServerStats, SuspensionCause, Witnesses};
use autopilot::membership::{Configuration, Tombstone};
use autopilot::overrides::Actor;
use autopilot::testing::Situation;
use autopilot::{
    EventKind, HealthReason, LogIndex, NodeStatus, Reason, ServerState, Severity, StablePromoter, State,
    Term, Time,
};

use super::{Edit, MINUTE, NOW, Scripted, decides, ms};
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
    situation.with(|it| it.memory.tombstones.extend([(tombstone.id.clone(), tombstone)]))
}

#[test]
fn health_names_the_check_that_failed() {
    let three = || healthy(3, 0);
    let missed = |ago| three().history("n3", |it| (it.samples, it.sampled_at) = (1, Some(NOW - ms(ago))));
    let accused =
        |server| three().with(|it| it.witnesses = [(id(server), Witnesses { dead: 2, alive: 0 })].into());
    for (row, (cluster, name, expected)) in [
        (three().with(|it| it.view.last.index = LogIndex::ZERO), "n3", "no-leader"),
        (three().status("n3", NodeStatus::Unknown), "n3", "not-alive"),
        (three().broken(&[("n1", "n3"), ("n2", "n3")]), "n3", "unreachable"),
        (accused("n1"), "n1", "unreachable"),
        (accused("n3"), "n3", ""),
        // Two misses within half an update interval count as one.
        (missed(999).silent("n3", 300), "n3", ""),
        (missed(1_000).silent("n3", 300), "n3", "last-contact"),
        (three().stalled("n1"), "n1", "stalled"),
        (three().history("n3", |it| it.progress_at = Some(NOW - MINUTE)), "n3", ""),
    ]
    .into_iter()
    .enumerate()
    {
        let server = server(&cluster, name);
        assert_eq!(
            server.health.reasons.iter().map(HealthReason::code).collect::<String>(),
            expected,
            "row {row}"
        );
        assert_eq!(server.stable_at == Time::NEVER, !expected.is_empty(), "row {row}");
    }
}

#[test]
fn application_supplies_the_contact_and_the_engine_the_log_if_it_has_contact() {
    let fetched = ServerStats { last_contact: Some(ms(70)), last_term: Term(3), last_index: LogIndex(990) };
    let cluster =
        healthy(3, 0).with(|it| it.fetched = Some([(id("n2"), fetched), (id("n3"), fetched)].into()));
    let servers = run(&cluster.stats("n3", |it| *it = ServerStats::default())).memory.servers;
    assert_eq!(servers[&id("n2")].stats, ServerStats { last_index: LogIndex(1_000), ..fetched });
    assert_eq!(servers[&id("n3")].stats, fetched);
}

#[test]
fn only_a_nonvoter_that_was_never_healthy_is_joining_and_keeps_its_timer() {
    // The times are in milliseconds before and after now.
    for (name, proven, previous_index, progress, expected) in [
        ("n4", false, 1_000, 29_999, (Some(1), true)),
        ("n4", false, 1_000, 30_000, (None, true)),
        ("n4", false, 999, 30_000, (Some(30_000), true)),
        ("n4", true, 999, 0, (None, false)),
        ("n3", false, 999, 0, (None, false)),
    ] {
        let round = run(&healthy(3, 1).hung(name).history(name, |it| {
            (it.proven, it.progress_at) = (proven, Some(NOW - ms(progress)));
            it.stats.last_index = LogIndex(previous_index);
        }));
        let left = round.state.servers[&id(name)].joining_until.map(|it| it.since(NOW).as_millis());
        assert_eq!((left, round.memory.servers[&id(name)].progress_at.is_some()), expected, "{name}");
    }
}

#[test]
fn next_leader_inherits_decayed_flaps_but_no_stall_timer() {
    let mut cluster = healthy(3, 0).stalled("n1").flapping("n3");
    cluster.wait(MINUTE * 5);
    cluster.fail_over(&StablePromoter, "n2");
    let servers = cluster.inputs.memory.servers;
    assert_eq!((servers[&id("n1")].progress_at, servers[&id("n3")].flaps), (None, 2_000));
}

#[test]
fn lasting_failure_is_no_flap_and_a_limit_of_zero_ends_damping() {
    let history = &run(&healthy(3, 0).failed("n3")).memory.servers[&id("n3")];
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
    decides(&two().cordoned("n5"), "+n4", "promote n4 probation");
    decides(&two().healthy_for("n4", MINUTE), "+n4", "promote n4 policy");
    for (cluster, millis, expected) in [(one(), 0, false), (two(), 4_999, true), (two(), 5_000, false)] {
        let (mut leader, mut round) = (Run::new(Term(3), NOW, MINUTE, MINUTE), run(&cluster));
        leader.record_responses(NOW, Some(cluster.inputs.config), Ok(Vec::new()));
        leader.decided(&mut round);
        assert_eq!(leader.awaits_vote(&round.state, NOW + ms(millis)), expected, "{millis}");
    }
}

#[test]
fn suspension_starts_extends_and_ends_on_time() {
    let cause = SuspensionCause::TimeGap;
    let after = |gap, left| {
        healthy(3, 0).with(|it| {
            it.memory.last_state_at = Some(NOW - ms(gap));
            it.memory.suspended = Some(Suspension { until: NOW + ms(left), cause });
        })
    };
    let lost = |ago| healthy(1, 1).hung("n2").history("n2", |it| it.since = NOW - ms(ago));
    let outcome = |cluster: Situation| {
        let round = run(&cluster);
        let is_reported = round.events.iter().any(|it| it.what == EventKind::Suspended);
        round.memory.suspended.map(|it| (it.until.since(NOW).as_secs(), is_reported))
    };
    assert_eq!(outcome(after(6_000, 0)), None);
    assert_eq!(outcome(after(6_001, 0)), Some((10, true)));
    assert_eq!(outcome(after(6_001, 1)), Some((10, false)));
    assert_eq!(
        outcome(after(6_001, 1).with(|it| it.config.as_mut().unwrap().health.suspension = ms(0))),
        None
    );
    assert_eq!([9_999, 10_000].map(lost).map(outcome), [Some((10, true)), None]);
}

#[test]
fn stable_size_is_as_much_of_the_wanted_number_as_was_reached() {
    let size = |cluster: Situation, script| cluster.state(&Scripted(script)).stable_size;
    assert_eq!([1, 2, 3, 4].map(|standbys| size(healthy(3, standbys), "~9")), [4, 5, 7, 7].map(Some));
    assert_eq!(size(healthy(3, 0), "=5"), Some(3));
    assert_eq!([3, 4].map(|voters| size(healthy(voters, 0).hung("n3"), "=3")), [None, Some(3)]);
    assert_eq!(size(stable(3, 0).voter("n4").with(|it| it.view.is_leader = false), ""), Some(3));
    assert_eq!(size(healthy(1, 0).with(|it| it.view.configuration = Configuration::default()), ""), None);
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
    for (min_quorum, shown) in [(0, None), (3, Some("3"))] {
        let cluster = healthy(3, 1).meta("n4", "rule", "replica").config(|it| it.min_quorum = min_quorum);
        let state = cluster.state(&Scripted("~3"));
        assert_eq!(state.servers[&id("n4")].node_type, NodeType::READ_REPLICA);
        assert_eq!(state.optimistic_failure_tolerance, 7);
        assert_eq!(state.details.get(State::MIN_QUORUM).map(String::as_str), shown);
    }
}

#[test]
fn reused_buffers_leak_no_address_or_latency() {
    let Round { mut state, memory, .. } = run(&healthy(3, 0).latency("n2", "round-trip", "5ms"));
    state.servers.get_mut(&id("n2")).unwrap().address = "old:1".into();
    let reused = Round::run_with(&healthy(3, 0).inputs, &Scripted(""), &mut RoundBuffers { state, memory });
    assert_eq!(reused, healthy(3, 0).round(&Scripted("")));
}
