//! Votes, terms and pre-votes, step by step.

use std::cell::Cell;
use std::rc::Rc;

use raft::core::{Features, Input, Request, Response, Role, Sequence};
use raft::{Config, ConfigurationChange, EntryId, LogIndex, ServerId, Term};
use simulation::options::Options;
use simulation::world::World;

use crate::{changed, commit, eventful, no_appends, only_campaigns, other_than, seconds};

/// Newer than every log.
const AHEAD: EntryId = EntryId { term: Term(99), index: LogIndex(999) };

#[test]
fn e01_a_vote_outlives_meeting_the_leader_and_a_candidate_keeps_its_own() {
    let mut world = World::fault_free(5, 0);
    let leader = world.leader();
    let voter = other_than(&world, &[leader]);
    let winner = other_than(&world, &[leader, voter]);
    let late = other_than(&world, &[leader, voter, winner]);
    world.isolate(voter);
    eventful();
    let term = Term(world.core(leader).term().0 + 1);
    let ask = Request::Vote { term, last: AHEAD, transfer: true };
    world.inject(winner, voter, ask.clone());
    world.inject(winner, voter, Request::Heartbeat { term, features: Features(0) });
    // The leader is silent for so long that only the vote is left to refuse another.
    world.run_for(world.options.config.election_timeout * 9 / 8);
    world.inject(late, voter, ask);
    world.run_for(seconds(1) / 10);
    let granted: Vec<bool> = world
        .injected_responses
        .iter()
        .filter_map(|(_, said)| match said {
            Response::Vote { granted, .. } => Some(*granted),
            _ => None,
        })
        .collect();
    assert_eq!(granted, [true, false]);
    // A candidate that meets its term's leader has voted for itself all the same.
    let mut config = world.options.config.clone();
    config.pre_vote = false;
    world.reload(voter, &config);
    world.wait_for("it campaigns", |world| world.core(voter).role() == Role::Candidate);
    let term = world.core(voter).term();
    world.inject(winner, voter, Request::Heartbeat { term, features: Features(0) });
    world.inject(late, voter, Request::Vote { term, last: AHEAD, transfer: true });
    assert_eq!(world.core(voter).role(), Role::Follower);
    assert_eq!(world.core(voter).hard_state().voted_for.as_ref(), Some(&world.core(voter).me().id));
    world.assert_converges();
}

#[test]
fn e04_requests_of_an_older_term_change_nothing() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let follower = other_than(&world, &[leader]);
    let stranger = other_than(&world, &[leader, follower]);
    let (term, last) = (world.core(follower).term(), world.core(follower).last());
    let older = Term(term.0 - 1);
    eventful();
    world.inject(stranger, follower, Request::Heartbeat { term: older, features: Features(0) });
    world.inject(
        stranger,
        follower,
        Request::Append { term: older, prev: EntryId::default(), entries: Vec::new(), commit: last.index },
    );
    world.inject(stranger, follower, Request::Vote { term: older, last: AHEAD, transfer: true });
    assert!(
        world.injected_responses.iter().all(|(_, said)| said.term() == Some(term)),
        "{:?}",
        world.injected_responses
    );
    assert!(world.injected_responses.iter().all(|(_, said)| !matches!(
        said,
        Response::Append { success: true, .. } | Response::Vote { granted: true, .. }
    )));
    assert_eq!(world.core(follower).leader().map(|peer| &peer.id), Some(&world.core(leader).me().id));
    assert_eq!(world.core(follower).last(), last);
    // Whom a server voted for in this term it need not vote for in an older one.
    for voter in [follower, stranger] {
        world.injected_responses.clear();
        world.inject(leader, voter, Request::Vote { term: older, last: AHEAD, transfer: false });
        world.run_for(seconds(1) / 100);
        assert!(
            matches!(world.injected_responses[..], [(_, Response::Vote { granted: false, .. })]),
            "{:?}",
            world.injected_responses
        );
    }
    world.assert_converges();
}

#[test]
fn e05_a_vote_that_comes_many_times_counts_once() {
    let mut options = Options::fault_free(5, 2);
    options.duplicates = 1000;
    let mut world = World::new(options);
    let old = world.leader();
    let rest: Vec<usize> = (0..5).filter(|node| *node != old).collect();
    eventful();
    world.crash(old);
    world.crash(rest[0]);
    world.crash(rest[1]);
    for _ in 0..100 {
        world.run_for(seconds(1) / 20);
        assert!(
            !(0..5).any(|node| world.leads(node)),
            "two of five are no quorum, however often they say so"
        );
    }
    world.assert_converges();
}

/// One voter of four grants, and says so five times; besides it everybody who has no vote to give: a server without one, one
/// that was removed, one that nobody knows, and a voter that answers what it was asked in an earlier term.
#[test]
fn e05_only_a_voters_own_answer_of_this_term_counts_and_counts_once() {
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
        world.wait_for("the change commits", |world| changed(world, request));
    }
    let candidate = other_than(&world, &[leader, removed]);
    world.wait_for("it knows", |world| world.core(candidate).configuration().server(&id).is_none());
    let config = world.options.config.clone();
    world.reload(candidate, &Config { pre_vote: false, ..config });
    world.isolate(candidate);
    eventful();
    // An earlier round, to which nobody answers in time.
    world.wait_for("it campaigns", |world| !world.servers[candidate].sent.is_empty());
    let earlier = world.servers[candidate].sent.clone();
    let term = world.core(candidate).term();
    world.wait_for("it campaigns again", |world| {
        world.core(candidate).term() > term && world.servers[candidate].disk.hard_state.term > term
    });
    let term = world.core(candidate).term();
    let asked: Vec<(Sequence, ServerId)> = {
        let sent = world.servers[candidate].sent.iter();
        let sent = sent.rev().filter(|(sequence, _)| !earlier.contains_key(sequence));
        sent.map(|(sequence, to)| (*sequence, world.servers[*to].id().clone())).collect()
    };
    assert_eq!(asked.len(), 4, "the other voters");
    // The specification, and who judges elections, know only what servers say.
    world.specification.stop();
    let mut answer = |from: &ServerId, sequence, term, granted| {
        let response = Response::Vote { term, granted, incarnation: raft::Incarnation::BOOTSTRAP };
        world.step(candidate, Input::Response { from: from.clone(), sequence, response });
        world.leads(candidate)
    };
    for _ in 0..5 {
        for (sequence, voter) in &asked {
            for stranger in [&learner.id, &id, &"nobody".into()] {
                assert!(!answer(stranger, *sequence, term, true), "{stranger} has no vote");
            }
            assert!(!answer(voter, *sequence, term, false), "a refusal");
        }
        for sequence in earlier.keys() {
            for (_, voter) in &asked {
                assert!(!answer(voter, *sequence, Term(term.0 - 1), true), "of an earlier round");
            }
        }
        assert!(!answer(&asked[0].1, asked[0].0, term, true), "two of five");
        assert!(!answer(&asked[1].1, asked[0].0, term, true), "another's answer");
    }
    assert!(answer(&asked[1].1, asked[1].0, term, true), "three of five");
}

#[test]
fn e06_grants_of_an_earlier_round_count_for_nothing() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let target = other_than(&world, &[leader]);
    let third = other_than(&world, &[leader, target]);
    world.hold_responses = Some((third, target));
    // The target hears nothing of the leader and asks around; the others hear the leader, the grants never come.
    world.network.cuts.insert((leader, target));
    world.wait_for("it asks for pre-votes", |world| world.core(target).role() == Role::Candidate);
    world.network.cuts.clear();
    world.wait_for("it follows again", |world| world.core(target).role() == Role::Follower);
    world.transfer_leadership(leader, Some(target));
    world.wait_for("it leads", |world| world.leads(target));
    let term = world.core(target).term();
    world.release();
    world.run_for(seconds(5));
    assert!(world.leads(target));
    assert_eq!(world.core(target).term(), term, "late answers start nothing");
    world.assert_converges();
}

/// A server asks two others for a pre-vote, gets one grant that is late, and another round has begun when it comes.
#[test]
fn e06_a_pre_vote_granted_in_one_round_does_not_count_in_the_next() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let (asker, voter) = ((leader + 1) % 3, (leader + 2) % 3);
    world.hold_responses = Some((voter, asker));
    only_campaigns(&mut world, asker);
    world.crash(leader);
    let granted = |world: &World| world.core(asker).role() == Role::Candidate;
    world.wait_for("it asks for a pre-vote", granted);
    world.run_for(seconds(1) / 100);
    // The leader comes back before the grant arrives, and the voter follows it again; the asker hears neither.
    world.start(leader);
    for (from, to) in [(leader, asker), (asker, leader), (asker, voter)] {
        world.network.cuts.insert((from, to));
    }
    only_campaigns(&mut world, leader);
    world.wait_for("it leads again", |world| world.leads(leader) && world.core(leader).is_ready());
    world.network.cuts.remove(&(asker, voter));
    let asked = Rc::new(Cell::new(false));
    let asks = Rc::clone(&asked);
    world.filter = Some(Box::new(move |from, _, request| {
        asks.set(asks.get() | (from == asker && matches!(request, Request::PreVote { .. })));
        true
    }));
    world.wait_for("the asker begins another round", |_| asked.get());
    let term = world.core(asker).term();
    assert_eq!(world.core(asker).role(), Role::Candidate);
    world.release();
    world.run_for(seconds(1) / 10);
    assert_eq!(world.core(asker).term(), term, "a grant of the first round starts no campaign in the second");
    assert!(world.leads(leader));
    world.assert_converges();
}

/// The same grant comes when the server campaigns for real: a pre-vote is no vote.
#[test]
fn e06_a_granted_pre_vote_is_no_vote() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let (asker, voter) = ((leader + 1) % 3, (leader + 2) % 3);
    eventful();
    world.hold_responses = Some((voter, asker));
    world.filter =
        Some(Box::new(move |from, _, request| from == asker && !matches!(request, Request::Vote { .. })));
    world.crash(leader);
    world.wait_for("it asks for a pre-vote", |world| world.core(asker).role() == Role::Candidate);
    world.run_for(seconds(1) / 100);
    let term = world.core(asker).term();
    let config = world.options.config.clone();
    world.reload(asker, &Config { pre_vote: false, ..config });
    world.wait_for("it campaigns", |world| {
        world.core(asker).term() > term && world.servers[asker].disk.hard_state.term > term
    });
    assert_eq!(world.core(asker).role(), Role::Candidate);
    world.release();
    world.run_for(seconds(1) / 100);
    assert!(!world.leads(asker), "the only other server that lives has voted for nobody");
    world.assert_converges();
}

/// One server is away until its term, if it does not ask for pre-votes, is far ahead; meanwhile the others write. Then the
/// leader dies: whoever holds everything leads in time, whatever each of them speaks.
fn fails_over(world: &mut World) {
    let old = world.leader();
    let away = other_than(world, &[old]);
    let rest = other_than(world, &[old, away]);
    let term = world.core(old).term();
    world.isolate(away);
    commit(world, old, 5);
    world.run_for(seconds(20));
    let ahead = world.core(away).term() > Term(term.0 + 20);
    let timeout = world.options.config.election_timeout * 2;
    world.crash(old);
    world.network.heal();
    let found = world.run_until(timeout * 10, |world| world.leads(away) || world.leads(rest));
    world.assert_no_failure();
    assert!(found, "within ten longest election timeouts; one was far ahead: {ahead}");
    assert!(world.leads(rest), "the one that holds everything");
    world.start(old);
    world.leader();
}

#[test]
fn e07_servers_without_pre_vote_and_with_it_find_a_leader() {
    for without in 0..8_u32 {
        let mut world = World::fault_free(3, 0);
        world.leader();
        for node in 0..3 {
            let pre_vote = (without >> node) & 1 == 0;
            let config = world.options.config.clone();
            world.reload(node, &Config { pre_vote, ..config });
        }
        eventful();
        fails_over(&mut world);
        world.assert_converges();
    }
}

/// Servers get pre-vote one after the other, each with a restart, and then lose it again; at each step a leader dies.
#[test]
fn e07_a_rolling_upgrade_to_pre_vote_and_back_finds_a_leader_at_every_step() {
    let mut options = Options::fault_free(3, 0);
    options.config.pre_vote = false;
    let mut world = World::new(options);
    world.leader();
    eventful();
    let mut speaks = [false; 3];
    for (pre_vote, node) in [true, false].into_iter().flat_map(|on| (0..3).map(move |node| (on, node))) {
        world.crash(node);
        speaks[node] = pre_vote;
        world.options.config.pre_vote = pre_vote;
        world.start(node);
        world.leader();
        fails_over(&mut world);
        // A restart gives all the same.
        for (node, pre_vote) in speaks.into_iter().enumerate() {
            let config = world.options.config.clone();
            world.reload(node, &Config { pre_vote, ..config });
        }
    }
    world.assert_converges();
}

#[test]
fn e08_a_refused_pre_vote_brings_the_newer_term() {
    let mut world = World::fault_free(2, 0);
    let long = world.leader();
    let short = other_than(&world, &[long]);
    no_appends(&mut world);
    world.propose(long);
    let written = world.core(long).last();
    world.wait_for("it is durable on one", |world| world.servers[long].disk.log.last() == written);
    world.crash(long);
    let term = Term(world.core(short).term().0 + 10);
    world.isolate(short);
    world.inject(long, short, Request::Vote { term, last: AHEAD, transfer: true });
    world.wait_for("the newer term is durable on the other", |world| {
        world.servers[short].disk.hard_state.term == term
    });
    world.start(long);
    world.filter = None;
    world.network.heal();
    world.wait_for("the long log leads in the end", |world| world.leads(long));
    world.assert_converges();
}

/// A leader that no quorum answers steps down, while the others remember it; it comes back, or stays away.
#[test]
fn e09_stale_leader_memory_blocks_no_pre_vote() {
    for comes_back in [true, false] {
        let mut world = World::fault_free(3, 0);
        let old = world.leader();
        eventful();
        world.isolate(old);
        world.wait_for("it steps down alone", |world| !world.leads(old));
        if comes_back {
            world.network.heal();
        }
        let limit = world.options.config.election_timeout * 10;
        let found = world.run_until(limit, |world| (0..3).any(|node| world.leads(node)));
        assert!(found, "within five longest election timeouts");
        world.assert_converges();
    }
}

#[test]
fn e10_logs_are_compared_by_term_and_then_by_length() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    commit(&mut world, leader, 5);
    let voter = other_than(&world, &[leader]);
    let candidate = other_than(&world, &[leader, voter]);
    world.run_for(seconds(1));
    world.isolate(voter);
    let own = world.core(voter).last();
    for term_of_last in own.term.0 - 1..=own.term.0 + 1 {
        for index in own.index.0 - 2..=own.index.0 + 2 {
            world.injected_responses.clear();
            let last = EntryId::new(term_of_last, index);
            let term = world.core(voter).term().next();
            world.inject(candidate, voter, Request::Vote { term, last, transfer: true });
            let answered = |world: &World| !world.injected_responses.is_empty();
            assert!(world.run_until(seconds(1), answered));
            let expected = (last.term, last.index) >= (own.term, own.index);
            assert_eq!(
                world.injected_responses[0].1,
                Response::Vote { term, granted: expected, incarnation: raft::Incarnation::BOOTSTRAP },
                "{last} against {own}"
            );
        }
    }
    world.assert_converges();
}

#[test]
fn e11_e12_a_voter_that_nobody_else_knows_can_be_elected() {
    let mut world = World::fault_free(2, 1);
    let old = world.leader();
    let unaware = other_than(&world, &[old, 2]);
    let peer = world.servers[2].peer.clone();
    let change = ConfigurationChange::AddNonvoter { id: peer.id.clone(), address: peer.address.clone() };
    world.change_membership(old, change);
    world.wait_for("the learner has everything", |world| {
        world.servers[2].machine.last == world.core(old).last()
    });
    eventful();
    world.filter =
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
fn e15_a_cluster_that_restarts_as_a_whole_leads_soon() {
    for lease_reads in [false, true] {
        let mut options = Options::fault_free(3, 0);
        options.config.lease_reads = lease_reads;
        let mut world = World::new(options);
        world.leader();
        (0..3).for_each(|node| world.crash(node));
        (0..3).for_each(|node| world.start(node));
        let limit = world.options.config.election_timeout * 8;
        assert!(world.run_until(limit, |world| (0..3).any(|node| world.leads(node))));
        world.assert_converges();
    }
}

#[test]
fn e16_a_server_that_is_no_voter_never_campaigns() {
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
fn e17_a_cluster_of_one_elects_itself_and_commits_what_it_has_synced() {
    let mut world = World::fault_free(1, 1);
    commit(&mut world, 0, 3);
    eventful();
    world.stall(0, seconds(2));
    let value = world.propose(0);
    world.run_for(seconds(1));
    assert!(!world.acknowledged(value), "not before its sync");
    world.crash(0);
    world.start(0);
    world.leader();
    let read = world.read(0);
    world.wait_for("a read is served", |world| world.workload.outcome(read).is_some());
    let peer = world.servers[1].peer.clone();
    let grow = ConfigurationChange::AddVoter { id: peer.id.clone(), address: peer.address };
    let grown = world.change_membership(0, grow);
    world.wait_for("it grows to two", |world| world.workload.outcome(grown).is_some());
    let leader = world.leader();
    let shrunk = world.change_membership(leader, ConfigurationChange::RemoveServer { id: peer.id });
    world.wait_for("and shrinks to one", |world| world.workload.outcome(shrunk).is_some());
    world.assert_converges();
}
