//! Joint consensus, including leader crashes at every step of entering and leaving it.

use raft::core::{Outcome, Refusal, Request, RequestId};
use raft::{Configuration, ConfigurationChange, LogIndex};
use simulation::world::World;

use crate::{change_completed, id, mark_end_of_setup, other_than, seconds};

fn add(world: &World, node: usize) -> ConfigurationChange {
    let peer = world.servers[node].peer.clone();
    ConfigurationChange::AddVoter { id: peer.id, address: peer.address }
}

fn remove(world: &World, node: usize) -> ConfigurationChange {
    ConfigurationChange::RemoveServer { id: id(world, node) }
}

/// Three voters and two non-voters, all known to support joint configurations.
fn three_voters_two_nonvoters() -> (World, usize) {
    let mut world = World::fault_free(3, 2);
    let leader = world.leader();
    for node in 3..5 {
        let peer = world.servers[node].peer.clone();
        let change = ConfigurationChange::AddNonvoter { id: peer.id, address: peer.address };
        let request = world.change_membership(leader, change);
        world.wait_for("the addition commits", |world| change_completed(world, request));
    }
    let last = world.core(leader).last();
    world.wait_for("the non-voters catch up", |world| {
        (3..5).all(|node| world.servers[node].state_machine.last_applied == last)
    });
    (world, leader)
}

/// Starts replacing the leader and another voter with the two non-voters.
fn begin_swap(world: &mut World, leader: usize) -> RequestId {
    let other = other_than(world, &[leader]);
    let changes = vec![add(world, 3), add(world, 4), remove(world, leader), remove(world, other)];
    world.change_membership_batch(leader, changes)
}

fn active_configuration(world: &World, node: usize) -> &Configuration {
    world.servers[node].core.as_ref().map_or_else(|| panic!("{node} is down"), |core| core.configuration())
}

/// Asserts that the change was applied entirely or not at all, and that the configuration is not joint.
fn assert_change_is_atomic(world: &mut World) {
    let leader = world.leader();
    let configuration = active_configuration(world, leader);
    assert!(!configuration.is_joint());
    let promoted: Vec<bool> = (3..5).map(|node| configuration.is_voter(&id(world, node))).collect();
    assert!(promoted[0] == promoted[1], "only one of the two was promoted: {configuration:?}");
    assert_eq!(configuration.voters_count(), 3, "{configuration:?}");
}

#[test]
fn quorum_of_one_side_commits_nothing() {
    // Crash the majority of the old configuration, or of the new one.
    for crash_old_side in [true, false] {
        let (mut world, leader) = three_voters_two_nonvoters();
        let old = [(leader + 1) % 3, (leader + 2) % 3];
        let down = if crash_old_side { old } else { [3, 4] };
        down.into_iter().for_each(|node| world.crash(node));
        let [a, b] = old.map(|node| remove(&world, node));
        let changes = vec![add(&world, 3), add(&world, 4), a, b];
        world.change_membership_batch(leader, changes);
        let committed = world.checks.committed_log.len();
        let (value, read) = (world.propose(leader), world.read(leader));
        world.run_for(seconds(5));
        assert!(!matches!(world.workload.outcome(read), Some(Outcome::Read { .. })), "without {down:?}");
        assert_eq!(world.checks.committed_log.len(), committed, "without {down:?}");
        assert!(!world.acknowledged(value));
        assert!((0..5).all(|node| !world.leads(node)), "no server has both quorums");
        world.assert_converges();
        assert_change_is_atomic(&mut world);
    }
}
/// Two of three voters are removed at once, and the remaining one lags far behind. The library's checked call refuses
/// this. If it is forced, nothing is lost, and nothing more commits without the remaining voter.
#[test]
fn m15_shrinking_to_lagging_voter_loses_nothing() {
    const BEHIND: u64 = 3000;
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let (removed, remaining) = ((leader + 1) % 3, (leader + 2) % 3);
    world.run_for(seconds(1));
    world.network.cut(leader, remaining);
    world.network.cut(removed, remaining);
    let last_before = world.core(remaining).last().index;
    world.propose_batch(leader, BEHIND);
    let tail = world.core(leader).last().index;
    world.wait_for("the other two commit the batch", |world| world.core(leader).commit_index() == tail);
    let changes = vec![remove(&world, leader), remove(&world, removed)];
    let lagging = world.core(leader).lagging_voter(&changes);
    assert_eq!(lagging, Some((id(&world, remaining), BEHIND)), "the lagging voter must be reported");
    mark_end_of_setup();
    let request = world.change_membership_batch(leader, changes);
    assert!(active_configuration(&world, leader).is_joint());
    let value = world.propose(leader);
    world.run_for(seconds(1) / 5);
    assert!(
        !change_completed(&world, request) && !world.acknowledged(value),
        "nothing may commit without the new configuration's quorum"
    );
    assert_eq!(world.core(remaining).last().index, last_before);
    world.network.heal();
    world.wait_for("the remaining voter leads", |world| {
        world.leads(remaining) && world.core(remaining).is_ready()
    });
    assert!(world.core(remaining).term_at(tail).is_some() && world.acknowledged(value));
    assert!(
        !active_configuration(&world, remaining).is_joint()
            && active_configuration(&world, remaining).voters_count() == 1
    );
    world.assert_converges();
}

/// The leader crashes after each event of the change, and restarts either soon or only at the end.
#[test]
fn m03_joint_change_survives_leader_crash_at_every_step() {
    let mut step = 0;
    let mut done = false;
    while !done {
        for restarts in [true, false] {
            let (mut world, leader) = three_voters_two_nonvoters();
            let request = begin_swap(&mut world, leader);
            for _ in 0..step {
                world.advance();
                world.assert_no_failure();
            }
            done = change_completed(&world, request) && world.leads(3) | world.leads(4);
            world.crash(leader);
            if restarts {
                world.run_for(seconds(1) / 100);
                world.start(leader);
            } else {
                let others = (0..5).filter(|node| *node != leader);
                let is_ready = |world: &World, node: usize| {
                    world.servers[node].core.as_ref().is_some_and(|c| c.is_ready())
                };
                let others: Vec<usize> = others.collect();
                world.wait_for("a new leader is elected", |world| {
                    others.iter().any(|node| is_ready(world, *node))
                });
                let left_joint = |world: &World| {
                    let leader = others.iter().find(|node| is_ready(world, **node));
                    leader.is_some_and(|leader| {
                        let core = world.core(*leader);
                        !core.configuration().is_joint() && core.configuration_index() <= core.commit_index()
                    })
                };
                world.wait_for("the joint configuration is left", left_joint);
            }
            world.assert_converges();
            assert_change_is_atomic(&mut world);
        }
        step += 1;
        assert!(step < 2000, "the change never completes");
    }
    assert!(step > 20, "too few crash points: {step}");
}

#[test]
fn m03_other_changes_are_refused_while_joint() {
    let (mut world, leader) = three_voters_two_nonvoters();
    world.request_filter = Some(Box::new(|_, _, request| match request {
        Request::Append { entries, .. } => entries.is_empty(),
        _ => true,
    }));
    begin_swap(&mut world, leader);
    let changes = [add(&world, 3), remove(&world, 4)];
    let single = world.change_membership(leader, changes[0].clone());
    let batch = world.change_membership_batch(leader, changes.to_vec());
    for request in [single, batch] {
        assert!(matches!(
            world.workload.outcome(request),
            Some(Outcome::Refused(Refusal::ChangeInProgress { index })) if *index > LogIndex::ZERO
        ));
    }
    world.assert_converges();
    assert_change_is_atomic(&mut world);
}
