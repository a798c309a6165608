//! Autopilot scenarios that `tests/simulation/catalogue.md` does not list: lost snapshots, pauses, policies and
//! address changes.
//!
//! Unless a test changes it, the stabilization time is two seconds.

use raft::core::Request;
use simulation::control_plane::Policy;
use simulation::world::World;

use super::removals;
use crate::{change_completed, commit, seconds, voters};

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

/// The policy wants three voters and the lowest id as leader, and proposes unsafe changes to get there.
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
