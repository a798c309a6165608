//! Random faults, one run for each seed.

use std::time::Duration;

use raft::election::Request;
use rand::RngExt;

use crate::world::{World, seconds};

const NAMES: [&str; 5] = ["n0", "n1", "n2", "n3", "n4"];

fn disturb(world: &mut World, peers: &[&str], jumped: &mut [u64]) {
    let which = world.rng.random_range(0..peers.len());
    let (id, other) = (peers[which], peers[world.rng.random_range(0..peers.len())]);
    match world.rng.random_range(0..10) {
        0 => world.cut_off(id),
        1 => world.cut(id, other),
        2 => {
            // Two sides.
            for (one, two) in
                peers[..=which].iter().flat_map(|one| peers[which..].iter().map(move |two| (one, two)))
            {
                world.cut(one, two);
                world.cut(two, one);
            }
        }
        3 | 4 => world.heal(),
        5 => world.start(id, peers),
        6 => world.kill(id),
        7 => {
            let time = seconds(world.rng.random_range(1..40));
            world.stand_still(id, time);
        }
        8 => drop(world.ask(id, Request::Resign {})),
        // More than one jump in the time of a promise can break it.
        _ if jumped[which] + 10_000_000_000 < world.now.as_nanos() => {
            jumped[which] = world.now.as_nanos();
            let (ahead, by) = (world.rng.random(), Duration::from_millis(world.rng.random_range(1..60_000)));
            world.jump(id, ahead, by);
        }
        _ => {}
    }
}

/// Whatever happens, two lead at once for no longer than the timeouts allow; and once it ends, one leads.
#[test]
#[ignore = "slow"]
fn two_lead_at_once_for_no_longer_than_the_bound() {
    let (mut rivalries, mut longest) = (0, Duration::ZERO);
    for seed in 0..200 {
        let mut world = World::new(seed);
        let peers = &NAMES[..world.rng.random_range(2..=5)];
        world.config.leader_quorum_timeout = seconds(if seed % 2 == 0 { 6 } else { 12 });
        let bound = world.config.leader_quorum_timeout - world.config.heartbeat_timeout;
        world.lost = world.rng.random_range(0..30);
        let slowest = if seed % 5 == 0 { 10_000 } else { 2000 };
        world.slowest = Duration::from_millis(world.rng.random_range(1..slowest));
        peers.iter().for_each(|id| world.start(id, peers));
        let mut jumped = vec![0; peers.len()];
        for _ in 0..60 {
            disturb(&mut world, peers, &mut jumped);
            let time = Duration::from_millis(world.rng.random_range(1..15_000));
            world.run(time, |world| {
                let rivalry = world.rivalry();
                assert!(rivalry <= bound, "seed {seed}: {:?} for {rivalry:?}", world.leaders());
                assert!(bound > Duration::ZERO || world.leaders().len() < 2, "seed {seed}");
                rivalries += u32::from(rivalry > Duration::ZERO);
                longest = longest.max(rivalry);
            });
        }
        (world.lost, world.slowest) = (0, Duration::from_millis(20));
        world.heal();
        for id in peers {
            world.stand_still(id, Duration::ZERO);
            world.start(id, peers);
        }
        world.wait("all agree", |world| {
            world.leaders().first().is_some_and(|leader| world.all_follow(leader, peers))
        });
        world.run(seconds(60), |world| assert_eq!(world.leaders().len(), 1, "seed {seed}"));
    }
    println!("{rivalries} times two led at once, for {longest:?} at most");
    assert!(rivalries > 0, "the faults never made two leaders: they prove nothing about the bound");
}
