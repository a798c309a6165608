//! Autopilot with default settings moves leadership and votes away from outliers, once.

use std::sync::Arc;
use std::time::Duration;

use promoter_plugins::Policies;
use simulation::control_plane::{AutopilotSettings, BuiltinPolicies, Policy};
use simulation::latency_profile::LatencyProfile;
use simulation::options::Options;
use simulation::world::World;

use crate::{other_than, seconds};

const SLOW: Duration = Duration::from_millis(200);
const TRANSFERS: &str = "autopilot: transfers";
const SWAPS: &str = "autopilot: swaps for live voters";

/// Three voters and some non-voters, in a steady state.
pub(crate) fn idle_cluster(nonvoters: usize) -> World {
    let mut policies = Policies::default();
    policies.target = Some(3);
    let policy = Policy::Builtin(Arc::new(BuiltinPolicies { policies, zones: 1 }));
    let settings = AutopilotSettings { policy, stores_ledgers: true, ..AutopilotSettings::with_defaults(0) };
    let options = Options {
        autopilot: Some(settings),
        request_timeout: seconds(4),
        real_storage: false,
        ..Options::fault_free(3, nonvoters)
    };
    let mut world = World::new(options);
    world.run_for(seconds(30));
    world
}

fn slow_down_link(world: &mut World, a: usize, b: usize) {
    world.network.link_delays.extend([((a, b), SLOW / 2), ((b, a), SLOW / 2)]);
}

/// Asserts that another server leads within a minute, and still does much later.
fn assert_leadership_moves_once(world: &mut World, old: usize) -> usize {
    world.run_for(seconds(60));
    let new = world.leader();
    let term = world.core(new).term();
    assert_ne!(new, old);
    world.run_for(seconds(120));
    assert!(world.leads(new) && world.core(new).term() == term);
    new
}

#[test]
fn leadership_stays_on_slow_disk_that_delays_no_write() {
    let mut world = idle_cluster(0);
    let leader = world.leader();
    world.options.latency_profile.syncs[leader] = SLOW;
    world.run_for(seconds(180));
    assert_eq!(world.counter(TRANSFERS), 0);
}

#[test]
fn leadership_leaves_slow_link() {
    let mut world = idle_cluster(0);
    let old = world.leader();
    let mut latency_profile = LatencyProfile { round_trip: SLOW, ..LatencyProfile::default() };
    latency_profile.regions[old] = 1;
    world.options.latency_profile = latency_profile;
    (0..3).filter(|other| *other != old).for_each(|other| slow_down_link(&mut world, old, other));
    assert_leadership_moves_once(&mut world, old);
}

#[test]
fn leadership_moves_to_fully_connected_voter() {
    let mut world = idle_cluster(0);
    let old = world.leader();
    let unreachable = other_than(&world, &[old]);
    world.network.cut(old, unreachable);
    assert_eq!(assert_leadership_moves_once(&mut world, old), other_than(&world, &[old, unreachable]));
}

#[test]
fn slow_voter_is_swapped_once() {
    let mut world = idle_cluster(1);
    let leader = world.leader();
    let slow = other_than(&world, &[leader]);
    world.options.latency_profile.syncs[slow] = SLOW;
    world.run_for(seconds(180));
    assert!(world.is_voter(3) && !world.is_voter(slow));
    assert_eq!((world.counter(SWAPS), world.counter(TRANSFERS)), (1, 0));
}

#[test]
fn nothing_moves_when_all_are_slow() {
    let mut world = idle_cluster(1);
    let leader = world.leader();
    let before = (world.core(leader).term(), world.core(leader).configuration_index());
    world.options.latency_profile = LatencyProfile::uniform(SLOW * 3, SLOW);
    (0..4).for_each(|a| (0..a).for_each(|b| slow_down_link(&mut world, a, b)));
    world.run_for(seconds(180));
    assert_eq!((world.core(leader).term(), world.core(leader).configuration_index()), before);
}

#[test]
fn slowness_that_follows_leadership_moves_it_at_most_twice() {
    let mut world = idle_cluster(0);
    for _ in 0..60 {
        let leader = world.leader();
        let mut latency_profile = LatencyProfile { round_trip: SLOW, ..LatencyProfile::default() };
        latency_profile.regions[leader] = 1;
        world.options.latency_profile = latency_profile;
        world.network.link_delays.clear();
        (0..3).filter(|other| *other != leader).for_each(|other| slow_down_link(&mut world, leader, other));
        world.run_for(seconds(10));
    }
    assert_eq!(world.counter(TRANSFERS), 2);
}
