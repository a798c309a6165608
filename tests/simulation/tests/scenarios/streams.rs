//! Replication streams between a leader and its followers, with lost, late, duplicated and stalled messages.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use raft::core::{Outcome, Refusal, Request, Response, Role};
use raft::{ConfigurationChange, LogIndex, Suffrage, Term};
use simulation::options::Options;
use simulation::random::stream;
use simulation::world::World;

use crate::{
    NO_PROTOCOL_EXTENSIONS, change_completed, commit, drop_appends, is_vote, mark_end_of_setup, other_than,
    seconds,
};

#[test]
fn r05_match_index_advances_only_after_sync() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let slow = other_than(&world, &[leader]);
    world.run_for(seconds(1));
    let id = world.servers[slow].peer.id.clone();
    let before = world.core(leader).follower(&id).map(|progress| progress.matched);
    mark_end_of_setup();
    world.stall_disk(slow, seconds(3));
    let value = world.propose(leader);
    world.run_for(seconds(2));
    assert!(world.acknowledged(value), "the other follower is enough");
    assert_eq!(world.core(leader).follower(&id).map(|progress| progress.matched), before);
    world.crash(slow);
    world.assert_converges();
}

/// A follower loses its disk while its acknowledgements are in flight. They arrive after its new incarnation responds.
#[test]
fn r08_responses_from_previous_incarnation_are_ignored() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let follower = if leader == 2 { 1 } else { 2 };
    commit(&mut world, leader, 5);
    world.run_for(seconds(1));
    let id = world.servers[follower].peer.id.clone();
    let follower_progress = |world: &World| world.core(leader).follower(&id).expect("the server is a member");
    let before = follower_progress(&world);
    world.hold_responses = Some((follower, leader));
    mark_end_of_setup();
    for _ in 0..4 {
        commit(&mut world, leader, 1);
    }
    let acknowledged = world.servers[follower].disk.log.last().index;
    assert!(follower_progress(&world).matched == before.matched && acknowledged > before.matched.index);
    world.wipe_disk(follower);
    world.start(follower);
    world.request_filter =
        Some(Box::new(move |_, to, request| to != follower || !matches!(request, Request::Append { .. })));
    world.hold_responses = None;
    world.wait_for("the new incarnation responds", |world| {
        follower_progress(world).incarnation != before.incarnation
    });
    let matched = follower_progress(&world).matched;
    assert_eq!(matched.index, LogIndex(0), "nothing is known to match on the new incarnation");
    world.deliver_held_messages();
    for _ in 0..20 {
        world.run_for(seconds(1) / 1000);
        assert_eq!(
            follower_progress(&world).matched,
            matched,
            "the previous incarnation's responses must be ignored"
        );
    }
    world.assert_converges();
}

/// An append from an older term is still waiting for the disk when a newer term begins. It must not be acknowledged.
#[test]
fn r18_pending_acknowledgement_is_dropped_on_term_change() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let follower = other_than(&world, &[leader]);
    let rival = other_than(&world, &[leader, follower]);
    commit(&mut world, leader, 3);
    world.run_for(seconds(1));
    world.isolate(follower);
    world.stall_disk(follower, seconds(1) / 2);
    let (term, prev) = (world.core(follower).term(), world.core(follower).last());
    world.propose(leader);
    let last = world.core(leader).last().index;
    let entries = world.core(leader).entries(last, last, usize::MAX);
    world.inject_request(leader, follower, Request::Append { term, prev, entries, commit: LogIndex(0) });
    assert!(world.injected_responses.is_empty(), "the stalled disk must delay the response");
    world.inject_request(
        rival,
        follower,
        Request::Heartbeat { term: term.next(), features: NO_PROTOCOL_EXTENSIONS },
    );
    world.run_for(seconds(2));
    let acknowledged = world.injected_responses.iter().filter(
        |(_, response)| matches!(response, Response::Append { success: true, term: t, .. } if *t == term),
    );
    assert_eq!(acknowledged.count(), 0, "{:?}", world.injected_responses);
    world.assert_converges();
}

/// A leader's disk fails permanently with commands in flight. It stops participating, another server is elected, and
/// later commits do not acknowledge those commands.
#[test]
fn d01_d04_leader_with_failed_disk_is_replaced() {
    for seed in 1..=4 {
        let mut world = World::new(Options { real_storage: true, seed, ..Options::fault_free(3, 0) });
        let old = world.leader();
        commit(&mut world, old, 3);
        let mut random = stream(seed, "failures");
        world.servers[old].disk.files.as_mut().expect("real stores").fail_syncs(&mut random);
        let lost: Vec<u64> = (0..10).map(|_| world.propose(old)).collect();
        assert!(lost.iter().all(|value| !world.acknowledged(*value)));
        world
            .wait_for("a new leader is elected", |world| (0..3).any(|node| node != old && world.leads(node)));
        assert!(!world.leads(old) && world.servers[old].disk.failed);
        let new = world.leader();
        commit(&mut world, new, 3);
        world.run_for(seconds(5));
        assert!(world.leads(new), "a server with a failed disk must not campaign");
        assert!(
            world.workload.is_idle(),
            "every pending request must complete: {:?}",
            world.workload.pending()
        );
        world.assert_converges();
    }
}

#[test]
fn r11_lost_window_is_resent_without_new_command() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let follower = other_than(&world, &[leader]);
    world.request_filter =
        Some(Box::new(move |_, to, request| to != follower || !matches!(request, Request::Append { .. })));
    commit(&mut world, leader, 40);
    let last = world.core(leader).last();
    // The leader pauses replication when the lost requests time out.
    world.run_for(world.options.request_timeout);
    mark_end_of_setup();
    world.request_filter = None;
    world.wait_for("heartbeats trigger the catch-up", |world| {
        world.servers[follower].state_machine.last_applied == last
    });
    world.assert_converges();
}

/// A follower's disk stalls for longer than `disk_stall_limit`, after which a leader with a stalled disk steps down.
/// The follower's stall must not depose the leader.
#[test]
fn r12_follower_catches_up_after_disk_stall() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let follower = other_than(&world, &[leader]);
    let term = world.core(leader).term();
    let limit = world.options.config.disk_stall_limit;
    mark_end_of_setup();
    world.stall_disk(follower, limit * 3);
    let mut last = world.core(leader).last();
    for _ in 0..20 {
        commit(&mut world, leader, 1);
        last = world.core(leader).last();
        world.run_for(limit / 8);
    }
    assert!(world.servers[follower].disk.log.last() < last, "the disk must still be stalled");
    assert!(
        world.leads(leader) && world.core(leader).term() == term,
        "a follower's disk stall must not depose the leader"
    );
    world.wait_for("the follower catches up", |world| world.servers[follower].disk.log.last() == last);
    assert!(world.leads(leader) && world.core(leader).term() == term);
    world.assert_converges();
}

/// Two servers lead in turn without replicating; the third votes for either and receives no entries. Their logs end up
/// with fifty disjoint terms each (five thousand entries, which take about a second to simulate). The last leader is
/// then re-elected and searches backwards for the point where the other's log matches its own.
#[test]
fn r14_conflict_search_takes_one_round_per_term() {
    const TERMS: u32 = 50;
    const ENTRIES_PER_TERM: u64 = 100;
    let mut world = World::fault_free(3, 0);
    let first = world.leader();
    let second = other_than(&world, &[first]);
    let third = other_than(&world, &[first, second]);
    world.run_for(seconds(1));
    for turn in 0..2 * TERMS {
        let (leader, other) = if turn % 2 == 0 { (first, second) } else { (second, first) };
        world.network.cuts.clear();
        world.network.cut(first, second);
        world.network.cut(other, third);
        world.request_filter = Some(Box::new(move |from, _, request| match request {
            Request::Append { .. } => false,
            _ => from == leader || !is_vote(request),
        }));
        world.wait_for("the server is elected", |world| world.leads(leader));
        world.propose_batch(leader, ENTRIES_PER_TERM);
        let tail = world.core(leader).last();
        world.wait_for("the leader's entries are durable", |world| {
            world.servers[leader].disk.log.last() == tail
        });
    }
    let conflicting = world.core(first).last().index.0;
    assert!(conflicting >= u64::from(TERMS) * ENTRIES_PER_TERM);
    let common = world.core(third).last().index;
    let divergent = world.core(first).entries(common.next(), LogIndex(conflicting), usize::MAX);
    let terms: BTreeSet<Term> = divergent.iter().map(|entry| entry.id.term).collect();
    let terms = u32::try_from(terms.len()).expect("a small number");
    assert!(terms >= TERMS, "{terms} terms");
    // A request that probes for the match point starts before all earlier ones. The others carry the entries after it.
    let (probes, appends) = (Rc::new(Cell::new(0_u32)), Rc::new(Cell::new(0_u32)));
    let (probes_in_filter, appends_in_filter) = (Rc::clone(&probes), Rc::clone(&appends));
    let mut lowest = LogIndex(u64::MAX);
    mark_end_of_setup();
    world.request_filter = Some(Box::new(move |from, to, request| {
        if let Request::Append { prev, entries, .. } = request
            && (from, to) == (second, first)
        {
            probes_in_filter.set(probes_in_filter.get() + u32::from(prev.index < lowest));
            appends_in_filter
                .set(appends_in_filter.get() + u32::from(prev.index >= lowest && !entries.is_empty()));
            lowest = lowest.min(prev.index);
        }
        from == second || !is_vote(request)
    }));
    world.crash(second);
    world.network.heal();
    world.start(second);
    world.wait_for("the last leader is re-elected", |world| world.leads(second));
    let last = world.core(second).last();
    world.wait_for("the conflict is resolved", |world| world.servers[first].disk.log.last() == last);
    assert!(probes.get() <= terms + 2, "{} requests for {terms} terms", probes.get());
    let full_batches = u32::try_from(conflicting).expect("a small number") / 1024 + 1;
    assert!(
        appends.get() <= full_batches * 5 / 4,
        "{} requests for entries that fit in {full_batches}",
        appends.get()
    );
    world.assert_converges();
}

#[test]
fn r16_acknowledged_writes_survive_repeated_failovers() {
    let mut world = World::fault_free(5, 0);
    for round in 0..10 {
        let leader = world.leader();
        commit(&mut world, leader, 3);
        let receiver = (leader + 1 + round % 4) % 5;
        world.request_filter = Some(Box::new(move |_, to, request| {
            to == receiver || !matches!(request, Request::Append { .. })
        }));
        world.propose(leader);
        world.run_for(seconds(1) / 100);
        world.crash(leader);
        world.request_filter = None;
        world.leader();
        world.start(leader);
    }
    world.assert_converges();
}

#[test]
fn r17_entries_after_promotion_need_larger_quorum() {
    let mut world = World::fault_free(1, 1);
    let peer = world.servers[1].peer.clone();
    let (id, address) = (peer.id.clone(), peer.address.clone());
    let request = world.change_membership(0, ConfigurationChange::AddNonvoter { id, address });
    world.wait_for("the leader knows the non-voter's incarnation", |world| {
        world.workload.outcome(request).is_some()
            && world.core(0).follower(&peer.id).is_some_and(|progress| progress.incarnation.is_some())
    });
    world.isolate(1);
    mark_end_of_setup();
    let request =
        world.change_membership(0, ConfigurationChange::AddVoter { id: peer.id, address: peer.address });
    let value = world.propose(0);
    world.run_for(seconds(1) / 5);
    assert!(!world.acknowledged(value), "one of two voters is not a quorum");
    world.network.heal();
    world.wait_for("the promotion completes", |world| world.workload.outcome(request).is_some());
    world.assert_converges();
}

#[test]
fn r18_write_completing_after_step_down_commits_nothing() {
    let mut world = World::fault_free(3, 0);
    let old = world.leader();
    world.stall_disk(old, seconds(3));
    for _ in 0..5 {
        world.propose(old);
    }
    drop_appends(&mut world);
    world.isolate(old);
    world.wait_for("a new leader is elected", |world| (0..3).any(|node| node != old && world.leads(node)));
    world.request_filter = None;
    let new = (0..3).find(|node| *node != old && world.leads(*node)).expect("ensured by the preceding wait");
    world.wait_for("the new leader is ready", |world| world.core(new).is_ready());
    commit(&mut world, new, 3);
    world.network.heal();
    world.run_for(seconds(5));
    world.assert_converges();
}

#[test]
fn r19_deposed_leader_completes_each_pending_request_once() {
    let mut world = World::fault_free(3, 1);
    let old = world.leader();
    world.isolate(old);
    for _ in 0..100 {
        world.propose(old);
        world.read(old);
    }
    let peer = world.servers[3].peer.clone();
    let change =
        world.change_membership(old, ConfigurationChange::AddNonvoter { id: peer.id, address: peer.address });
    // A transfer may time out first. Repeat it, so that one is pending when the leader steps down.
    let transfer = (0..10).find_map(|_| {
        let transfer = world.transfer_leadership(old, None);
        world.wait_for("the transfer ends", |world| world.workload.outcome(transfer).is_some());
        (!world.leads(old)).then_some(transfer)
    });
    let transfer = transfer.expect("the leader steps down");
    assert_eq!(world.workload.outcome(change), Some(&Outcome::Refused(Refusal::LeadershipLost)));
    assert!(matches!(world.workload.outcome(transfer), Some(Outcome::Refused(_))));
    assert!(world.workload.is_idle(), "{:?}", world.workload.pending());
    world.assert_converges();
}

#[test]
fn r22_slow_state_machine_does_not_delay_heartbeats() {
    let mut options = Options::fault_free(3, 0);
    options.apply_time = seconds(3);
    let mut world = World::new(options);
    let leader = world.leader();
    let term = world.core(leader).term();
    for _ in 0..50 {
        world.propose(leader);
        world.run_for(seconds(1) / 5);
    }
    assert!(world.leads(leader));
    assert_eq!(world.core(leader).term(), term);
    world.assert_converges();
}

/// A server that cannot write would be useless as a leader.
#[test]
fn d03_d04_server_with_stalled_disk_does_not_campaign() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let stalled = other_than(&world, &[leader]);
    let limit = world.options.config.disk_stall_limit;
    world.stall_disk(stalled, limit * 4);
    commit(&mut world, leader, 1);
    world.run_for(limit + world.options.config.election_timeout);
    let term = world.core(stalled).term();
    mark_end_of_setup();
    world.isolate(stalled);
    for _ in 0..20 {
        world.run_for(world.options.config.election_timeout / 2);
        assert_eq!((world.core(stalled).role(), world.core(stalled).term()), (Role::Follower, term));
    }
    world.assert_converges();
}

/// There are three non-voters. A voter is demoted, and one of the non-voters changes its address.
#[test]
fn m10_nonvoters_replicate_through_demotion_and_address_change() {
    let mut world = World::fault_free(3, 3);
    let leader = world.leader();
    for node in 3..6 {
        let peer = world.servers[node].peer.clone();
        let add = ConfigurationChange::AddNonvoter { id: peer.id, address: peer.address };
        let request = world.change_membership(leader, add);
        world.wait_for("the server is added", |world| world.workload.outcome(request).is_some());
    }
    mark_end_of_setup();
    world.crash(4);
    world.set_address(4, "elsewhere:7000");
    world.start(4);
    let demoted = other_than(&world, &[leader]);
    let id = world.servers[demoted].peer.id.clone();
    let moved = world.servers[4].peer.clone();
    for change in [
        ConfigurationChange::DemoteVoter { id: id.clone() },
        ConfigurationChange::AddNonvoter { id: moved.id.clone(), address: moved.address.clone() },
    ] {
        let request = world.change_membership(leader, change);
        world.wait_for("the change commits", |world| change_completed(world, request));
    }
    commit(&mut world, leader, 5);
    let last = world.core(leader).last();
    world.wait_for("all six servers catch up", |world| {
        (0..6).all(|node| world.servers[node].state_machine.last_applied == last)
    });
    let members = world.core(leader).configuration();
    assert_eq!(members.server(&id).map(|server| server.suffrage), Some(Suffrage::Nonvoter));
    assert_eq!(members.server(&moved.id).map(|server| &server.address), Some(&moved.address));
    assert_eq!(members.servers().len(), 6, "a moved server must not be added twice");
    world.assert_converges();
}
