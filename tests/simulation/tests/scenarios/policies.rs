//! Autopilot with the built-in policies that move votes: zones and upgrades.

use std::sync::Arc;
use std::time::Duration;

use promoter_plugins::{Policies, Upgrade, Zones};
use simulation::control_plane::{BuiltinPolicies, Policy};
use simulation::options::Options;
use simulation::swarm::run;
use simulation::world::World;

use crate::{commit, seconds};

/// A cluster with these policies, whose servers are spread over `zones` zones.
fn cluster_with_policies(voters: usize, spares: usize, policies: Policies, zones: usize) -> World {
    let policy = Policy::Builtin(Arc::new(BuiltinPolicies { policies, zones }));
    World::with_autopilot(voters, spares, |settings| settings.policy = policy)
}

fn voters_by_zone(world: &World, zones: usize) -> Vec<usize> {
    let in_zone = |zone: usize| (zone..world.servers.len()).step_by(zones);
    (0..zones).map(|zone| in_zone(zone).filter(|node| world.is_voter(*node)).count()).collect()
}

/// Whether the voter count is the zone count, rounded up to an odd number, and every zone but the lost one has a voter.
fn is_spread(world: &World, zones: usize, lost: Option<usize>) -> bool {
    let voters = voters_by_zone(world, zones);
    let as_expected = |(zone, voters): (usize, &usize)| (*voters > 0) == (lost != Some(zone));
    voters.iter().sum::<usize>() == zones | 1 && voters.iter().enumerate().all(as_expected)
}

/// `zones` zones of `per_zone` servers, with the voters placed by the policy.
fn zoned_cluster(zones: usize, per_zone: usize) -> World {
    let mut world = cluster_with_policies(zones, zones * (per_zone - 1), Zones::default().into(), zones);
    world.wait_for("all are members", |world| {
        (0..zones * per_zone).all(|node| world.suffrage(node).is_some())
    });
    world.wait_for("each zone has a voter", |world| is_spread(world, zones, None));
    world
}

fn in_zone(world: &World, zones: usize, zone: usize) -> Vec<usize> {
    (zone..world.servers.len()).step_by(zones).collect()
}

/// A zone is down until all its servers are removed, except one that autopilot keeps to remember the zone. Then the
/// zone returns.
fn lose_and_restore_zone(mut world: World, zones: usize, lost: usize) {
    let down = in_zone(&world, zones, lost);
    down.iter().for_each(|node| world.crash(*node));
    world.wait_for("other zones replace the lost voter", |world| is_spread(world, zones, Some(lost)));
    let leader = world.leader();
    commit(&mut world, leader, 1);
    let members = |world: &World| down.iter().filter(|node| world.suffrage(**node).is_some()).count();
    world.wait_for("the zone's other servers are removed", |world| members(world) == 1);
    world.run_for(seconds(5));
    assert_eq!(members(&world), 1);
    assert!(is_spread(&world, zones, Some(lost)), "{:?}", voters_by_zone(&world, zones));
    down.iter().for_each(|node| world.start(*node));
    world.wait_for("the zone has a voter again", |world| is_spread(world, zones, None));
    world.assert_converges();
    assert!(is_spread(&world, zones, None), "{:?}", voters_by_zone(&world, zones));
}

#[test]
fn lost_zone_is_compensated_until_it_returns() {
    (0..3).for_each(|lost| lose_and_restore_zone(zoned_cluster(3, 2), 3, lost));
}

#[test]
fn even_zone_count_keeps_odd_voter_count() {
    (0..4).for_each(|lost| lose_and_restore_zone(zoned_cluster(4, 2), 4, lost));
}

/// The cluster survives losing the zone with one of the three voters. Losing the other zone loses quorum, and no vote
/// moves.
#[test]
fn losing_larger_of_two_zones_moves_no_vote() {
    let world = zoned_cluster(2, 3);
    let smaller = usize::from(voters_by_zone(&world, 2)[1] == 1);
    lose_and_restore_zone(world, 2, smaller);
    let mut world = zoned_cluster(2, 3);
    let voters = voters_by_zone(&world, 2);
    let larger = usize::from(voters[1] == 2);
    let down = in_zone(&world, 2, larger);
    world.run_for(seconds(1));
    let committed = world.checks.committed_log.len();
    down.iter().for_each(|node| world.crash(*node));
    world.run_for(seconds(20));
    assert_eq!(world.checks.committed_log.len(), committed);
    assert!(!(0..6).any(|node| world.leads(node)));
    down.iter().for_each(|node| world.start(*node));
    world.leader();
    assert_eq!(voters_by_zone(&world, 2), voters);
    world.assert_converges();
    assert_eq!(voters_by_zone(&world, 2), voters);
}

/// During an upgrade to three new servers, a new leader is elected whose application does not know the versions yet.
#[test]
fn no_demotion_after_election_until_versions_are_known() {
    let mut world = cluster_with_policies(3, 3, Upgrade::default().into(), 1);
    world.fleet.versions = (0..6).map(|node| (node, if node < 3 { 1 } else { 2 })).collect();
    world.wait_for("a new server is promoted", |world| (3..6).any(|node| world.is_voter(node)));
    let versions = std::mem::take(&mut world.fleet.versions);
    let old = world.leader();
    world.crash(old);
    world.wait_for("a new leader is elected", |world| (0..6).any(|node| node != old && world.leads(node)));
    world.start(old);
    world.leader();
    let voters: Vec<usize> = (0..6).filter(|node| world.is_voter(*node)).collect();
    world.run_for(seconds(10));
    assert!(voters.iter().all(|node| world.is_voter(*node)));
    world.fleet.versions = versions;
    let upgraded = |world: &World| (0..6).all(|node| world.is_voter(node) == (node >= 3));
    world.wait_for("only the new servers are voters", upgraded);
    world.assert_converges();
    assert!(upgraded(&world) && world.leader() >= 3);
}

/// Servers restart one at a time with a newer version, although the policy expects additional new servers.
#[test]
fn in_place_upgrade_demotes_no_voter() {
    for count in [3, 4, 5] {
        for pause in [500, 1_500, 3_000, 6_000] {
            let mut world = cluster_with_policies(count, 0, Upgrade::default().into(), 1);
            world.fleet.versions = (0..count).map(|node| (node, 1)).collect();
            world.run_for(seconds(3));
            for node in 0..count {
                world.crash(node);
                world.run_for(Duration::from_millis(400));
                world.fleet.versions.insert(node, 2);
                world.start(node);
                world.run_for(Duration::from_millis(pause));
            }
            world.wait_for("all servers are voters", |world| (0..count).all(|node| world.is_voter(node)));
            let leader = world.leader();
            commit(&mut world, leader, 1);
            assert_eq!(world.counter("autopilot: demotions"), 0);
            world.assert_converges();
        }
    }
}

/// With the first two seeds, the number of old voters is even when the new servers begin to take over. With the third,
/// zones and regions overlap so that only one set of new servers covers both.
#[test]
fn takeover_replaces_all_voters_and_covers_all_domains() {
    for seed in [2_612_252_484, 2_612_252_533, 2_612_250_787] {
        let failure = run(Options::with_policies(seed, 6_000)).failure;
        assert!(failure.is_none(), "seed {seed}: {failure:?}");
    }
}

#[test]
fn old_voter_stays_while_upgraded_leader_is_unhealthy() {
    let failure = run(Options::with_policies(2_612_281_527, 6_000)).failure;
    assert!(failure.is_none(), "{failure:?}");
}
