//! Reads on followers. The `reads` and `linearizable` checkers verify every served read.

use std::time::Duration;

use raft::ConfigurationChange;
use raft::core::{Outcome, Refusal, Request, RequestId};
use simulation::options::Options;
use simulation::world::World;

use crate::{allow_only_candidate, commit, drop_appends, other_than, seconds};

/// A fault-free cluster whose followers have all learned that the leader supports follower reads.
fn steady_cluster(voters: usize, spares: usize) -> World {
    let mut world = World::fault_free(voters, spares);
    world.run_for(seconds(1));
    world
}

fn served(world: &World, read: RequestId) -> bool {
    matches!(world.workload.outcome(read), Some(Outcome::Read { .. }))
}

fn completed(world: &World, read: RequestId) -> bool {
    world.workload.outcome(read).is_some()
}

/// Partitions these servers from all others.
fn partition(world: &mut World, side: &[usize]) {
    for inside in side {
        for outside in (0..world.servers.len()).filter(|node| !side.contains(node)) {
            world.network.cut(*inside, outside);
        }
    }
}

#[test]
fn l13_follower_read_sees_all_acknowledged_writes() {
    let mut world = steady_cluster(3, 0);
    let leader = world.leader();
    for _ in 0..20 {
        commit(&mut world, leader, 1);
        let newest = world.core(leader).commit_index();
        for node in 0..3 {
            let read = world.read(node);
            world.wait_for("the read is served", |world| completed(world, read));
            assert_eq!(world.workload.outcome(read), Some(&Outcome::Read { index: newest }));
        }
    }
    world.assert_converges();
    assert_eq!(world.checks.linearizable.check_history(), Ok(true));
}

#[test]
fn l13_reads_across_servers_are_monotonic() {
    let mut world = steady_cluster(5, 0);
    let leader = world.leader();
    let behind = other_than(&world, &[leader]);
    // One follower receives no entries for a while and falls behind.
    world.request_filter =
        Some(Box::new(move |_, to, request| to != behind || !matches!(request, Request::Append { .. })));
    commit(&mut world, leader, 5);
    let ahead = other_than(&world, &[leader, behind]);
    let first = world.read(ahead);
    world.wait_for("the read is served", |world| served(world, first));
    let second = world.read(behind);
    world.run_for(seconds(1) / 10);
    assert!(
        !completed(&world, second),
        "the lagging follower must wait for the entries that were read elsewhere"
    );
    world.request_filter = None;
    world.wait_for("the read is served", |world| completed(world, second));
    assert!(served(&world, second));
    world.assert_converges();
    assert_eq!(world.checks.linearizable.check_history(), Ok(true));
}

#[test]
fn l13_deposed_leader_confirms_no_follower_read() {
    let mut world = steady_cluster(5, 0);
    let old = world.leader();
    let minority_follower = other_than(&world, &[old]);
    partition(&mut world, &[old, minority_follower]);
    let successor = other_than(&world, &[old, minority_follower]);
    allow_only_candidate(&mut world, successor);
    let mut reads = Vec::new();
    // Read before, while and after the majority elects a new leader and commits writes.
    for _ in 0..200 {
        reads.push(world.read(minority_follower));
        world.run_for(seconds(1) / 100);
        if world.leads(successor) && world.core(successor).is_ready() {
            world.propose(successor);
        }
    }
    assert!(
        world.leads(successor)
            && world.core(successor).commit_index() > world.core(minority_follower).commit_index()
    );
    world.run_for(seconds(2));
    assert!(reads.iter().all(|read| completed(&world, *read)), "every read must complete");
    assert!(!reads.iter().any(|read| served(&world, *read)), "no read may be served");
    world.assert_converges();
}

#[test]
fn l13_delayed_response_of_old_leader_confirms_no_later_read() {
    let mut world = steady_cluster(5, 0);
    let old = world.leader();
    let minority_follower = other_than(&world, &[old]);
    world.hold_responses = Some((old, minority_follower));
    let early = world.read(minority_follower);
    world.run_for(seconds(1) / 50);
    partition(&mut world, &[old, minority_follower]);
    let successor = other_than(&world, &[old, minority_follower]);
    allow_only_candidate(&mut world, successor);
    world.wait_for("a new leader is elected", |world| {
        world.leads(successor) && world.core(successor).is_ready()
    });
    commit(&mut world, successor, 3);
    let late = world.read(minority_follower);
    world.deliver_held_messages();
    world.run_for(seconds(2));
    assert!(completed(&world, early) && completed(&world, late));
    assert!(!served(&world, late), "no leader confirmed the later read");
    world.assert_converges();
}

#[test]
fn l09_l13_response_to_earlier_request_confirms_no_later_read() {
    let mut world = steady_cluster(3, 0);
    let leader = world.leader();
    let follower = other_than(&world, &[leader]);
    world.hold_responses = Some((leader, follower));
    let early = world.read(follower);
    world.wait_for("the first read times out", |world| completed(world, early));
    commit(&mut world, leader, 3);
    // The second request is lost; then the response to the first one arrives.
    world.network.cuts.insert((follower, leader));
    let late = world.read(follower);
    world.deliver_held_messages();
    world.run_for(seconds(1) / 20);
    assert!(!completed(&world, late), "the second read must wait for its own response");
    world.wait_for("the second read times out", |world| completed(world, late));
    assert_eq!(world.workload.outcome(late), Some(&Outcome::Refused(Refusal::ReadUnconfirmed)));
    world.assert_converges();
}

#[test]
fn l09_l13_read_does_not_join_request_in_flight() {
    let mut world = steady_cluster(3, 0);
    let leader = world.leader();
    let follower = other_than(&world, &[leader]);
    world.hold_responses = Some((leader, follower));
    let early = world.read(follower);
    world.run_for(seconds(1) / 50);
    // The leader has responded with an index that precedes these writes.
    commit(&mut world, leader, 3);
    let newest = world.core(leader).commit_index();
    let late = world.read(follower);
    world.deliver_held_messages();
    world.wait_for("both are served", |world| completed(world, early) && completed(world, late));
    assert_eq!(world.workload.outcome(late), Some(&Outcome::Read { index: newest }));
    assert!(matches!(world.workload.outcome(early), Some(Outcome::Read { index }) if *index < newest));
    world.assert_converges();
}

#[test]
fn l08_l13_new_leader_confirms_no_read_before_first_commit() {
    let mut world = steady_cluster(3, 0);
    let old = world.leader();
    commit(&mut world, old, 3);
    // Long enough for the read's request to still be pending when the lost entries are resent.
    world.options.request_timeout = seconds(1) / 2;
    world.crash(old);
    drop_appends(&mut world);
    world.wait_for("a new leader is elected", |world| (0..3).any(|node| world.leads(node)));
    let new = (0..3).find(|node| world.leads(*node)).expect("ensured by the preceding wait");
    let follower = other_than(&world, &[old, new]);
    world.wait_for("the follower knows the new leader", |world| {
        world.core(follower).leader().is_some_and(|leader| leader.id == world.servers[new].peer.id)
    });
    world.run_for(seconds(1) / 10);
    let read = world.read(follower);
    world.run_for(seconds(1) / 20);
    assert_eq!(world.workload.outcome(read), None);
    world.request_filter = None;
    world.wait_for("the read is served", |world| served(world, read));
    world.assert_converges();
}

#[test]
fn l13_read_times_out_if_entries_never_arrive() {
    let mut world = steady_cluster(3, 0);
    let leader = world.leader();
    let follower = other_than(&world, &[leader]);
    world.request_filter =
        Some(Box::new(move |_, to, request| to != follower || !matches!(request, Request::Append { .. })));
    commit(&mut world, leader, 3);
    let read = world.read(follower);
    let limit = world.options.config.election_timeout * 2 + Duration::from_millis(100);
    world.run_for(limit);
    assert_eq!(world.workload.outcome(read), Some(&Outcome::Refused(Refusal::ReadUnconfirmed)));
    world.assert_converges();
}

#[test]
fn l13_slow_state_machine_delays_reads_without_staleness() {
    let mut options = Options::fault_free(3, 0);
    options.apply_time = seconds(1) / 5;
    let mut world = World::new(options);
    let leader = world.leader();
    world.run_for(seconds(1));
    for round in 0..30 {
        world.propose(leader);
        world.run_for(seconds(1) / 20);
        world.read((leader + 1 + round % 2) % 3);
    }
    world.run_for(seconds(5));
    assert!(
        world.servers.iter().all(|server| server.pending_reads.is_empty()),
        "all reads must have been served"
    );
    assert!(world.coverage["reads served"] >= 30);
    world.assert_converges();
    assert_eq!(world.checks.linearizable.check_history(), Ok(true));
}

#[test]
fn l13_duplicate_and_late_messages_confirm_nothing_twice() {
    let mut options = Options::fault_free(3, 0);
    options.duplicates = 1000;
    options.late = 200;
    options.delay = (Duration::from_micros(100), Duration::from_millis(40));
    let mut world = World::new(options);
    world.leader();
    world.run_for(seconds(1));
    for _ in 0..300 {
        let leader = world.leader();
        world.propose(leader);
        for node in 0..3 {
            world.read(node);
        }
        world.run_for(Duration::from_millis(15));
    }
    world.run_for(seconds(5));
    assert!(world.coverage["reads served"] > 300, "{:?}", world.coverage.get("reads served"));
    world.assert_converges();
    assert_eq!(world.checks.linearizable.check_history(), Ok(true));
}

#[test]
fn l13_m11_nonvoter_serves_reads_until_removed() {
    let mut world = steady_cluster(3, 1);
    let leader = world.leader();
    let peer = world.servers[3].peer.clone();
    let id = peer.id.clone();
    let add = ConfigurationChange::AddNonvoter { id: peer.id, address: peer.address };
    let added = world.change_membership(leader, add);
    world.wait_for("the server is added", |world| world.workload.outcome(added).is_some());
    world.run_for(seconds(1));
    commit(&mut world, leader, 3);
    let read = world.read(3);
    world.wait_for("the read is served", |world| served(world, read));
    // Two of three voters are partitioned away. A non-voter must not count towards the read quorum.
    let partitioned: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    partition(&mut world, &partitioned);
    let read = world.read(3);
    world.wait_for("the read completes", |world| completed(world, read));
    assert!(!served(&world, read));
    world.assert_converges();

    let leader = world.leader();
    world.change_membership(leader, ConfigurationChange::RemoveServer { id });
    world.run_for(seconds(1));
    commit(&mut world, leader, 3);
    let read = world.read(3);
    world.wait_for("the read completes", |world| completed(world, read));
    assert!(!served(&world, read), "a removed server never receives later entries");
    world.assert_converges();
}

#[test]
fn l13_follower_paused_after_confirmation_is_not_stale() {
    let mut options = Options::fault_free(3, 0);
    options.apply_time = seconds(1) / 10;
    let mut world = World::new(options);
    let leader = world.leader();
    world.run_for(seconds(1));
    let follower = other_than(&world, &[leader]);
    commit(&mut world, leader, 3);
    world.propose(leader);
    world.run_for(seconds(1) / 100);
    world.read(follower);
    world.run_for(seconds(1) / 100);
    world.servers[follower].paused_until = world.now + seconds(3);
    commit(&mut world, leader, 10);
    world.run_for(seconds(5));
    world.assert_converges();
    assert_eq!(world.checks.linearizable.check_history(), Ok(true));
}

#[test]
fn l13_crash_of_leader_or_follower_completes_every_read() {
    for crash_leader in [true, false] {
        let mut world = steady_cluster(3, 0);
        let leader = world.leader();
        let follower = other_than(&world, &[leader]);
        world.hold_responses = Some((leader, follower));
        let reads: Vec<_> = (0..10).map(|_| world.read(follower)).collect();
        world.run_for(seconds(1) / 100);
        world.crash(if crash_leader { leader } else { follower });
        world.run_for(seconds(3));
        if crash_leader {
            assert!(reads.iter().all(|read| completed(&world, *read) && !served(&world, *read)));
        }
        world.assert_converges();
        assert!(world.workload.is_idle(), "no request may remain pending");
    }
}
