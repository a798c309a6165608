//! Autopilot scenarios that `tests/simulation/catalogue.md` does not list: coinciding failures, pauses, policies and
//! address changes.
//!
//! Unless a test changes it, the stabilization time is two seconds.

use raft::core::Request;
use raft::{ConfigurationChange, Suffrage};
use simulation::control_plane::Policy;
use simulation::world::World;

use super::{followers, removals, voters};
use crate::{change_completed, commit, seconds};

#[test]
fn simultaneous_voter_and_nonvoter_failure_is_repaired() {
    let mut world = World::with_autopilot(3, 1, |_| {});
    world.wait_for("the new server is a member", |world| world.suffrage(3).is_some());
    let victim = followers(&mut world)[0];
    world.terminate(victim);
    world.terminate(3);
    world.wait_for("both are removed", |world| {
        world.suffrage(3).is_none() && world.suffrage(victim).is_none()
    });
    assert_eq!(voters(&world), 2);
    world.spawn_server();
    world.wait_for("a third voter is promoted", |world| voters(world) == 3);
    world.assert_converges();
}

/// The stabilization time is ten minutes here, but a former voter does not wait for it.
#[test]
fn returning_voter_counts_towards_quorum_again() {
    let mut world = World::with_autopilot(5, 0, |settings| {
        settings.config.server_stabilization_time = seconds(600);
        settings.config.removal.voter_after = Some(seconds(2));
        settings.config.health.flap_limit = 3;
    });
    let leader = world.leader();
    let others = followers(&mut world);
    world.crash(others[0]);
    world.wait_for("the server is removed", |world| world.suffrage(others[0]).is_none());
    world.start(others[0]);
    world.wait_for("the server is promoted again", |world| world.is_voter(others[0]));
    world.crash(others[1]);
    world.crash(others[2]);
    commit(&mut world, leader, 3);
    world.start(others[1]);
    world.start(others[2]);
    world.assert_converges();
    assert_eq!((removals(&world), voters(&world)), (1, 5));
}

/// A new server that is catching up does not respond to gossip. Its responses to the leader show that it is alive.
#[test]
fn new_server_installing_snapshot_is_not_removed() {
    let mut world = World::with_autopilot(3, 0, |_| {});
    let leader = world.leader();
    commit(&mut world, leader, 50);
    let new_server = world.spawn_server();
    world.wait_for("the server is a member", |world| world.suffrage(new_server).is_some());
    world.misreport_status(None, new_server, Some(autopilot::NodeStatus::Failed), seconds(10));
    world.run_for(seconds(9));
    assert_eq!((world.suffrage(new_server), removals(&world)), (Some(Suffrage::Nonvoter), 0));
    world.wait_for("the server is promoted", |world| world.is_voter(new_server));
    world.assert_converges();
}

/// The leader keeps resending the snapshot, which must not count as progress.
#[test]
fn new_server_that_dies_before_snapshot_is_removed() {
    let mut options = simulation::options::Options::fault_free(3, 0);
    let mut settings = simulation::control_plane::AutopilotSettings::fault_free();
    settings.config.health.joining = seconds(3);
    options.autopilot = Some(settings);
    options.real_storage = false;
    options.snapshot_every = 10;
    options.config.trailing_logs = 0;
    let mut world = World::new(options);
    let leader = world.leader();
    commit(&mut world, leader, 40);
    let new_server = world.spawn_server();
    world.request_filter = Some(Box::new(move |_, to, request| {
        to != new_server || !matches!(request, Request::InstallSnapshot { .. })
    }));
    world.wait_for("the server is a member", |world| world.suffrage(new_server).is_some());
    world.wait_for("a snapshot is being sent", |world| world.counter("snapshots sent") > 0);
    world.terminate(new_server);
    world.request_filter = None;
    world.run_for(seconds(20));
    assert_eq!(world.suffrage(new_server), None);
    world.assert_converges();
}

#[test]
fn server_removed_by_operator_stays_removed() {
    let mut world = World::with_autopilot(4, 0, |_| {});
    let leader = world.leader();
    let removed = followers(&mut world)[0];
    let id = world.servers[removed].id().clone();
    // Marks it as removed by an operator, so that it is not readmitted.
    world.fleet.excluded.insert(removed);
    world.change_membership(leader, ConfigurationChange::RemoveServer { id });
    world.run_for(seconds(10));
    assert_eq!((world.suffrage(removed), voters(&world)), (None, 3));
    world.assert_converges();
}

/// A single-voter cluster can detect a pause of its own process only by a large advance of its clock.
#[test]
fn pause_or_clock_jump_restarts_stabilization_time() {
    for jump in [false, true] {
        let mut world = World::with_autopilot(1, 1, |_| {});
        world.wait_for("the new server is a member", |world| world.suffrage(1).is_some());
        world.run_for(seconds(1));
        if jump {
            world.servers[0].clock.jump(seconds(30));
        } else {
            for node in 0..2 {
                world.servers[node].paused_until = world.now + seconds(30);
            }
            world.run_for(seconds(30));
        }
        let resumed_at = world.now;
        world.wait_for("the server is promoted", |world| world.is_voter(1));
        assert!(
            world.now.since(resumed_at) >= seconds(2),
            "after {:?}, jump: {jump}",
            world.now.since(resumed_at)
        );
        world.assert_converges();
    }
}

#[test]
fn leader_changes_nothing_after_long_pause() {
    let mut world = World::with_autopilot(3, 0, |_| {});
    let leader = world.leader();
    world.servers[leader].paused_until = world.now + seconds(30);
    world.run_for(seconds(31));
    assert_ne!(world.leader(), leader);
    world.assert_converges();
    assert_eq!(voters(&world), 3);
}

/// Stats requests hang. A server without current stats is not promoted, however good its last ones were.
#[test]
fn server_without_stats_is_not_promoted() {
    let mut world = World::with_autopilot(3, 1, |settings| settings.supplies_stats = true);
    let leader = world.leader();
    world.wait_for("the new server is a member", |world| world.suffrage(3).is_some());
    // For 20 s, the leader's application supplies stats for only a share of the members, here none.
    world.fleet.application_faults.entry(leader).or_default().partial_stats_until = world.now + seconds(20);
    world.fleet.partial_stats_per_mille = 0;
    world.run_for(seconds(10));
    assert!(!world.is_voter(3));
    world.assert_converges();
    assert!(world.is_voter(3));
}

/// The policy wants three voters and the lowest id as leader, and proposes unsafe changes to get there.
#[test]
fn policy_gets_exactly_three_voters_of_ten() {
    let mut world = World::with_autopilot(1, 9, |settings| settings.policy = Policy::Unsafe);
    let member = |world: &World, node: usize| world.suffrage(node).is_some();
    world.wait_for("all ten are members", |world| (0..10).all(|node| member(world, node)));
    world.wait_for("there are three voters", |world| voters(world) == 3);
    world.run_for(seconds(10));
    assert_eq!(voters(&world), 3);
    let leader = world.leader();
    world.terminate(leader);
    world.wait_for("another server replaces the leader as a voter", |world| {
        voters(world) == 3 && !world.is_voter(leader)
    });
    world.assert_converges();
}

#[test]
fn leader_is_never_demoted() {
    let mut world = World::with_autopilot(5, 0, |settings| settings.policy = Policy::Unsafe);
    world.wait_for("two voters are demoted", |world| world.counter("autopilot: demotions") == 2);
    let leader = world.leader();
    assert_eq!((voters(&world), world.is_voter(leader)), (3, true));
    world.wait_for("the policy's preferred server leads", |world| world.leads(0));
    world.assert_converges();
}

/// Servers restart at new addresses one at a time, and an operator updates each address: all remain voters. Then all
/// move at once and cannot reach each other: nothing is committed until they move back.
#[test]
fn changing_all_addresses_loses_no_voter() {
    let mut world = World::with_autopilot(3, 0, |_| {});
    let move_to = |world: &mut World, node: usize, domain: &str| {
        world.crash(node);
        let address = format!("{}.{domain}:7000", world.servers[node].id());
        world.set_address(node, &address);
        world.start(node);
    };
    for node in 0..3 {
        world.leader();
        move_to(&mut world, node, "new");
        let leader = world.leader();
        let request = world.add_voter(leader, node);
        world.wait_for("the address change commits", |world| change_completed(world, request));
        commit(&mut world, leader, 3);
    }
    assert_eq!((removals(&world), voters(&world)), (0, 3));
    assert_eq!(world.counter("autopilot: promotions"), 0, "a moved server must not be treated as new");
    let leader = world.leader();
    let committed = world.checks.committed_log.len();
    let members = world.core(leader).configuration().clone();
    (0..3).for_each(|node| move_to(&mut world, node, "lost"));
    world.run_for(seconds(20));
    assert!(!(0..3).any(|node| world.leads(node)));
    assert_eq!(world.checks.committed_log.len(), committed);
    (0..3).for_each(|node| move_to(&mut world, node, "new"));
    let leader = world.leader();
    assert_eq!(*world.core(leader).configuration(), members);
    world.assert_converges();
    assert_eq!((removals(&world), voters(&world)), (0, 3));
}
