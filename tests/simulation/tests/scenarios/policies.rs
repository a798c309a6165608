//! Autopilot under ready-made policies that move votes about: a voter in each zone, and an upgrade to newer servers.

use std::sync::Arc;
use std::time::Duration;

use promoter_plugins::{Policies, Upgrade, Zones};
use simulation::control_plane::{BuiltinPolicies, Policy};
use simulation::options::Options;
use simulation::swarm::run;
use simulation::world::World;

use crate::{commit, seconds};

/// A cluster with these policies, its servers spread over so many zones.
fn governed(voters: usize, spares: usize, policies: Policies, zones: usize) -> World {
    let policy = Policy::Builtin(Arc::new(BuiltinPolicies { policies, zones }));
    World::with_autopilot(voters, spares, |settings| settings.policy = policy)
}

/// How many vote in each zone.
fn by_zone(world: &World, zones: usize) -> Vec<usize> {
    let in_zone = |zone: usize| (zone..world.servers.len()).step_by(zones);
    (0..zones).map(|zone| in_zone(zone).filter(|node| world.is_voter(*node)).count()).collect()
}

/// Whether an odd number votes, and somebody in each zone but the lost one.
fn is_spread(world: &World, zones: usize, lost: Option<usize>) -> bool {
    let voters = by_zone(world, zones);
    let right = |(zone, voters): (usize, &usize)| (*voters > 0) == (lost != Some(zone));
    voters.iter().sum::<usize>() == zones | 1 && voters.iter().enumerate().all(right)
}

/// Zones with so many servers each, the votes where the policy wants them.
fn zoned(zones: usize, each: usize) -> World {
    let mut world = governed(zones, zones * (each - 1), Zones::default().into(), zones);
    world.wait_for("all are members", |world| (0..zones * each).all(|node| world.suffrage(node).is_some()));
    world.wait_for("each zone votes", |world| is_spread(world, zones, None));
    world
}

fn in_zone(world: &World, zones: usize, zone: usize) -> Vec<usize> {
    (zone..world.servers.len()).step_by(zones).collect()
}

/// A zone is lost for long enough to be taken out, but for the server that keeps its place, and comes back.
fn made_up_for(mut world: World, zones: usize, lost: usize) {
    let down = in_zone(&world, zones, lost);
    down.iter().for_each(|node| world.crash(*node));
    world.wait_for("others vote in its place", |world| is_spread(world, zones, Some(lost)));
    let leader = world.leader();
    commit(&mut world, leader, 1);
    let members = |world: &World| down.iter().filter(|node| world.suffrage(**node).is_some()).count();
    world.wait_for("its other servers are out", |world| members(world) == 1);
    world.run_for(seconds(5));
    assert_eq!(members(&world), 1);
    assert!(is_spread(&world, zones, Some(lost)), "{:?}", by_zone(&world, zones));
    down.iter().for_each(|node| world.start(*node));
    world.wait_for("it votes again", |world| is_spread(world, zones, None));
    world.assert_converges();
    assert!(is_spread(&world, zones, None), "{:?}", by_zone(&world, zones));
}

#[test]
fn another_zone_makes_up_for_a_lost_one_until_it_is_back() {
    (0..3).for_each(|lost| made_up_for(zoned(3, 2), 3, lost));
}

#[test]
#[ignore = "slow"]
fn an_even_number_of_zones_has_an_odd_number_of_voters_also_while_one_is_lost() {
    (0..4).for_each(|lost| made_up_for(zoned(4, 2), 4, lost));
}

/// The zone with one voter of three can be done without. Without the other nothing can be decided, and no vote moves.
#[test]
fn of_two_zones_the_larger_is_waited_for_and_costs_nobody_the_vote() {
    let world = zoned(2, 3);
    let smaller = usize::from(by_zone(&world, 2)[1] == 1);
    made_up_for(world, 2, smaller);
    let mut world = zoned(2, 3);
    let voters = by_zone(&world, 2);
    let larger = usize::from(voters[1] == 2);
    let down = in_zone(&world, 2, larger);
    world.run_for(seconds(1));
    let committed = world.checks.commit.len();
    down.iter().for_each(|node| world.crash(*node));
    world.run_for(seconds(20));
    assert_eq!(world.checks.commit.len(), committed);
    assert!(!(0..6).any(|node| world.leads(node)));
    down.iter().for_each(|node| world.start(*node));
    world.leader();
    assert_eq!(by_zone(&world, 2), voters);
    world.assert_converges();
    assert_eq!(by_zone(&world, 2), voters);
}

/// In the midst of an upgrade to three new servers another one is elected, and its application cannot tell yet who runs what.
#[test]
fn after_an_election_nobody_loses_a_vote_until_it_is_known_who_runs_what() {
    let mut world = governed(3, 3, Upgrade::default().into(), 1);
    world.fleet.versions = (0..6).map(|node| (node, if node < 3 { 1 } else { 2 })).collect();
    world.wait_for("a new one votes", |world| (3..6).any(|node| world.is_voter(node)));
    let versions = std::mem::take(&mut world.fleet.versions);
    let old = world.leader();
    world.crash(old);
    world.wait_for("another one leads", |world| (0..6).any(|node| node != old && world.leads(node)));
    world.start(old);
    world.leader();
    let voters: Vec<usize> = (0..6).filter(|node| world.is_voter(*node)).collect();
    world.run_for(seconds(10));
    assert!(voters.iter().all(|node| world.is_voter(*node)));
    world.fleet.versions = versions;
    let moved = |world: &World| (0..6).all(|node| world.is_voter(node) == (node >= 3));
    world.wait_for("the new ones vote, and nobody else", moved);
    world.assert_converges();
    assert!(moved(&world) && world.leader() >= 3);
}

/// Servers restart one after the other with newer software, although the policy expects new ones beside them.
#[test]
#[ignore = "slow"]
fn an_upgrade_in_place_costs_nobody_the_vote() {
    for count in [3, 4, 5] {
        for pause in [500, 1_500, 3_000, 6_000] {
            let mut world = governed(count, 0, Upgrade::default().into(), 1);
            world.fleet.versions = (0..count).map(|node| (node, 1)).collect();
            world.run_for(seconds(3));
            for node in 0..count {
                world.crash(node);
                world.run_for(Duration::from_millis(400));
                world.fleet.versions.insert(node, 2);
                world.start(node);
                world.run_for(Duration::from_millis(pause));
            }
            world.wait_for("everybody votes", |world| (0..count).all(|node| world.is_voter(node)));
            let leader = world.leader();
            commit(&mut world, leader, 1);
            assert_eq!(world.count("autopilot: demotions"), 0);
            world.assert_converges();
        }
    }
}

/// In the first two runs, an even number of old servers vote when the takeover begins. In the third, zones and regions overlap
/// so that only one set of new servers covers both.
#[test]
#[ignore = "slow"]
fn a_takeover_replaces_every_old_voter_and_finds_the_servers_that_cover_all_domains() {
    for seed in [2_612_252_484, 2_612_252_533, 2_612_250_787] {
        let failure = run(Options::with_policies(seed, 6_000)).failure;
        assert!(failure.is_none(), "seed {seed}: {failure:?}");
    }
}

#[test]
fn an_old_voter_stays_while_the_leader_of_the_new_version_is_unhealthy() {
    let failure = run(Options::with_policies(2_612_281_527, 6_000)).failure;
    assert!(failure.is_none(), "{failure:?}");
}
