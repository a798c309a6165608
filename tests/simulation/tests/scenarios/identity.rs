//! Wiped or rolled-back disks, servers that change address, and abandoned restores.

use raft::core::{ExpectedPeer, Outcome, Refusal, Request, Response, Role};
use raft::{ConfigurationChange, ConfigurationError, EntryId, Incarnation, LogIndex, Suffrage, Term};
use simulation::options::Options;
use simulation::world::World;

use crate::{commit, is_vote, other_than, seconds};

/// Three servers on the in-memory disk model, which can be copied.
fn with_model_disks() -> World {
    World::new(Options { real_storage: false, ..Options::fault_free(3, 0) })
}

/// The leader, the follower under test, and the third server.
fn roles(world: &mut World) -> (usize, usize, usize) {
    let leader = world.leader();
    let subject = other_than(world, &[leader]);
    (leader, subject, other_than(world, &[leader, subject]))
}

fn assert_no_leader_after(world: &mut World, secs: u64) {
    world.run_for(seconds(secs));
    assert!(!(0..world.servers.len()).any(|node| world.leads(node)), "no server may be leader");
}

/// Whether the leader's latest configuration has the server's new incarnation as a voter.
fn is_readmitted(world: &World, leader: usize, node: usize) -> bool {
    let (id, incarnation) = (&world.servers[node].peer.id, world.core(node).incarnation());
    !incarnation.is_bootstrap() && world.core(leader).configuration().is_voter_as(id, incarnation)
}

/// Only the leader and the lost disk held some entries. The new incarnation must not help elect a server without them.
fn assert_data_loss_elects_no_stale_leader(mut world: World, lose_data: impl FnOnce(&mut World, usize)) {
    let (leader, subject, behind) = roles(&mut world);
    let behind_last = world.core(behind).last().index;
    world.crash(behind);
    commit(&mut world, leader, 1000);
    lose_data(&mut world, subject);
    world.start(subject);
    assert_no_leader_after(&mut world, 5);
    assert!(!world.core(subject).incarnation().is_bootstrap(), "the server must detect its data loss");
    world.crash(leader);
    world.start(behind);
    assert_no_leader_after(&mut world, 10);
    assert!(world.core(behind).commit_index() <= behind_last, "the missing entries must not be overwritten");
    world.start(leader);
    let leader = world.leader();
    world.wait_for("the server is readmitted", |world| is_readmitted(world, leader, subject));
    world.assert_converges();
}

#[test]
fn d12_wiped_voter_does_not_elect_lagging_server() {
    let world = World::fault_free(3, 0);
    assert_data_loss_elects_no_stale_leader(world, World::wipe_disk);
}

#[test]
fn d12_rolled_back_voter_does_not_elect_lagging_server() {
    let mut world = with_model_disks();
    let (leader, subject, _) = roles(&mut world);
    commit(&mut world, leader, 5);
    world.run_for(seconds(1));
    let copy = world.copy_disk(subject).expect("a model disk");
    assert_data_loss_elects_no_stale_leader(world, |world, node| {
        assert_eq!(node, subject);
        world.roll_back_disk(node, copy);
    });
}

#[test]
fn d12_rolled_back_disk_is_detected_and_readmitted() {
    let mut world = with_model_disks();
    let (leader, subject, third) = roles(&mut world);
    commit(&mut world, leader, 5);
    let copy = world.copy_disk(subject).expect("a model disk");
    commit(&mut world, leader, 100);
    world.roll_back_disk(subject, copy);
    world.start(subject);
    world.wait_for("the server is readmitted", |world| is_readmitted(world, leader, subject));
    world.crash(third);
    commit(&mut world, leader, 3);
    world.assert_converges();
}

#[test]
fn d12_wiped_voter_does_not_count_until_readmitted() {
    let mut world = World::fault_free(3, 0);
    let (leader, subject, third) = roles(&mut world);
    world.network.cut(leader, third);
    world.run_for(seconds(1));
    commit(&mut world, leader, 20);
    world.wipe_disk(subject);
    world.start(subject);
    world.run_for(seconds(1) / 5);
    let (value, read) = (world.propose(leader), world.read(leader));
    world.run_for(seconds(5));
    assert!(!world.acknowledged(value), "one voter and one wiped server are not a quorum");
    assert!(!matches!(world.workload.outcome(read), Some(Outcome::Read { .. })));
    world.network.heal();
    let leader = world.leader();
    world.wait_for("the server is readmitted", |world| is_readmitted(world, leader, subject));
    let (index, voters) = {
        let core = world.core(leader);
        (core.configuration_index(), core.configuration().voters_count())
    };
    assert_eq!(voters, 3);
    world.crash(other_than(&world, &[leader, subject]));
    commit(&mut world, leader, 3);
    world.assert_converges();
    assert_eq!(world.core(leader).configuration_index(), index, "the server must be readmitted only once");
}

#[test]
fn d12_late_initial_voter_is_admitted() {
    let mut options = Options::fault_free(3, 0);
    options.bootstrap_all = false;
    let mut world = World::new(options);
    world.crash(2);
    world.run_for(seconds(10));
    assert!(!world.leads(0), "the first election waits for every voter");
    world.request_filter =
        Some(Box::new(|_, to, request| to != 2 || matches!(request, Request::PreVote { .. })));
    world.start(2);
    let leader = world.leader();
    commit(&mut world, leader, 3);
    world.request_filter = None;
    commit(&mut world, leader, 3);
    world.run_for(seconds(2));
    let id = world.servers[2].peer.id.clone();
    let incarnation = world.core(2).incarnation();
    assert!(world.core(leader).configuration().is_voter_as(&id, incarnation));
    world.crash(other_than(&world, &[leader, 2]));
    commit(&mut world, leader, 3);
    world.assert_converges();
}

/// One of two voters is removed, wiped and added again. It then replays the entry in which it was a voter.
#[test]
fn m07_replaying_server_ignores_former_incarnation_suffrage() {
    for pre_vote in [true, false] {
        let mut options = Options::fault_free(2, 1);
        options.config.append_entries_max = 1;
        options.config.pre_vote = pre_vote;
        let mut world = World::new(options);
        let leader = world.leader();
        let former = 1 - leader;
        let peer = world.servers[former].peer.clone();
        let third = world.servers[2].peer.clone();
        for change in [
            ConfigurationChange::AddVoter { id: third.id, address: third.address },
            ConfigurationChange::RemoveServer { id: peer.id.clone() },
        ] {
            let request = world.change_membership(leader, change);
            world.wait_for("the change commits", |world| {
                matches!(world.workload.outcome(request), Some(Outcome::Changed { .. }))
            });
        }
        world.wipe_disk(former);
        world.start(former);
        world.request_filter = Some(Box::new(move |from, to, request| match request {
            Request::Append { prev, .. } => to != former || prev.index != LogIndex(1),
            Request::Heartbeat { .. } => to != former,
            _ => from == former || to != former,
        }));
        let add = ConfigurationChange::AddNonvoter { id: peer.id.clone(), address: peer.address };
        world.change_membership(leader, add);
        world.wait_for("the server replays the first entry", |world| {
            world.core(former).last().index == LogIndex(1)
        });
        assert!(
            world.core(former).configuration().is_voter(&peer.id),
            "the former incarnation was a voter in that entry"
        );
        world.isolate(former);
        let term = world.core(former).term();
        for _ in 0..100 {
            world.run_for(seconds(1) / 10);
            assert_eq!((world.core(former).role(), world.core(former).term()), (Role::Follower, term));
        }
        world.assert_converges();
        let suffrage = world.core(leader).configuration().server(&peer.id).map(|server| server.suffrage);
        assert_eq!(suffrage, Some(Suffrage::Nonvoter));
    }
}

#[test]
fn m07_vote_requires_matching_incarnation() {
    let mut world = World::fault_free(3, 0);
    let (leader, subject, third) = roles(&mut world);
    commit(&mut world, leader, 3);
    world.wipe_disk(subject);
    world.start(subject);
    world.wait_for("the server is readmitted", |world| is_readmitted(world, leader, subject));
    world.isolate(leader);
    // Prevent other elections, because a server with a live leader grants no votes.
    world.request_filter = Some(Box::new(|_, _, request| !is_vote(request)));
    world.run_for(seconds(1));
    let current = world.core(subject).incarnation();
    let last = world.core(subject).last();
    for (incarnation, granted) in
        [(Incarnation::BOOTSTRAP, false), (Incarnation(current.0 ^ 1), false), (current, true)]
    {
        let term = Term(world.core(subject).term().0.max(world.core(third).term().0) + 1);
        world.injected_responses.clear();
        let cluster_id = world.core(third).configuration().raw_cluster_id();
        let expected_peer = ExpectedPeer { incarnation, epoch: cluster_id, ..ExpectedPeer::default() };
        world.inject_request_expecting(
            third,
            subject,
            Request::Vote { term, last, transfer: false },
            Some(expected_peer),
        );
        world.run_for(seconds(1) / 100);
        let votes: Vec<bool> = world
            .injected_responses
            .iter()
            .filter_map(|(_, response)| match response {
                Response::Vote { granted, .. } => Some(*granted),
                _ => None,
            })
            .collect();
        assert_eq!(votes, [granted], "{incarnation:?}");
        assert_eq!(world.core(subject).term() == term, granted, "a refusal must not change the term");
    }
}

#[test]
fn m12_moved_server_is_reached_after_address_update() {
    let mut world = World::fault_free(3, 1);
    let (leader, moved, _) = roles(&mut world);
    let old = world.servers[moved].peer.clone();
    world.crash(moved);
    world.set_address(moved, "elsewhere:7000");
    world.start(moved);
    // Another server takes over the old address.
    world.crash(3);
    world.set_address(3, old.address.as_str());
    world.start(3);
    commit(&mut world, leader, 5);
    world.run_for(seconds(2));
    assert!(world.coverage["requests refused by another server"] > 0);
    assert_eq!(
        world.core(3).last(),
        EntryId::default(),
        "the other server must not accept entries meant for the moved server"
    );
    assert!(world.core(moved).commit_index() < world.core(leader).commit_index());
    let duplicate = ConfigurationChange::AddVoter { id: "s9".into(), address: old.address };
    let refused = world.change_membership(leader, duplicate);
    assert!(matches!(
        world.workload.outcome(refused),
        Some(Outcome::Refused(Refusal::Invalid(ConfigurationError::RepeatedAddress { .. })))
    ));
    let peer = world.servers[moved].peer.clone();
    let change = ConfigurationChange::AddVoter { id: peer.id.clone(), address: peer.address.clone() };
    let request = world.change_membership(leader, change);
    world.wait_for("the address change completes", |world| world.workload.outcome(request).is_some());
    world.assert_converges();
    let members = world.core(leader).configuration();
    assert_eq!(members.servers().len(), 3, "no server may be added");
    assert_eq!(members.server(&peer.id).map(|server| &server.address), Some(&peer.address));
}

/// An isolated leader restores a backup that reaches no other server, and the others continue without it.
#[test]
fn d15_server_with_abandoned_restore_neither_acknowledges_nor_serves() {
    let mut world = World::fault_free(3, 0);
    let (leader, _, _) = roles(&mut world);
    commit(&mut world, leader, 5);
    let backup = world.back_up(leader);
    commit(&mut world, leader, 5);
    world.isolate(leader);
    let restore_index = LogIndex(world.core(leader).last().index.0 + 20);
    world.restore_backup(leader, backup, restore_index);
    world.wait_for("the leader adopts the backup", |world| world.counter("restores adopted by a leader") > 0);
    world.run_for(seconds(5));
    let next = other_than(&world, &[leader]);
    let next = if world.leads(next) { next } else { other_than(&world, &[leader, next]) };
    // Reach the same index, so that only the terms distinguish the two logs.
    while world.core(next).commit_index() <= restore_index {
        commit(&mut world, next, 1);
    }
    assert_eq!(world.core(next).commit_index(), restore_index.next());
    world.request_filter =
        Some(Box::new(move |_, to, request| to != leader || !matches!(request, Request::Append { .. })));
    world.network.heal();
    world.run_for(seconds(1));
    let read = world.read(leader);
    world.run_for(seconds(3));
    assert_eq!(world.workload.outcome(read), Some(&Outcome::Refused(Refusal::ReadUnconfirmed)));
    let id = world.servers[leader].peer.id.clone();
    let matched = |world: &World| world.core(next).follower(&id).map(|follower| follower.matched.index);
    assert_eq!(matched(&world), Some(LogIndex(0)), "the old leader must acknowledge nothing");
    world.request_filter = None;
    commit(&mut world, next, 3);
    let last = world.core(next).last().index;
    world.wait_for("the old leader catches up", |world| matched(world) == Some(last));
    world.assert_converges();
}
