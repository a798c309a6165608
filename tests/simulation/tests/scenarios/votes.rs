//! Votes, terms and pre-votes, step by step.

use std::cell::Cell;
use std::rc::Rc;

use raft::core::{Input, Request, Response, Role, Sequence};
use raft::{Config, ConfigurationChange, EntryId, Incarnation, LogIndex, ServerId, Term};
use simulation::options::Options;
use simulation::world::World;

use crate::{
    NO_PROTOCOL_EXTENSIONS, allow_only_candidate, change_completed, commit, mark_end_of_setup, other_than,
    seconds,
};

/// A last log entry that is newer than that of any server.
const AHEAD: EntryId = EntryId { term: Term(99), index: LogIndex(999) };

#[test]
fn e01_vote_is_kept_after_leader_contact() {
    let mut world = World::fault_free(5, 0);
    let leader = world.leader();
    let voter = other_than(&world, &[leader]);
    let winner = other_than(&world, &[leader, voter]);
    let late = other_than(&world, &[leader, voter, winner]);
    world.isolate(voter);
    mark_end_of_setup();
    let term = Term(world.core(leader).term().0 + 1);
    let vote_request = Request::Vote { term, last: AHEAD, transfer: true };
    world.inject_request(winner, voter, vote_request.clone());
    world.inject_request(winner, voter, Request::Heartbeat { term, features: NO_PROTOCOL_EXTENSIONS });
    // Wait until leader contact has expired, so that only the recorded vote can refuse another candidate.
    world.run_for(world.options.config.election_timeout * 9 / 8);
    world.inject_request(late, voter, vote_request);
    world.run_for(seconds(1) / 10);
    let granted: Vec<bool> = world
        .injected_responses
        .iter()
        .filter_map(|(_, response)| match response {
            Response::Vote { granted, .. } => Some(*granted),
            _ => None,
        })
        .collect();
    assert_eq!(granted, [true, false]);
    // A candidate that steps down for the leader of its term keeps its vote for itself.
    let mut config = world.options.config.clone();
    config.pre_vote = false;
    world.reload_config(voter, &config);
    world.wait_for("the server campaigns", |world| world.core(voter).role() == Role::Candidate);
    let term = world.core(voter).term();
    world.inject_request(winner, voter, Request::Heartbeat { term, features: NO_PROTOCOL_EXTENSIONS });
    world.inject_request(late, voter, Request::Vote { term, last: AHEAD, transfer: true });
    assert_eq!(world.core(voter).role(), Role::Follower);
    assert_eq!(world.core(voter).hard_state().voted_for.as_ref(), Some(&world.core(voter).me().id));
    world.assert_converges();
}

#[test]
fn e04_requests_from_older_term_are_rejected() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let follower = other_than(&world, &[leader]);
    let sender = other_than(&world, &[leader, follower]);
    let (term, last) = (world.core(follower).term(), world.core(follower).last());
    let older = Term(term.0 - 1);
    mark_end_of_setup();
    world.inject_request(
        sender,
        follower,
        Request::Heartbeat { term: older, features: NO_PROTOCOL_EXTENSIONS },
    );
    world.inject_request(
        sender,
        follower,
        Request::Append { term: older, prev: EntryId::default(), entries: Vec::new(), commit: last.index },
    );
    world.inject_request(sender, follower, Request::Vote { term: older, last: AHEAD, transfer: true });
    assert!(
        world.injected_responses.iter().all(|(_, response)| response.term() == Some(term)),
        "{:?}",
        world.injected_responses
    );
    assert!(world.injected_responses.iter().all(|(_, response)| !matches!(
        response,
        Response::Append { success: true, .. } | Response::Vote { granted: true, .. }
    )));
    assert_eq!(world.core(follower).leader().map(|peer| &peer.id), Some(&world.core(leader).me().id));
    assert_eq!(world.core(follower).last(), last);
    // A vote for a candidate in this term does not grant that candidate a vote in an older term.
    for voter in [follower, sender] {
        world.injected_responses.clear();
        world.inject_request(leader, voter, Request::Vote { term: older, last: AHEAD, transfer: false });
        world.run_for(seconds(1) / 100);
        assert!(
            matches!(world.injected_responses[..], [(_, Response::Vote { granted: false, .. })]),
            "{:?}",
            world.injected_responses
        );
    }
    world.assert_converges();
}

/// One of four voters grants its vote five times. Grants also arrive from a non-voter, a removed server, an unknown
/// server, and from voters responding to requests of an earlier term.
#[test]
fn e05_only_current_term_votes_from_voters_count() {
    let mut world = World::fault_free(6, 1);
    let leader = world.leader();
    let removed = other_than(&world, &[leader]);
    let learner = world.servers[6].peer.clone();
    let id = world.servers[removed].peer.id.clone();
    for change in [
        ConfigurationChange::AddNonvoter { id: learner.id.clone(), address: learner.address },
        ConfigurationChange::RemoveServer { id: id.clone() },
    ] {
        let request = world.change_membership(leader, change);
        world.wait_for("the change commits", |world| change_completed(world, request));
    }
    let candidate = other_than(&world, &[leader, removed]);
    world.wait_for("the candidate learns of the removal", |world| {
        world.core(candidate).configuration().server(&id).is_none()
    });
    let config = world.options.config.clone();
    world.reload_config(candidate, &Config { pre_vote: false, ..config });
    world.isolate(candidate);
    mark_end_of_setup();
    // An earlier election, in which no response arrives in time.
    world.wait_for("the server campaigns", |world| !world.servers[candidate].sent.is_empty());
    let earlier = world.servers[candidate].sent.clone();
    let term = world.core(candidate).term();
    world.wait_for("the server campaigns again", |world| {
        world.core(candidate).term() > term && world.servers[candidate].disk.hard_state.term > term
    });
    let term = world.core(candidate).term();
    let requested: Vec<(Sequence, ServerId)> = {
        let sent = world.servers[candidate].sent.iter();
        let sent = sent.rev().filter(|(sequence, _)| !earlier.contains_key(sequence));
        sent.map(|(sequence, to)| (*sequence, world.servers[*to].id().clone())).collect()
    };
    assert_eq!(requested.len(), 4, "expected one request to each other voter");
    // The specification checker and the election checker know only of responses that servers really sent.
    world.spec_checker.disable();
    let mut wins_with = |from: &ServerId, sequence, term, granted| {
        let response = Response::Vote { term, granted, incarnation: Incarnation::BOOTSTRAP };
        world.step(candidate, Input::Response { from: from.clone(), sequence, response });
        world.leads(candidate)
    };
    for _ in 0..5 {
        for (sequence, voter) in &requested {
            for sender in [&learner.id, &id, &"unknown".into()] {
                assert!(!wins_with(sender, *sequence, term, true), "{sender} is not a voter");
            }
            assert!(!wins_with(voter, *sequence, term, false), "a refusal must not count");
        }
        for sequence in earlier.keys() {
            for (_, voter) in &requested {
                assert!(
                    !wins_with(voter, *sequence, Term(term.0 - 1), true),
                    "a vote from an earlier election must not count"
                );
            }
        }
        assert!(!wins_with(&requested[0].1, requested[0].0, term, true), "two of five are not a quorum");
        assert!(
            !wins_with(&requested[1].1, requested[0].0, term, true),
            "a response to another voter's request must not count"
        );
    }
    assert!(wins_with(&requested[1].1, requested[1].0, term, true), "three of five are a quorum");
}

/// A server requests pre-votes from two others. The only grant arrives after the next round has begun.
#[test]
fn e06_pre_vote_does_not_count_in_next_round() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let (candidate, voter) = ((leader + 1) % 3, (leader + 2) % 3);
    world.hold_responses = Some((voter, candidate));
    allow_only_candidate(&mut world, candidate);
    world.crash(leader);
    let is_candidate = |world: &World| world.core(candidate).role() == Role::Candidate;
    world.wait_for("the candidate requests pre-votes", is_candidate);
    world.run_for(seconds(1) / 100);
    // The leader returns before the grant arrives, and the voter follows it again. The candidate hears from neither.
    world.start(leader);
    for (from, to) in [(leader, candidate), (candidate, leader), (candidate, voter)] {
        world.network.cuts.insert((from, to));
    }
    allow_only_candidate(&mut world, leader);
    world.wait_for("the leader is re-elected", |world| world.leads(leader) && world.core(leader).is_ready());
    world.network.cuts.remove(&(candidate, voter));
    let requested = Rc::new(Cell::new(false));
    let requested_in_filter = Rc::clone(&requested);
    world.request_filter = Some(Box::new(move |from, _, request| {
        requested_in_filter.set(
            requested_in_filter.get() | (from == candidate && matches!(request, Request::PreVote { .. })),
        );
        true
    }));
    world.wait_for("the candidate starts another round", |_| requested.get());
    let term = world.core(candidate).term();
    assert_eq!(world.core(candidate).role(), Role::Candidate);
    world.deliver_held_messages();
    world.run_for(seconds(1) / 10);
    assert_eq!(
        world.core(candidate).term(),
        term,
        "a grant from the first round must not count in the second"
    );
    assert!(world.leads(leader));
    world.assert_converges();
}

/// The late pre-vote grant arrives during a real election.
#[test]
fn e06_pre_vote_does_not_count_as_vote() {
    // The first election has no pre-votes, so that it does not depend on the rule under test.
    let mut options = Options::fault_free(3, 0);
    options.config.pre_vote = false;
    let config = options.config.clone();
    let mut world = World::new(options);
    let leader = world.leader();
    let (candidate, voter) = ((leader + 1) % 3, (leader + 2) % 3);
    for node in [candidate, voter] {
        world.reload_config(node, &Config { pre_vote: true, ..config.clone() });
    }
    mark_end_of_setup();
    world.hold_responses = Some((voter, candidate));
    world.request_filter =
        Some(Box::new(move |from, _, request| from == candidate && !matches!(request, Request::Vote { .. })));
    world.crash(leader);
    world.wait_for("the candidate requests pre-votes", |world| {
        world.core(candidate).role() == Role::Candidate
    });
    world.run_for(seconds(1) / 100);
    let term = world.core(candidate).term();
    world.reload_config(candidate, &config);
    world.wait_for("the server campaigns", |world| {
        world.core(candidate).term() > term && world.servers[candidate].disk.hard_state.term > term
    });
    assert_eq!(world.core(candidate).role(), Role::Candidate);
    world.deliver_held_messages();
    world.run_for(seconds(1) / 100);
    assert!(!world.leads(candidate), "the only other running server has not voted");
    world.assert_converges();
}

/// Isolates a follower while the others write; without pre-vote, its term grows far ahead. Then crashes the leader. The
/// up-to-date server must be elected in time, whichever servers use pre-vote.
fn assert_failover(world: &mut World) {
    let old = world.leader();
    let isolated = other_than(world, &[old]);
    let rest = other_than(world, &[old, isolated]);
    let term = world.core(old).term();
    world.isolate(isolated);
    commit(world, old, 5);
    world.run_for(seconds(20));
    let ahead = world.core(isolated).term() > Term(term.0 + 20);
    let timeout = world.options.config.election_timeout * 2;
    world.crash(old);
    world.network.heal();
    let found = world.run_until(timeout * 10, |world| world.leads(isolated) || world.leads(rest));
    world.assert_no_failure();
    assert!(found, "no leader within ten maximum election timeouts; a term was far ahead: {ahead}");
    assert!(world.leads(rest), "the up-to-date server must be elected");
    world.start(old);
    world.leader();
}

#[test]
fn e07_mixed_pre_vote_cluster_elects_leader() {
    for disabled_mask in 0..8_u32 {
        let mut world = World::fault_free(3, 0);
        world.leader();
        for node in 0..3 {
            let pre_vote = (disabled_mask >> node) & 1 == 0;
            let config = world.options.config.clone();
            world.reload_config(node, &Config { pre_vote, ..config });
        }
        mark_end_of_setup();
        assert_failover(&mut world);
        world.assert_converges();
    }
}

/// A leader without a quorum steps down while the others still remember it. It then rejoins, or stays isolated.
#[test]
fn e09_remembered_leader_does_not_block_pre_vote() {
    for rejoins in [true, false] {
        let mut world = World::fault_free(3, 0);
        let old = world.leader();
        mark_end_of_setup();
        world.isolate(old);
        world.wait_for("the isolated leader steps down", |world| !world.leads(old));
        if rejoins {
            world.network.heal();
        }
        let limit = world.options.config.election_timeout * 10;
        let found = world.run_until(limit, |world| (0..3).any(|node| world.leads(node)));
        assert!(found, "no leader within five maximum election timeouts");
        world.assert_converges();
    }
}

#[test]
fn e11_e12_voter_unknown_to_peers_can_be_elected() {
    let mut world = World::fault_free(2, 1);
    let old = world.leader();
    let unaware = other_than(&world, &[old, 2]);
    let peer = world.servers[2].peer.clone();
    let change = ConfigurationChange::AddNonvoter { id: peer.id.clone(), address: peer.address.clone() };
    world.change_membership(old, change);
    world.wait_for("the learner catches up", |world| {
        world.servers[2].state_machine.last_applied == world.core(old).last()
    });
    mark_end_of_setup();
    world.request_filter =
        Some(Box::new(move |_, to, request| to != unaware || !matches!(request, Request::Append { .. })));
    let request = world
        .change_membership(old, ConfigurationChange::AddVoter { id: peer.id.clone(), address: peer.address });
    world.wait_for("the promotion commits on the old leader and the new voter", |world| {
        world.workload.outcome(request).is_some()
    });
    world.crash(old);
    assert!(!world.core(unaware).configuration().is_voter(&peer.id));
    world.wait_for("the new voter leads", |world| world.leads(2));
    world.assert_converges();
}

#[test]
fn e16_nonvoter_never_campaigns() {
    let mut world = World::fault_free(3, 1);
    let leader = world.leader();
    world.run_for(seconds(20));
    assert_eq!((world.core(3).role(), world.core(3).term()), (Role::Follower, Term(0)));
    let peer = world.servers[3].peer.clone();
    world.change_membership(leader, ConfigurationChange::AddNonvoter { id: peer.id, address: peer.address });
    world.run_for(seconds(1));
    world.isolate(3);
    let term = world.core(3).term();
    world.run_for(seconds(20));
    assert_eq!((world.core(3).role(), world.core(3).term()), (Role::Follower, term));
    world.assert_converges();
}

#[test]
fn e17_single_voter_elects_itself_and_commits_after_sync() {
    let mut world = World::fault_free(1, 1);
    commit(&mut world, 0, 3);
    mark_end_of_setup();
    world.stall_disk(0, seconds(2));
    let value = world.propose(0);
    world.run_for(seconds(1));
    assert!(!world.acknowledged(value), "the write must not commit before its sync");
    world.crash(0);
    world.start(0);
    world.leader();
    let read = world.read(0);
    world.wait_for("a read is served", |world| world.workload.outcome(read).is_some());
    let peer = world.servers[1].peer.clone();
    let grow = ConfigurationChange::AddVoter { id: peer.id.clone(), address: peer.address };
    let grown = world.change_membership(0, grow);
    world.wait_for("the cluster grows to two voters", |world| world.workload.outcome(grown).is_some());
    let leader = world.leader();
    let shrunk = world.change_membership(leader, ConfigurationChange::RemoveServer { id: peer.id });
    world.wait_for("the cluster shrinks to one voter", |world| world.workload.outcome(shrunk).is_some());
    world.assert_converges();
}
