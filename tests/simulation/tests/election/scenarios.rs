//! Scripted election scenarios. The first ones are the tests of mailgun/holster.

use raft::election::{Request, Response};

use crate::world::{World, seconds};

const FIVE: [&str; 5] = ["n0", "n1", "n2", "n3", "n4"];

/// `n0` leads alone, then the others join.
fn five_servers(seed: u64) -> World {
    let mut world = World::new(seed);
    world.start("n0", &["n0"]);
    world.wait_for("n0 leads alone", |world| world.leaders() == ["n0"]);
    for id in &FIVE[1..] {
        world.start(id, &FIVE);
    }
    world.set_peers(&FIVE);
    world.wait_for("all follow n0", |world| world.all_follow("n0", &FIVE));
    world.run_for(seconds(30), |world| assert_eq!(world.leaders(), ["n0"]));
    world
}

fn for_each_seed(scenario: impl FnMut(u64)) {
    (0..50).for_each(scenario);
}

#[test]
fn resignation_elects_another_server() {
    for_each_seed(|seed| {
        let mut world = five_servers(seed);
        assert_eq!(world.request("n1", Request::Resign {}), Response::Resign { success: false });
        assert_eq!(world.leaders(), ["n0"]);
        assert_eq!(world.request("n0", Request::Resign {}), Response::Resign { success: true });
        assert!(world.leaders().is_empty());
        world.wait_for("a new leader is elected", |world| !world.leaders().is_empty());
        let leader = world.leaders().remove(0);
        assert_ne!(leader, "n0");
        world.wait_for("all servers follow the new leader", |world| world.all_follow(&leader, &FIVE));
    });
}

#[test]
fn isolated_leader_steps_down_and_follows_successor() {
    for_each_seed(|seed| {
        let mut world = five_servers(seed);
        world.isolate("n0");
        world.wait_for("a new leader is elected", |world| {
            world.leaders().len() == 1 && world.leaders() != ["n0"]
        });
        let next = world.leaders().remove(0);
        world.wait_for("n0 knows no leader", |world| world.leader_of("n0").is_none());
        world.heal();
        world.wait_for("n0 follows", |world| world.all_follow(&next, &FIVE));
        assert_eq!(world.leaders(), [next]);
    });
}

/// Simulates a discovery service that is polled every second.
#[test]
fn isolated_leader_steps_down_despite_repeated_set_peers() {
    for_each_seed(|seed| {
        for (case, extra_peer) in [("the same peers", None), ("changing peers", Some("n5"))] {
            let mut world = five_servers(seed);
            world.isolate("n0");
            for round in 0..14 {
                let peers = FIVE.into_iter().chain(extra_peer.filter(|_| round % 2 == 0));
                world.request("n0", Request::SetPeers { peers: peers.map(str::to_owned).collect() });
                world.run_for(seconds(1), |_| {});
            }
            assert!(!world.leaders().contains(&String::from("n0")), "{case}");
        }
    });
}

#[test]
fn isolated_follower_rejoins_without_election() {
    for_each_seed(|seed| {
        let mut world = five_servers(seed);
        world.isolate("n4");
        world.wait_for("n4 knows no leader", |world| world.leader_of("n4").is_none());
        world.run_for(seconds(60), |world| assert_eq!(world.leaders(), ["n0"]));
        world.heal();
        world.run_for(seconds(60), |world| assert_eq!(world.leaders(), ["n0"]));
        assert!(world.all_follow("n0", &FIVE));
    });
}

/// Simulates a discovery service that reports to each half only the servers of that half.
#[test]
fn split_peer_lists_converge_once_merged() {
    for_each_seed(|seed| {
        let mut world = five_servers(seed);
        let (small, large) = FIVE.split_at(2);
        for (one, other) in small.iter().flat_map(|one| large.iter().map(move |other| (one, other))) {
            world.cut(one, other);
            world.cut(other, one);
        }
        world.set_peers(small);
        world.set_peers(large);
        world.wait_for("each half has a leader", |world| world.leaders().len() == 2);
        world.heal();
        world.set_peers(&FIVE);
        // Both leaders may step down for each other, which causes one more election.
        world.run_for(seconds(20), |_| {});
        world.wait_for("all servers follow one leader", |world| {
            world.leaders().first().is_some_and(|leader| world.all_follow(leader, &FIVE))
        });
        world.run_for(seconds(60), |world| assert_eq!(world.leaders().len(), 1));
    });
}

#[test]
fn leader_with_majority_survives_partial_partition() {
    for_each_seed(|seed| {
        let mut world = five_servers(seed);
        for (one, other) in [("n3", "n4"), ("n0", "n4"), ("n0", "n3"), ("n2", "n4"), ("n1", "n3")] {
            world.cut(one, other);
            world.cut(other, one);
        }
        world.run_for(seconds(120), |world| assert_eq!(world.leaders(), ["n0"]));
        world.heal();
        world.run_for(seconds(60), |world| assert_eq!(world.leaders(), ["n0"]));
        assert!(world.all_follow("n0", &FIVE));
    });
}

#[test]
fn leader_reaching_one_of_four_peers_is_replaced() {
    for_each_seed(|seed| {
        let mut world = five_servers(seed);
        for other in ["n2", "n3", "n4"] {
            world.cut("n0", other);
            world.cut(other, "n0");
        }
        world.wait_for("n0 is replaced", |world| world.leaders().len() == 1 && world.leaders() != ["n0"]);
        world.heal();
        world.wait_for("all servers follow one leader", |world| {
            world.leaders().first().is_some_and(|leader| leader != "n0" && world.all_follow(leader, &FIVE))
        });
    });
}

#[test]
fn no_leader_below_minimum_quorum() {
    for_each_seed(|seed| {
        let mut world = World::new(seed);
        world.config.minimum_quorum = 2;
        world.start("n0", &["n0"]);
        world.run_for(seconds(60), |world| assert!(world.leaders().is_empty()));
        world.start("n1", &["n0", "n1"]);
        world.set_peers(&["n0", "n1"]);
        world.wait_for("a leader is elected", |world| !world.leaders().is_empty());
        let leader = world.leaders().remove(0);
        world.set_peers(&[&leader]);
        assert!(world.leader_of(&leader).is_none());
        world.run_for(seconds(60), |world| assert!(!world.leaders().contains(&leader)));
    });
}

#[test]
fn all_servers_can_be_replaced_in_turn() {
    for_each_seed(|seed| {
        let mut world = five_servers(seed);
        let mut peers = FIVE.to_vec();
        for (old, new) in [("n0", "m0"), ("n1", "m1"), ("n2", "m2"), ("n3", "m3"), ("n4", "m4")] {
            peers.retain(|peer| *peer != old);
            peers.push(new);
            world.kill(old);
            world.start(new, &peers);
            world.set_peers(&peers);
            world.wait_for("all servers follow one leader", |world| {
                world.leaders().first().is_some_and(|leader| world.all_follow(leader, &peers))
            });
            world.run_for(seconds(15), |world| assert_eq!(world.leaders().len(), 1));
        }
    });
}

/// A clock jump on the leader deposes it. A jump on a follower has no effect.
#[test]
fn clock_jump_creates_no_second_leader() {
    for_each_seed(|seed| {
        for (ahead, offset) in [(true, 3), (true, 3600), (false, 3), (false, 3600)] {
            let mut world = five_servers(seed);
            world.jump_clock("n1", ahead, seconds(offset));
            world.run_for(seconds(60), |world| assert_eq!(world.leaders(), ["n0"]));
            world.jump_clock("n0", ahead, seconds(offset));
            world.run_for(seconds(60), |world| assert!(world.leaders().len() < 2));
            assert_eq!(world.leaders().len(), 1);
        }
    });
}

/// Neither implementation prevents the other from leading or from being followed by all servers.
#[test]
fn election_interoperates_with_holster() {
    let (mut native_leaders, mut holster_leaders) = (0, 0);
    for_each_seed(|seed| {
        let mut world = World::new(seed);
        let count = if seed % 2 == 0 { 2 } else { 3 };
        world.holster = FIVE[..count].iter().map(|id| (*id).to_owned()).collect();
        FIVE.iter().for_each(|id| world.start(id, &FIVE));
        for _ in 0..3 {
            world.wait_for("all servers follow one leader", |world| {
                world.leaders().first().is_some_and(|leader| world.all_follow(leader, &FIVE))
            });
            let leader = world.leaders().remove(0);
            world.run_for(seconds(60), |world| assert_eq!(world.leaders(), [leader.as_str()], "seed {seed}"));
            *if world.holster.contains(&leader) { &mut holster_leaders } else { &mut native_leaders } += 1;
            assert_eq!(world.request(&leader, Request::Resign {}), Response::Resign { success: true });
        }
    });
    assert!(
        native_leaders > 0 && holster_leaders > 0,
        "expected leaders of both kinds: {native_leaders} native, {holster_leaders} holster"
    );
}

#[test]
fn candidates_that_cannot_win_do_not_block_others() {
    for_each_seed(|seed| {
        let mut world = World::new(seed);
        // The servers with outdated peer lists request votes more often than the others time out.
        world.config.election_timeout = seconds(1);
        let outdated = [FIVE.as_slice(), &["g1", "g2", "g3", "g4", "g5", "g6"]].concat();
        for (number, id) in FIVE.iter().enumerate() {
            world.start(id, if number < 2 { &outdated } else { &FIVE });
        }
        world.wait_for("a leader", |world| world.leaders().len() == 1);
    });
}

#[test]
fn each_new_leader_has_a_higher_term() {
    for_each_seed(|seed| {
        let mut world = five_servers(seed);
        let mut last_term = 0;
        for _ in 0..5 {
            world.wait_for("a leader", |world| world.leaders().len() == 1);
            let leader = world.leaders().remove(0);
            let term = world.leader_term(&leader).expect("the server is the leader");
            assert!(term > last_term, "{term} after {last_term}");
            last_term = term;
            world.request(&leader, Request::Resign {});
            assert_eq!(world.leader_term(&leader), None);
        }
    });
}
