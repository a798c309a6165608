//! Faults under which every process runs and heartbeats pass, with autopilot's default settings.

use simulation::check::availability::{DETECTION_TIME, RECOVERY_TIME};
use simulation::world::World;

use crate::outliers::idle_cluster;
use crate::{commit, failure_tolerance, mark_end_of_setup, other_than, seconds};

/// Three voters, some standbys, and the leader.
fn steady(standbys: usize) -> (World, usize) {
    let mut world = idle_cluster(standbys);
    let leader = world.leader();
    mark_end_of_setup();
    (world, leader)
}

#[test]
fn leader_whose_entries_do_not_arrive_steps_down() {
    let (mut world, old) = steady(0);
    world.network.small_mtu = Some(old);
    world.propose(old);
    world.run_for(seconds(20));
    let new = world.leader();
    assert_ne!(new, old);
    commit(&mut world, new, 1);
}

#[test]
fn voter_whose_apply_hangs_is_replaced() {
    let (mut world, leader) = steady(1);
    let hung = other_than(&world, &[leader]);
    world.servers[hung].apply_stalled_until = world.now + RECOVERY_TIME * 2;
    commit(&mut world, leader, 1);
    world.run_for(RECOVERY_TIME);
    assert!(world.is_voter(3) && !world.is_voter(hung));
}

#[test]
fn nothing_moves_when_every_apply_hangs() {
    let (mut world, leader) = steady(1);
    let before = (world.core(leader).term(), world.core(leader).configuration_index());
    (0..4).for_each(|node| world.servers[node].apply_stalled_until = world.now + RECOVERY_TIME * 2);
    world.propose(leader);
    world.run_for(RECOVERY_TIME);
    assert_eq!((world.core(leader).term(), world.core(leader).configuration_index()), before);
}

#[test]
fn leader_without_gossip_replaces_a_dead_voter() {
    let (mut world, leader) = steady(1);
    world.fleet.application_faults.entry(leader).or_default().no_gossip_until = world.now + RECOVERY_TIME * 3;
    world.run_for(RECOVERY_TIME);
    let dead = other_than(&world, &[leader]);
    world.terminate(dead);
    world.run_for(RECOVERY_TIME);
    assert!(world.leads(leader) && world.is_voter(3) && !world.is_voter(dead));
}

#[test]
fn broken_link_between_followers_lowers_the_tolerance() {
    let (mut world, leader) = steady(0);
    let first = other_than(&world, &[leader]);
    let second = other_than(&world, &[leader, first]);
    world.network.cut(first, second);
    world.run_for(DETECTION_TIME);
    assert_eq!(failure_tolerance(&world, leader), Some(0));
}
