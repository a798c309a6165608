//! What happens to an election, one story each. The first ones are the tests of mailgun/holster.

use raft::election::{Request, Response};

use crate::world::{World, seconds};

const FIVE: [&str; 5] = ["n0", "n1", "n2", "n3", "n4"];

/// `n0` leads alone, then the others join.
fn five(seed: u64) -> World {
    let mut world = World::new(seed);
    world.start("n0", &["n0"]);
    world.wait("n0 leads alone", |world| world.leaders() == ["n0"]);
    for id in &FIVE[1..] {
        world.start(id, &FIVE);
    }
    world.set_peers(&FIVE);
    world.wait("all follow n0", |world| world.all_follow("n0", &FIVE));
    world.run(seconds(30), |world| assert_eq!(world.leaders(), ["n0"]));
    world
}

fn in_every_seed(story: impl FnMut(u64)) {
    (0..50).for_each(story);
}

#[test]
fn another_server_leads_after_one_resigned() {
    in_every_seed(|seed| {
        let mut world = five(seed);
        assert_eq!(world.ask("n1", Request::Resign {}), Response::Resign { success: false });
        assert_eq!(world.leaders(), ["n0"]);
        assert_eq!(world.ask("n0", Request::Resign {}), Response::Resign { success: true });
        assert!(world.leaders().is_empty());
        world.wait("another one leads", |world| !world.leaders().is_empty());
        let leader = world.leaders().remove(0);
        assert_ne!(leader, "n0");
        world.wait("all follow it", |world| world.all_follow(&leader, &FIVE));
    });
}

#[test]
fn a_server_alone_leads_again_after_it_resigned() {
    let mut world = World::new(0);
    world.start("n0", &["n0"]);
    world.wait("it leads", |world| world.leaders() == ["n0"]);
    world.ask("n0", Request::Resign {});
    assert!(world.leaders().is_empty());
    world.wait("it leads again", |world| world.leaders() == ["n0"]);
}

#[test]
fn a_leader_that_is_cut_off_steps_down_and_follows_the_next_one() {
    in_every_seed(|seed| {
        let mut world = five(seed);
        world.cut_off("n0");
        world.wait("another one leads", |world| world.leaders().len() == 1 && world.leaders() != ["n0"]);
        let next = world.leaders().remove(0);
        world.wait("n0 knows no leader", |world| world.leader_of("n0").is_none());
        world.heal();
        world.wait("n0 follows", |world| world.all_follow(&next, &FIVE));
        assert_eq!(world.leaders(), [next]);
    });
}

/// As with a discovery service that is asked every second.
#[test]
fn a_leader_that_is_cut_off_steps_down_though_it_is_told_the_same_peers_again_and_again() {
    in_every_seed(|seed| {
        let mut world = five(seed);
        world.cut_off("n0");
        for _ in 0..15 {
            world.set_peers(&FIVE);
            world.run(seconds(1), |_| {});
        }
        assert!(!world.leaders().contains(&String::from("n0")));
    });
}

#[test]
fn a_follower_that_was_cut_off_comes_back_without_an_election() {
    in_every_seed(|seed| {
        let mut world = five(seed);
        world.cut_off("n4");
        world.wait("n4 knows no leader", |world| world.leader_of("n4").is_none());
        world.run(seconds(60), |world| assert_eq!(world.leaders(), ["n0"]));
        world.heal();
        world.run(seconds(60), |world| assert_eq!(world.leaders(), ["n0"]));
        assert!(world.all_follow("n0", &FIVE));
    });
}

/// A discovery service that sees half of the servers only, as far as each half is concerned.
#[test]
fn two_halves_with_lists_of_their_own_agree_again_once_they_have_the_same() {
    in_every_seed(|seed| {
        let mut world = five(seed);
        let (small, large) = FIVE.split_at(2);
        for (one, other) in small.iter().flat_map(|one| large.iter().map(move |other| (one, other))) {
            world.cut(one, other);
            world.cut(other, one);
        }
        world.set_peers(small);
        world.set_peers(large);
        world.wait("each half has a leader", |world| world.leaders().len() == 2);
        world.heal();
        world.set_peers(&FIVE);
        // The two leaders may give way to each other. Then there is one more election.
        world.run(seconds(20), |_| {});
        world.wait("all follow the same one", |world| {
            world.leaders().first().is_some_and(|leader| world.all_follow(leader, &FIVE))
        });
        world.run(seconds(60), |world| assert_eq!(world.leaders().len(), 1));
    });
}

#[test]
fn a_leader_with_a_majority_stays_though_some_reach_only_some() {
    in_every_seed(|seed| {
        let mut world = five(seed);
        for (one, other) in [("n3", "n4"), ("n0", "n4"), ("n0", "n3"), ("n2", "n4"), ("n1", "n3")] {
            world.cut(one, other);
            world.cut(other, one);
        }
        world.run(seconds(120), |world| assert_eq!(world.leaders(), ["n0"]));
        world.heal();
        world.run(seconds(60), |world| assert_eq!(world.leaders(), ["n0"]));
        assert!(world.all_follow("n0", &FIVE));
    });
}

#[test]
fn a_leader_that_reaches_one_of_four_gives_way() {
    in_every_seed(|seed| {
        let mut world = five(seed);
        for other in ["n2", "n3", "n4"] {
            world.cut("n0", other);
            world.cut(other, "n0");
        }
        world.wait("n0 gives way", |world| world.leaders().len() == 1 && world.leaders() != ["n0"]);
        world.heal();
        world.wait("all agree", |world| {
            world.leaders().first().is_some_and(|leader| leader != "n0" && world.all_follow(leader, &FIVE))
        });
    });
}

#[test]
fn nobody_leads_while_there_are_too_few_peers() {
    in_every_seed(|seed| {
        let mut world = World::new(seed);
        world.config.minimum_quorum = 2;
        world.start("n0", &["n0"]);
        world.run(seconds(60), |world| assert!(world.leaders().is_empty()));
        world.start("n1", &["n0", "n1"]);
        world.set_peers(&["n0", "n1"]);
        world.wait("one leads", |world| !world.leaders().is_empty());
        let leader = world.leaders().remove(0);
        world.set_peers(&[&leader]);
        assert!(world.leader_of(&leader).is_none());
        world.run(seconds(60), |world| assert!(!world.leaders().contains(&leader)));
    });
}

#[test]
fn every_server_can_be_replaced_one_after_the_other() {
    in_every_seed(|seed| {
        let mut world = five(seed);
        let mut peers = FIVE.to_vec();
        for (old, new) in [("n0", "m0"), ("n1", "m1"), ("n2", "m2"), ("n3", "m3"), ("n4", "m4")] {
            peers.retain(|peer| *peer != old);
            peers.push(new);
            world.kill(old);
            world.start(new, &peers);
            world.set_peers(&peers);
            world.wait("all agree", |world| {
                world.leaders().first().is_some_and(|leader| world.all_follow(leader, &peers))
            });
            world.run(seconds(15), |world| assert_eq!(world.leaders().len(), 1));
        }
    });
}

/// A jump of one clock costs the leader its place if it is the leader's, and nothing if it is another one's.
#[test]
#[ignore = "slow"]
fn a_clock_that_jumps_makes_no_second_leader() {
    in_every_seed(|seed| {
        for (ahead, by) in [(true, 3), (true, 3600), (false, 3), (false, 3600)] {
            let mut world = five(seed);
            world.jump("n1", ahead, seconds(by));
            world.run(seconds(60), |world| assert_eq!(world.leaders(), ["n0"]));
            world.jump("n0", ahead, seconds(by));
            world.run(seconds(60), |world| assert!(world.leaders().len() < 2));
            assert_eq!(world.leaders().len(), 1);
        }
    });
}

/// Neither kind keeps the other one from leading, or from being followed by all.
#[test]
fn servers_of_holster_and_ours_take_part_in_one_election() {
    let (mut ours, mut theirs) = (0, 0);
    in_every_seed(|seed| {
        let mut world = World::new(seed);
        let count = if seed % 2 == 0 { 2 } else { 3 };
        world.holster = FIVE[..count].iter().map(|id| (*id).to_owned()).collect();
        FIVE.iter().for_each(|id| world.start(id, &FIVE));
        for _ in 0..3 {
            world.wait("all follow one", |world| {
                world.leaders().first().is_some_and(|leader| world.all_follow(leader, &FIVE))
            });
            let leader = world.leaders().remove(0);
            world.run(seconds(60), |world| assert_eq!(world.leaders(), [leader.as_str()], "seed {seed}"));
            *if world.holster.contains(&leader) { &mut theirs } else { &mut ours } += 1;
            assert_eq!(world.ask(&leader, Request::Resign {}), Response::Resign { success: true });
        }
    });
    assert!(ours > 0 && theirs > 0, "{ours} of ours led, {theirs} of holster");
}

#[test]
fn a_leader_that_is_cut_off_steps_down_while_its_peers_keep_changing() {
    in_every_seed(|seed| {
        let mut world = five(seed);
        world.cut_off("n0");
        for round in 0..14 {
            let peers = FIVE.iter().chain((round % 2 == 0).then_some(&"n5")).map(|id| (*id).to_owned());
            world.ask("n0", Request::SetPeers { peers: peers.collect() });
            world.run(seconds(1), |_| {});
        }
        assert!(!world.leaders().contains(&String::from("n0")));
    });
}

#[test]
fn candidates_that_cannot_win_do_not_block_the_others() {
    in_every_seed(|seed| {
        let mut world = World::new(seed);
        // They ask for votes more often than the others time out.
        world.config.election_timeout = seconds(1);
        let outdated = [FIVE.as_slice(), &["g1", "g2", "g3", "g4", "g5", "g6"]].concat();
        for (number, id) in FIVE.iter().enumerate() {
            world.start(id, if number < 2 { &outdated } else { &FIVE });
        }
        world.wait("a leader", |world| world.leaders().len() == 1);
    });
}

#[test]
fn each_new_leader_has_a_higher_term() {
    in_every_seed(|seed| {
        let mut world = five(seed);
        let mut last = 0;
        for _ in 0..5 {
            world.wait("a leader", |world| world.leaders().len() == 1);
            let leader = world.leaders().remove(0);
            let term = world.leader_term(&leader).expect("it leads");
            assert!(term > last, "{term} after {last}");
            last = term;
            world.ask(&leader, Request::Resign {});
            assert_eq!(world.leader_term(&leader), None);
        }
    });
}
