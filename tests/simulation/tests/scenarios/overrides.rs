//! Operator overrides and autopilot's safeguards, which must outlast a failover.

use autopilot::NodeStatus;
use autopilot::overrides::OverrideRequest;
use simulation::control_plane::AutopilotSettings;
use simulation::control_plane::operators::WitnessLie;
use simulation::world::World;

use crate::{commit, id, ms, other_than, seconds, voters};

fn store_ledgers(settings: &mut AutopilotSettings) {
    settings.stores_ledgers = true;
}

/// Three voters and a new non-voter, with autopilot running.
fn three_voters_and_new_server() -> (World, usize) {
    let mut world = World::with_autopilot(3, 1, store_ledgers);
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
        let (mut world, old) = three_voters_and_new_server();
        world.wait_for("the new server is promoted", |world| world.is_voter(3));
        let promotions = world.counter("autopilot: promotions");
        if cordoned {
            world.submit_override(OverrideRequest::Cordon { server: id(&world, 3), why: String::new() });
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
fn stop_approval_survives_failover() {
    let mut world = World::with_autopilot(5, 0, |settings| {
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

/// An operator removes a running server. Its tombstone keeps it out.
#[test]
fn removed_server_stays_out_until_restarted_or_readmitted() {
    for restarts in [true, false] {
        let mut world = World::with_autopilot(4, 0, store_ledgers);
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
        let mut world = World::with_autopilot(5, 0, |settings| settings.config.health.witnesses = witnesses);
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
    let mut world = World::with_autopilot(3, 1, |settings| {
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
    let mut world = World::with_autopilot(5, 2, |settings| {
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
        let mut world = World::with_autopilot(5, 0, |_| {});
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
