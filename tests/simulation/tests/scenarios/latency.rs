//! Elections, transfers and promotions on slow disks and distant links.

use std::time::Duration;

use raft::core::Outcome;
use simulation::latency_profile::LatencyProfile;
use simulation::options::Options;
use simulation::world::World;

use crate::{change_completed, commit, ms, other_than, seconds};

/// Pairs of a disk sync time and a network round trip, in milliseconds. Each pair applies to all servers alike.
const UNIFORM_LATENCIES: [(u64, u64); 6] = [(150, 0), (600, 0), (1500, 0), (0, 300), (150, 80), (600, 250)];

fn options(voters: usize, seed: u64, latency_profile: LatencyProfile) -> Options {
    Options {
        seed,
        latency_profile,
        request_timeout: seconds(10),
        real_storage: false,
        ..Options::fault_free(voters, 1)
    }
}

/// Writes through the current leader, and returns the time until a write commits.
fn time_to_first_commit(world: &mut World) -> Duration {
    let (start, mut writes) = (world.now, Vec::new());
    while !writes.iter().any(|value| world.acknowledged(*value)) {
        assert!(world.now.since(start) < seconds(60), "no write commits");
        let leader = (0..world.servers.len()).find(|node| world.servers[*node].leads());
        writes.extend(leader.map(|leader| world.propose(leader)));
        world.run_for(ms(50));
    }
    world.now.since(start)
}

/// Keeps the leader's disk and those of its followers busy.
fn write_for(world: &mut World, leader: usize, time: Duration) {
    let end = world.now + time;
    while world.now < end {
        world.propose(leader);
        world.run_for(ms(50));
    }
}

#[test]
fn failover_takes_a_few_syncs_and_round_trips() {
    for (sync, round_trip) in UNIFORM_LATENCIES {
        for (voters, seed) in [3, 5].into_iter().flat_map(|voters| (0..8).map(move |seed| (voters, seed))) {
            let mut world =
                World::new(options(voters, seed, LatencyProfile::uniform(ms(sync), ms(round_trip))));
            let leader = world.leader();
            commit(&mut world, leader, 2);
            world.crash(leader);
            let elapsed = time_to_first_commit(&mut world);
            let bound = seconds(2) + ms(sync + round_trip) * 6;
            assert!(
                elapsed <= bound,
                "{elapsed:?} with {sync} and {round_trip} ms, {voters} voters, seed {seed}"
            );
        }
    }
}

#[test]
fn one_slow_voter_does_not_prevent_an_election() {
    for (pre_vote, seed) in
        [true, false].into_iter().flat_map(|pre_vote| (0..8).map(move |seed| (pre_vote, seed)))
    {
        let mut options = options(3, seed, LatencyProfile::default());
        options.config.pre_vote = pre_vote;
        let mut world = World::new(options);
        let leader = world.leader();
        let slow = other_than(&world, &[leader]);
        world.options.latency_profile.syncs[slow] = ms(900);
        commit(&mut world, leader, 2);
        world.crash(leader);
        let elapsed = time_to_first_commit(&mut world);
        assert!(!pre_vote || elapsed <= seconds(6), "{elapsed:?} with seed {seed}");
    }
}

#[test]
fn transfer_under_load_succeeds_in_one_term() {
    for (sync, round_trip) in UNIFORM_LATENCIES {
        let mut world = World::new(options(3, 1, LatencyProfile::uniform(ms(sync), ms(round_trip))));
        let leader = world.leader();
        write_for(&mut world, leader, seconds(8));
        let (target, term) = (other_than(&world, &[leader]), world.core(leader).term());
        let transfer = world.transfer_leadership(leader, Some(target));
        world.wait_for("the transfer ends", |world| world.workload.outcome(transfer).is_some());
        assert_eq!(
            world.workload.outcome(transfer),
            Some(&Outcome::Transferred),
            "{sync} and {round_trip} ms"
        );
        assert_eq!((world.leader(), world.core(target).term()), (target, term.next()));
    }
}

#[test]
fn server_that_keeps_up_is_promoted_under_load() {
    for (sync, round_trip) in UNIFORM_LATENCIES {
        let mut world = World::new(options(3, 1, LatencyProfile::uniform(ms(sync), ms(round_trip))));
        let leader = world.leader();
        let promotion = world.add_voter(leader, 3);
        write_for(&mut world, leader, seconds(25));
        assert!(
            change_completed(&world, promotion),
            "{sync} and {round_trip} ms: {:?}",
            world.workload.outcome(promotion)
        );
    }
}

#[test]
fn leader_with_distant_followers_keeps_its_term() {
    let mut options = options(3, 1, LatencyProfile::uniform(Duration::ZERO, ms(300)));
    // Raise the maximum random delay of a message.
    options.delay.1 = ms(60);
    let mut world = World::new(options);
    world.run_for(seconds(10));
    let leader = world.leader();
    let term = world.core(leader).term();
    world.run_for(seconds(60));
    assert!(world.leads(leader) && world.core(leader).term() == term);
}
