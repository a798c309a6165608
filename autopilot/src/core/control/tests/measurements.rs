//! The evidence that follows from reports, latencies and probes.

use super::*;
use crate::core::Probe;
use crate::model::{Latency, MemberReport, NodeStatus, Witnesses};

/// The followers are 20 ms away, and a sync takes 10 ms except on n3.
fn run_with_latencies(sync_of_n3: u32) -> Run {
    let latency = |(server, sync, trip)| (id(server), Latency::new(Some(MS * sync), Some(MS * trip)));
    let mut run = run_in(&cluster(3, 0));
    run.reported(
        [("n1", 10, 0), ("n2", 10, 20), ("n3", sync_of_n3, 20)].map(latency).into(),
        BTreeMap::new(),
    );
    run
}

/// Each of these servers reports whether it reaches n3.
fn run_with_links(attempts: &[(&str, bool)]) -> Run {
    let report = |reaches: bool| MemberReport::with_round_trips([(id("n3"), reaches.then_some(MS))]);
    let reports = attempts.iter().map(|(from, reaches)| (id(from), report(*reaches))).collect();
    let mut run = run_in(&cluster(4, 0));
    run.reported([(id("n1"), Latency::default())].into(), reports);
    run
}

#[test]
fn only_a_leader_with_measurements_compares_servers() {
    let follower = cluster(3, 0).with(|it| it.view.is_leader = false);
    assert_eq!(observe(&mut run_with_latencies(10), &follower).evidence, Evidence::default());
    assert_eq!(observe(&mut run_in(&cluster(3, 0)), &cluster(3, 0)).evidence, Evidence::default());
}

#[test]
fn outlier_needs_more_than_four_typical_commits_and_fifty_milliseconds() {
    for (sync, outlier_for) in [(210, None), (211, Some(Duration::ZERO))] {
        let latencies = observe(&mut run_with_latencies(sync), &cluster(3, 0)).evidence.latencies;
        assert_eq!(latencies[&id("n2")].commit_time, Some(MS * 50));
        assert_eq!(latencies[&id("n3")].outlier_for, outlier_for);
    }
}

#[test]
fn entries_in_flight_follow_the_write_rate_of_two_windows() {
    // Of n3's sync time, only half the stall timeout counts.
    let (mut run, mut situation) = (run_with_latencies(5_000), cluster(3, 0));
    for (written, expected) in [(0, [0, 0]), (2_000, [60, 3_540]), (0, [60, 3_540]), (0, [0, 0])] {
        situation.inputs.now = situation.inputs.now + SECOND * 2;
        situation.inputs.view.last.index.0 += written;
        let evidence = observe(&mut run, &situation).evidence;
        assert_eq!(["n2", "n3"].map(|it| evidence.in_flight(&id(it))), expected);
    }
}

#[test]
fn probe_measures_sync_times_if_the_engine_does_not() {
    let (mut run, mut situation) = (run_in(&cluster(3, 0)), cluster(3, 0));
    let view = &mut situation.inputs.view;
    let mut probe = Probe::begin(NOW, view);
    view.last.index.0 += 1;
    probe.observe(NOW, view);
    view.stats.values_mut().for_each(|it| it.last_index.0 += 1);
    probe.observe(NOW + MS, view);
    run.probed(&probe);
    view.stats.retain(|id, _| id.as_str() == "n2");
    let evidence = observe(&mut run, &situation).evidence;
    assert_eq!(["n1", "n2", "n3"].map(|it| evidence.latency(&id(it)).sync_time), [Some(MS), Some(MS), None]);
}

#[test]
fn link_is_broken_only_if_its_target_runs() {
    let evidence_of = |attempts: &[(&str, bool)], silence_ms| {
        let mut run = run_with_links(attempts);
        let situation = silent(cluster(4, 0), "n3", silence_ms);
        observe(&mut run, &situation);
        observe(&mut run, &situation.with(|it| it.now = NOW + SECOND * 4)).evidence
    };
    let is_broken = |it: &Evidence, from| it.broken_links.contains(&(id(from), id("n3")));
    let unreachable = |it: &Evidence, from| it.latencies[&id(from)].unreachable;

    let responds_to_leader = evidence_of(&[("n2", false), ("n4", false)], 10);
    assert!(is_broken(&responds_to_leader, "n2"));
    assert_eq!(unreachable(&responds_to_leader, "n2"), Some(0));

    let dead = evidence_of(&[("n2", false), ("n4", false)], 5_000);
    assert!(!is_broken(&dead, "n2"));
    assert_eq!(unreachable(&dead, "n2"), Some(0));

    let reached_by_n4 = evidence_of(&[("n2", false), ("n4", true)], 5_000);
    assert!(is_broken(&reached_by_n4, "n2"));
    assert_eq!(unreachable(&reached_by_n4, "n2"), Some(1));

    let missed_by_leader = evidence_of(&[("n1", false), ("n4", true)], 10);
    assert!(is_broken(&missed_by_leader, "n1"));
    assert_eq!(unreachable(&missed_by_leader, "n1"), Some(0));
}

#[test]
fn followers_testify_about_failed_servers_if_witnesses_are_required() {
    let mut run = run_with_links(&[("n1", false), ("n2", false), ("n4", true)]);
    let situation = cluster(4, 0).failed("n3").status("n1", NodeStatus::Failed);
    assert!(observe(&mut run, &situation).witnesses.is_empty());
    let inputs = observe(&mut run, &situation.config(|it| it.health.witnesses = 1));
    assert_eq!(inputs.witnesses, [(id("n3"), Witnesses { dead: 1, alive: 1 })].into());
}

#[test]
fn failed_server_progresses_only_if_its_log_grows() {
    let situation = cluster(3, 0).status("n2", NodeStatus::Failed).status("n3", NodeStatus::Failed);
    let mut run = run_in(&situation);
    let evidence = observe(&mut run, &situation.with(|it| stats(it, "n3").last_index.0 += 1)).evidence;
    assert_eq!(evidence.progressing, [id("n3")].into());
}
