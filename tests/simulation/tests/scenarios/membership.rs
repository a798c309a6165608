//! Single-server membership changes.

use raft::core::{Outcome, Refusal, Request, RequestId};
use raft::{ConfigurationChange, Suffrage};
use simulation::world::World;

use crate::{
    allow_only_candidate, change_completed, commit, is_vote, mark_end_of_setup, other_than, seconds,
};

fn add_nonvoter(world: &mut World, leader: usize, node: usize) -> RequestId {
    let peer = world.servers[node].peer.clone();
    let change = ConfigurationChange::AddNonvoter { id: peer.id, address: peer.address };
    let request = world.change_membership(leader, change);
    world.wait_for("the addition commits", |world| change_completed(world, request));
    request
}

#[test]
fn m11_nonvoters_never_count_towards_quorum() {
    let mut world = World::fault_free(3, 4);
    let leader = world.leader();
    for node in 3..7 {
        add_nonvoter(&mut world, leader, node);
    }
    for node in (0..3).filter(|node| *node != leader) {
        world.crash(node);
    }
    let committed = world.checks.committed_log.len();
    let value = world.propose(leader);
    let read = world.read(leader);
    world.run_for(seconds(10));
    assert!(!world.acknowledged(value), "five of seven servers store it, but only one of three voters");
    assert!(!matches!(world.workload.outcome(read), Some(Outcome::Read { .. })));
    assert_eq!(world.checks.committed_log.len(), committed);
    assert!(!(0..7).any(|node| world.leads(node)), "no server may be leader");
    world.crash(5);
    world.assert_converges();
    let leader = world.leader();
    let id = world.servers[5].peer.id.clone();
    let suffrage = world.core(leader).configuration().server(&id).map(|server| server.suffrage);
    assert_eq!(suffrage, Some(Suffrage::Nonvoter), "a restarted non-voter must remain one");
}

/// The bug as originally reported, step by step. Two leaders change membership before either has committed an entry of
/// its own term, so that the two configurations have disjoint majorities.
#[test]
fn m01_two_leaders_cannot_form_disjoint_majorities() {
    let mut world = World::fault_free(4, 1);
    let s1 = world.leader();
    let (s2, s3, s4, s5) = ((s1 + 1) % 4, (s1 + 2) % 4, (s1 + 3) % 4, 4);
    // s5 is an up-to-date non-voter.
    add_nonvoter(&mut world, s1, s5);
    let last = world.core(s1).last();
    world.wait_for("all servers apply the change", |world| {
        (0..5).all(|node| world.servers[node].state_machine.last_applied == last)
    });

    // s1 promotes s5, and replicates that only to s5.
    world.request_filter = Some(Box::new(move |_, to, request| to == s5 || !carries_entries(request)));
    let peer = world.servers[s5].peer.clone();
    world.change_membership(s1, ConfigurationChange::AddVoter { id: peer.id, address: peer.address });
    let promotion_entry = world.core(s1).last();
    assert!(promotion_entry.index > last.index, "s1 has committed in its term, so the change is allowed");
    world.wait_for("s5 stores the promotion", |world| world.servers[s5].disk.log.last() == promotion_entry);
    for other in [s2, s3, s4] {
        world.network.cut(s1, other);
        world.network.cut(s5, other);
    }

    // s2 leads the next term, and removes s1 before committing an entry of that term. Only s3 receives its entries.
    world.request_filter = Some(Box::new(move |from, to, request| {
        if carries_entries(request) { (from, to) == (s2, s3) } else { from == s2 || !is_vote(request) }
    }));
    world.wait_for("s2 leads", |world| world.leads(s2));
    world.run_for(seconds(1) / 10);
    assert!(!world.core(s2).is_ready(), "two of four commit nothing");
    let id = world.servers[s1].id().clone();
    let refused = world.change_membership(s2, ConfigurationChange::RemoveServer { id });
    let value = world.propose(s2);
    world.run_for(seconds(1) / 2);

    // s2 and s3 are partitioned. s1 leads the following term with s4 and s5, under its own configuration.
    for (a, b) in [(s2, s4), (s3, s4), (s2, s1), (s3, s1), (s2, s5), (s3, s5)] {
        world.network.cut(a, b);
    }
    for node in [s4, s5] {
        world.network.cuts.remove(&(s1, node));
        world.network.cuts.remove(&(node, s1));
    }
    allow_only_candidate(&mut world, s1);
    world.wait_for("s1 leads again and commits", |world| world.leads(s1) && world.core(s1).is_ready());
    commit(&mut world, s1, 3);
    world.assert_converges();
    assert!(!world.acknowledged(value));
    assert_eq!(world.workload.outcome(refused), Some(&Outcome::Refused(Refusal::NotReady)));
}

fn carries_entries(request: &Request) -> bool {
    matches!(request, Request::Append { entries, .. } if !entries.is_empty())
}

/// Only the leader stores the entry that removes it, and its vote is needed, so it must be able to lead again
/// (Raft dissertation, section 4.2.2).
#[test]
fn m08_leader_crashing_during_own_removal_is_reelected() {
    for voters in [2, 3] {
        let mut world = World::fault_free(voters, 0);
        let leader = world.leader();
        world.request_filter = Some(Box::new(|_, _, request| !matches!(request, Request::Append { .. })));
        for node in (0..voters).filter(|node| *node != leader).skip(1) {
            world.crash(node);
        }
        let id = world.servers[leader].peer.id.clone();
        world.change_membership(leader, ConfigurationChange::RemoveServer { id });
        let written = world.core(leader).last();
        world.wait_for("the entries are durable", |world| world.servers[leader].disk.log.last() == written);
        world.crash(leader);
        world.assert_converges();
    }
}

/// An uncommitted change on a single disk is in effect after a restart, until the next leader truncates it.
#[test]
fn d10_restart_uses_latest_configuration_even_if_uncommitted() {
    let mut world = World::fault_free(3, 0);
    let old = world.leader();
    let id = world.servers[other_than(&world, &[old])].id().clone();
    world.isolate(old);
    mark_end_of_setup();
    world.change_membership(old, ConfigurationChange::RemoveServer { id: id.clone() });
    let last = world.core(old).last();
    world.wait_for("the change is durable", |world| world.servers[old].disk.log.last() == last);
    world.crash(old);
    world.start(old);
    assert_eq!(world.core(old).configuration_index(), last.index);
    assert!(last.index > world.core(old).commit_index(), "the change must be uncommitted");
    assert!(
        !world.core(old).configuration().is_voter(&id),
        "the uncommitted configuration must be in effect"
    );
    world.wait_for("a new leader is elected", |world| (0..3).any(|node| node != old && world.leads(node)));
    let new = (0..3).find(|node| *node != old && world.leads(*node)).expect("ensured by the preceding wait");
    commit(&mut world, new, 1);
    world.network.heal();
    let last = world.core(new).last();
    world.wait_for("the change is truncated", |world| world.servers[old].disk.log.last() == last);
    world.crash(old);
    world.start(old);
    assert!(world.core(old).configuration().is_voter(&id), "the truncated change must not return");
    world.assert_converges();
}

#[test]
fn m13_m18_change_by_isolated_leader_is_undone() {
    let mut world = World::fault_free(3, 1);
    let old = world.leader();
    let kept = other_than(&world, &[old]);
    world.isolate(old);
    let id = world.servers[kept].peer.id.clone();
    let lost = world.change_membership(old, ConfigurationChange::RemoveServer { id: id.clone() });
    world.wait_for("a new leader is elected", |world| (0..3).any(|node| node != old && world.leads(node)));
    let new = (0..3).find(|node| *node != old && world.leads(*node)).expect("ensured by the preceding wait");
    world.wait_for("the new leader is ready", |world| world.core(new).is_ready());
    add_nonvoter(&mut world, new, 3);
    world.assert_converges();
    assert_eq!(world.workload.outcome(lost), Some(&Outcome::Refused(Refusal::LeadershipLost)));
    assert!(world.core(old).configuration().is_voter(&id));
}

/// The latest configuration is truncated and no other follows. The previous one applies again, also after a restart.
#[test]
fn m18_truncation_restores_previous_configuration() {
    let mut world = World::fault_free(3, 0);
    let old = world.leader();
    let kept = other_than(&world, &[old]);
    world.isolate(old);
    let id = world.servers[kept].peer.id.clone();
    world.change_membership(old, ConfigurationChange::RemoveServer { id: id.clone() });
    assert!(
        !world.core(old).configuration().is_voter(&id),
        "a configuration takes effect when it is appended"
    );
    world.wait_for("a new leader is elected", |world| (0..3).any(|node| node != old && world.leads(node)));
    let new = (0..3).find(|node| *node != old && world.leads(*node)).expect("ensured by the preceding wait");
    world.wait_for("the new leader is ready", |world| world.core(new).is_ready());
    world.network.heal();
    let last = world.core(new).last();
    world.wait_for("the old leader has the new leader's log", |world| {
        world.servers[old].disk.log.last() == last
    });
    assert_eq!(world.core(old).configuration(), world.core(new).configuration());
    world.crash(old);
    world.start(old);
    assert_eq!(world.core(old).configuration(), world.core(new).configuration());
    world.assert_converges();
}

/// Found by seed 101 of the random runs, where the requested address belonged to another cluster.
#[test]
fn m12_server_moving_during_catch_up_keeps_new_address() {
    let mut world = World::fault_free(1, 1);
    let old = world.servers[1].peer.address.clone();
    world.crash(1);
    let promotion = world.add_voter(0, 1);
    world.run_for(seconds(1) / 100);
    world.set_address(1, "elsewhere:7000");
    world.start(1);
    let peer = world.servers[1].peer.clone();
    let moved = ConfigurationChange::AddNonvoter { id: peer.id.clone(), address: peer.address.clone() };
    let moved = world.change_membership(0, moved);
    world.wait_for("the address change commits", |world| change_completed(world, moved));
    world.wait_for("the server is promoted", |world| change_completed(world, promotion));
    let member = world.core(0).configuration().server(&peer.id).cloned().expect("a member");
    assert_eq!(
        (member.address, member.suffrage),
        (peer.address, Suffrage::Voter),
        "the old address was {old:?}"
    );
    world.assert_converges();
}
