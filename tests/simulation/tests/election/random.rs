//! Simulates the standalone leader election (`raft::election`, which has no log) under random faults, once for each
//! seed.

use std::time::Duration;

use raft::election::Request;
use rand::RngExt;

use crate::world::{World, seconds};

const NAMES: [&str; 5] = ["n0", "n1", "n2", "n3", "n4"];

fn inject_fault(world: &mut World, peers: &[&str], last_clock_jump: &mut [u64]) {
    let index = world.rng.random_range(0..peers.len());
    let (id, other) = (peers[index], peers[world.rng.random_range(0..peers.len())]);
    match world.rng.random_range(0..10) {
        0 => world.isolate(id),
        1 => world.cut(id, other),
        2 => {
            // Partition the cluster in two.
            for (a, b) in peers[..=index].iter().flat_map(|a| peers[index..].iter().map(move |b| (a, b))) {
                world.cut(a, b);
                world.cut(b, a);
            }
        }
        3 | 4 => world.heal(),
        5 => world.start(id, peers),
        6 => world.kill(id),
        7 => {
            let time = seconds(world.rng.random_range(1..40));
            world.pause(id, time);
        }
        8 => drop(world.request(id, Request::Resign {})),
        // After a heartbeat, a follower refuses to vote for a while. More than one clock jump can cut that time short.
        _ if last_clock_jump[index] + 10_000_000_000 < world.now.as_nanos() => {
            last_clock_jump[index] = world.now.as_nanos();
            let ahead = world.rng.random();
            let offset = Duration::from_millis(world.rng.random_range(1..60_000));
            world.jump_clock(id, ahead, offset);
        }
        _ => {}
    }
}

/// Under any faults, two leaders overlap for no longer than the timeouts allow. Afterwards, one leader remains.
#[test]
fn leader_overlap_stays_within_bound() {
    let (mut overlaps, mut longest) = (0, Duration::ZERO);
    for seed in 0..200 {
        let mut world = World::new(seed);
        let peers = &NAMES[..world.rng.random_range(2..=5)];
        world.config.leader_quorum_timeout = if seed % 2 == 0 { Duration::ZERO } else { seconds(12) };
        let bound = world.config.leader_quorum_timeout.saturating_sub(world.config.heartbeat_timeout);
        world.loss_percent = world.rng.random_range(0..30);
        let max_delay = if seed % 5 == 0 { 10_000 } else { 2000 };
        world.max_delay = Duration::from_millis(world.rng.random_range(1..max_delay));
        peers.iter().for_each(|id| world.start(id, peers));
        let mut last_clock_jump = vec![0; peers.len()];
        for _ in 0..60 {
            inject_fault(&mut world, peers, &mut last_clock_jump);
            let time = Duration::from_millis(world.rng.random_range(1..15_000));
            world.run_for(time, |world| {
                let overlap = world.overlap();
                assert!(overlap <= bound, "seed {seed}: {:?} overlap for {overlap:?}", world.leaders());
                assert!(bound > Duration::ZERO || world.leaders().len() < 2, "seed {seed}");
                overlaps += u32::from(overlap > Duration::ZERO);
                longest = longest.max(overlap);
            });
        }
        world.loss_percent = 0;
        world.max_delay = Duration::from_millis(20);
        world.heal();
        for id in peers {
            world.pause(id, Duration::ZERO);
            world.start(id, peers);
        }
        world.wait_for("all servers follow one leader", |world| {
            world.leaders().first().is_some_and(|leader| world.all_follow(leader, peers))
        });
        world.run_for(seconds(60), |world| assert_eq!(world.leaders().len(), 1, "seed {seed}"));
    }
    println!("leaders overlapped at {overlaps} events, for at most {longest:?}");
    assert!(overlaps > 0, "the faults never produced two leaders, so the bound was not tested");
}
