//! Operator overrides and autopilot's safeguards, which must outlast a failover.

use std::cell::Cell;
use std::panic::catch_unwind;
use std::time::Duration;

use autopilot::NodeStatus;
use autopilot::overrides::OverrideRequest;
use autopilot::plan::{Action, Verdict};
use simulation::control_plane::AutopilotSettings;
use simulation::control_plane::operators::WitnessLie;
use simulation::mutant::Mutant;
use simulation::world::World;

use crate::{commit, other_than, seconds};

thread_local! {
    /// The defect that is enabled for the scenarios on this thread.
    static PLANTED: Cell<Option<Mutant>> = const { Cell::new(None) };
}

/// A fault-free cluster with autopilot and this thread's planted defect.
fn cluster(voters: usize, spares: usize, configure: impl FnOnce(&mut AutopilotSettings)) -> World {
    let mut world = World::with_autopilot(voters, spares, configure);
    world.options.mutant = PLANTED.get().or(world.options.mutant);
    world
}

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn store_ledgers(settings: &mut AutopilotSettings) {
    settings.stores_ledgers = true;
}

fn id(world: &World, node: usize) -> autopilot::ServerId {
    world.servers[node].id().clone()
}

fn cordon(world: &mut World, node: usize) {
    let server = id(world, node);
    world.submit_override(OverrideRequest::Cordon { server, why: String::new() });
}

fn drain(world: &mut World, node: usize) {
    let server = id(world, node);
    world.submit_override(OverrideRequest::Drain { server, why: String::new() });
}

fn voters(world: &World) -> usize {
    (0..world.servers.len()).filter(|node| world.is_voter(*node)).count()
}

/// Three voters and a new non-voter, with autopilot running.
fn three_voters_and_new_server(configure: impl FnOnce(&mut AutopilotSettings)) -> (World, usize) {
    let mut world = cluster(3, 1, |settings| {
        store_ledgers(settings);
        configure(settings);
    });
    let leader = world.leader();
    world.wait_for("autopilot is running", |world| {
        world.autopilot_task(leader).is_some_and(|task| task.ledger_loaded)
    });
    world.wait_for("the new server is a member", |world| world.suffrage(3).is_some());
    (world, leader)
}

/// Crashes the leader and waits until autopilot runs on another server.
fn next_leader(world: &mut World, old: usize) -> usize {
    world.crash(old);
    world.wait_for("autopilot runs on another server", |world| {
        (0..world.servers.len())
            .any(|node| node != old && world.autopilot_task(node).is_some_and(|p| p.ledger_loaded))
    });
    world.leader()
}

/// An operator demotes a voter. The policy promotes it again unless it is cordoned. The cordon also binds the next
/// leader, until it is lifted.
#[test]
fn demoted_server_is_promoted_again_unless_cordoned() {
    for cordoned in [false, true] {
        let (mut world, old) = three_voters_and_new_server(|_| {});
        world.wait_for("the new server is promoted", |world| world.is_voter(3));
        let promotions = world.counter("autopilot: promotions");
        if cordoned {
            cordon(&mut world, 3);
        }
        world.run_for(ms(300));
        crate::mark_end_of_setup();
        let demote = raft::ConfigurationChange::DemoteVoter { id: id(&world, 3) };
        let request = world.change_membership(old, demote);
        world.wait_for("the server is demoted", |world| crate::change_completed(world, request));
        if cordoned {
            world.run_for(seconds(5));
            next_leader(&mut world, old);
            world.start(old);
            world.run_for(seconds(8));
            assert_eq!(
                world.suffrage(3),
                Some(raft::Suffrage::Nonvoter),
                "a cordoned server must not be promoted"
            );
            let server = id(&world, 3);
            world.submit_override(OverrideRequest::Uncordon { server });
        }
        world.wait_for("the server is promoted again", |world| world.is_voter(3));
        assert_eq!(world.counter("autopilot: promotions"), promotions + 1);
        world.assert_converges();
    }
}

#[test]
fn pause_survives_failover_and_expires() {
    let (mut world, old) = three_voters_and_new_server(|_| {});
    let paused_at = world.now;
    world.submit_override(OverrideRequest::Pause { lasts: seconds(9), why: String::new() });
    world.run_for(ms(300));
    next_leader(&mut world, old);
    world.start(old);
    world.wait_for("the new server is promoted", |world| world.is_voter(3));
    assert!(world.now.since(paused_at) >= ms(8_500), "after {:?}", world.now.since(paused_at));
    world.assert_converges();
}

#[test]
fn maintenance_window_delays_removal() {
    let mut world = cluster(3, 0, store_ledgers);
    let leader = world.leader();
    let node = other_than(&world, &[leader]);
    world.wait_for("autopilot is running", |world| {
        world.autopilot_task(leader).is_some_and(|task| task.ledger_loaded)
    });
    let server = Some(id(&world, node));
    let (starts_in, lasts) = (Duration::ZERO, seconds(8));
    world.submit_override(OverrideRequest::Schedule { server, starts_in, lasts, why: String::new() });
    world.run_for(ms(300));
    world.crash(node);
    world.run_for(seconds(7));
    assert!(world.is_voter(node), "the server must be kept during its maintenance window");
    world.wait_for("the server is removed", |world| world.suffrage(node).is_none());
    world.start(node);
    world.assert_converges();
}

#[test]
fn drained_leader_loses_leadership_and_vote() {
    let (mut world, old) = three_voters_and_new_server(|_| {});
    world.wait_for("the new server is promoted", |world| world.is_voter(3));
    drain(&mut world, old);
    world.wait_for("a new leader is elected", |world| {
        (0..4).any(|node| node != old && world.autopilot_task(node).is_some())
    });
    world.wait_for("the old leader is demoted", |world| !world.is_voter(old));
    let leader = world.leader();
    assert_ne!(leader, old);
    assert!(
        world
            .autopilot_task(leader)
            .expect("autopilot is running")
            .overrides
            .drained
            .contains_key(&id(&world, old))
    );
    world.run_for(seconds(5));
    assert_eq!((world.is_voter(old), voters(&world)), (false, 3), "a drained server must not be promoted");
    world.assert_converges();
}

#[test]
fn impossible_drain_reports_reason() {
    let mut world = cluster(1, 0, store_ledgers);
    let leader = world.leader();
    world.wait_for("autopilot is running", |world| {
        world.autopilot_task(leader).is_some_and(|task| task.ledger_loaded)
    });
    drain(&mut world, leader);
    world.run_for(seconds(3));
    let task = world.autopilot_task(leader).expect("autopilot is running");
    let decision = task.plan.decisions.iter().find(|decision| decision.action == Action::Transfer);
    let decision = decision.expect("a decision about the transfer");
    assert_eq!((decision.verdict, decision.reason.code()), (Verdict::Refused, "no-successor"));
    world.assert_converges();
}

#[test]
fn stop_approval_survives_failover() {
    let mut world = cluster(5, 0, |settings| {
        settings.stores_ledgers = true;
        settings.probes = false;
    });
    let old = world.leader();
    world.wait_for("autopilot is running", |world| {
        world.autopilot_task(old).is_some_and(|task| task.ledger_loaded)
    });
    world.run_for(seconds(3));
    let others: Vec<usize> = (0..5).filter(|node| *node != old).collect();
    assert_eq!(world.query_safe_to_stop(others[0]), Some(true));
    world.run_for(ms(300));
    let leader = next_leader(&mut world, old);
    world.run_for(seconds(1));
    // One server is down and another has a stop approval, so no third may stop.
    let another =
        others.iter().copied().find(|node| *node != leader && *node != others[0]).expect("a third server");
    assert_eq!(
        world.query_safe_to_stop(another),
        Some(false),
        "the old leader is down, and another stop is already approved"
    );
    world.start(old);
    world.assert_converges();
}

#[test]
fn stabilization_time_carries_over_failover_with_ledger() {
    for ledgers in [true, false] {
        let (mut world, old) = three_voters_and_new_server(|settings| {
            settings.stores_ledgers = ledgers;
            settings.config.server_stabilization_time = seconds(6);
        });
        world.run_for(seconds(5));
        assert!(!world.is_voter(3));
        let leader = next_leader(&mut world, old);
        let elected_at = world.now;
        world.wait_for("the new server is promoted", |world| world.is_voter(3));
        let waited = world.now.since(elected_at);
        assert_eq!(waited < seconds(4), ledgers, "{waited:?} under {leader}, ledgers: {ledgers}");
        world.start(old);
        world.assert_converges();
    }
}

#[test]
fn failure_during_election_restarts_stabilization_time() {
    let (mut world, old) = three_voters_and_new_server(|settings| {
        settings.config.server_stabilization_time = seconds(6);
    });
    world.run_for(seconds(5));
    world.crash(3);
    next_leader(&mut world, old);
    world.run_for(seconds(1));
    world.start(3);
    let restarted_at = world.now;
    world.wait_for("the new server is promoted", |world| world.is_voter(3));
    assert!(world.now.since(restarted_at) >= seconds(6), "{:?}", world.now.since(restarted_at));
    world.start(old);
    world.assert_converges();
}

#[test]
fn next_leader_readmits_server_removed_for_silence() {
    let mut world = cluster(4, 0, store_ledgers);
    let leader = world.leader();
    let node = other_than(&world, &[leader]);
    world.isolate(node);
    world.wait_for("the server is removed", |world| world.suffrage(node).is_none());
    world.run_for(seconds(1));
    next_leader(&mut world, leader);
    world.start(leader);
    world.network.cuts.clear();
    world.wait_for("the server is promoted", |world| world.is_voter(node));
    world.assert_converges();
}

#[test]
fn scale_in_from_nine_to_three_keeps_the_quorum() {
    let mut world = cluster(9, 0, |settings| settings.config.min_quorum = 9);
    let leader = world.leader();
    for node in (0..9).filter(|node| *node != leader).take(6) {
        for _ in 0..20 {
            world.run_for(ms(110));
            world.prepare_stop(node);
        }
        world.terminate(node);
    }
    world.run_for(seconds(2));
    commit(&mut world, leader, 1);
}

/// An operator removes a running server. Its tombstone keeps it out.
#[test]
fn removed_server_stays_out_until_restarted_or_readmitted() {
    for restarts in [true, false] {
        let mut world = cluster(4, 0, store_ledgers);
        let leader = world.leader();
        let node = other_than(&world, &[leader]);
        world.run_for(seconds(1));
        while !world.request_removal(node) {
            world.run_for(ms(7));
        }
        world.wait_for("the server is removed", |world| world.suffrage(node).is_none());
        world.run_for(seconds(1));
        let new_leader = next_leader(&mut world, leader);
        world.start(leader);
        world.run_for(seconds(6));
        assert_eq!(world.suffrage(node), None, "leader {new_leader} must not readmit the server");
        assert!(world.counter("autopilot: admissions blocked by a tombstone") > 0);
        if restarts {
            world.crash(node);
            world.start(node);
        } else {
            world.fleet.operators.to_readmit.insert(node);
        }
        world.wait_for("the server is promoted", |world| world.is_voter(node));
        world.assert_converges();
    }
}

/// The leader cannot reach a voter, and its application reports the voter as failed, so it asks witnesses to confirm
/// the failure.
#[test]
fn one_lying_or_partitioned_witness_causes_no_removal() {
    // Even if one confirmation suffices, the witnesses that reach the voter outweigh the lying one.
    for (witnesses, lies) in [(2, true), (2, false), (1, true)] {
        let mut world = cluster(5, 0, |settings| settings.config.health.witnesses = witnesses);
        let leader = world.leader();
        let node = other_than(&world, &[leader]);
        let faulty_witness = other_than(&world, &[leader, node]);
        world.misreport_status(Some(leader), node, Some(NodeStatus::Failed), seconds(10));
        world.network.cuts.extend([(leader, node), (node, leader)]);
        if lies {
            let until = world.now + seconds(10);
            world.fleet.lying_witnesses.insert(faulty_witness, WitnessLie { until, dead: true });
        } else {
            world.network.cuts.extend([(faulty_witness, node), (node, faulty_witness)]);
        }
        world.run_for(seconds(9));
        assert_eq!(
            (world.leader(), world.is_voter(node)),
            (leader, true),
            "two witnesses reach the voter, lies: {lies}"
        );
        assert!(world.counter("autopilot refuses: not-corroborated") > 0);
        world.network.cuts.clear();
        world.terminate(node);
        world
            .wait_for("the server is removed once it is really dead", |world| world.suffrage(node).is_none());
        world.assert_converges();
    }
}

#[test]
fn flapping_server_needs_longer_stabilization_time() {
    let mut world = cluster(3, 1, |settings| {
        settings.config.health.flap_limit = 3;
        settings.config.health.flap_half_life = seconds(8);
    });
    world.wait_for("the new server is a member", |world| world.suffrage(3).is_some());
    for _ in 0..3 {
        world.run_for(ms(1_200));
        world.crash(3);
        world.run_for(ms(1_200));
        world.start(3);
    }
    let restarted_at = world.now;
    world.run_for(seconds(5));
    assert!(!world.is_voter(3), "a flapping server must wait beyond the stabilization time");
    world.wait_for("the server is promoted", |world| world.is_voter(3));
    assert!(world.now.since(restarted_at) < seconds(20));
    world.assert_converges();
}

#[test]
fn change_rate_limit_survives_failover() {
    let mut world = cluster(5, 2, |settings| {
        store_ledgers(settings);
        settings.config.changes.max = 1;
        settings.config.changes.window = seconds(12);
    });
    let old = world.leader();
    world.wait_for("the first server is promoted", |world| voters(world) == 6);
    let promoted_at = world.now;
    world.run_for(seconds(1));
    commit(&mut world, old, 1);
    next_leader(&mut world, old);
    world.start(old);
    world.wait_for("the second server is promoted", |world| voters(world) == 7);
    assert!(world.now.since(promoted_at) >= seconds(12), "{:?}", world.now.since(promoted_at));
    world.assert_converges();
}

/// The application knows no servers, or does not know the leader. A server's absence from its list then proves nothing.
#[test]
fn incomplete_application_view_causes_no_removal() {
    for empty_view in [true, false] {
        let mut world = cluster(5, 0, |_| {});
        let leader = world.leader();
        let dead = other_than(&world, &[leader]);
        match empty_view {
            true => {
                world.fleet.application_faults.entry(leader).or_default().empty_until =
                    world.now + seconds(10);
            }
            false => world.misreport_status(None, leader, None, seconds(10)),
        }
        world.crash(dead);
        world.run_for(seconds(9));
        assert!(world.is_voter(dead), "empty view: {empty_view}");
        world.start(dead);
        world.assert_converges();
    }
}

/// Covers defects that random runs may miss.
#[test]
fn rarely_triggered_defects_fail_their_scenarios() {
    let scenarios: [(&str, fn()); 5] = [
        ("incomplete-server-list-trusted", incomplete_application_view_causes_no_removal),
        ("flaps-ignored", flapping_server_needs_longer_stabilization_time),
        ("limits-reset-on-failover", change_rate_limit_survives_failover),
        ("tombstones-lost", removed_server_stays_out_until_restarted_or_readmitted),
        ("alive-reports-ignored", one_lying_or_partitioned_witness_causes_no_removal),
    ];
    for (defect, scenario) in scenarios {
        let mutant = Mutant::from_name(defect).filter(|mutant| mutant.is_available());
        if mutant.is_none() {
            continue;
        }
        PLANTED.set(mutant);
        let result = catch_unwind(scenario);
        PLANTED.set(None);
        assert!(result.is_err(), "the scenario does not detect {defect}");
    }
}
