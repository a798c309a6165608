//! Terms, votes, elections.

use std::cell::Cell;
use std::rc::Rc;

use raft::core::{Outcome, Refusal, Request, Response, Role};
use raft::{Config, ConfigurationChange, EntryId, LogIndex, Term};
use simulation::options::Options;
use simulation::world::World;

use crate::{allow_only_candidate, change_completed, commit, mark_end_of_setup, other_than, seconds};

/// A last log entry that makes a candidate's log newer than that of every voter.
const NEWEST_LAST: EntryId = EntryId { term: Term(99), index: LogIndex(999) };

/// Three servers: the leader, the server under test and the third. The seed varies which writes survive a crash.
fn three_servers(seed: u64) -> (World, [usize; 3]) {
    let mut world = World::new(Options { seed, ..Options::fault_free(3, 0) });
    let leader = world.leader();
    let subject = other_than(&world, &[leader]);
    let third = other_than(&world, &[leader, subject]);
    (world, [leader, subject, third])
}

/// Whether `voter` grants its vote in `term` to `candidate` now.
fn grants_vote(world: &mut World, voter: usize, candidate: usize, term: Term) -> bool {
    world.injected_responses.clear();
    world.inject_request(candidate, voter, Request::Vote { term, last: NEWEST_LAST, transfer: true });
    world.run_for(seconds(1) / 10);
    match world.injected_responses[..] {
        [(_, Response::Vote { granted, .. })] => granted,
        ref other => panic!("expected one vote response: {other:?}"),
    }
}

/// Whether `voter` has sent `candidate` a granted vote for `term`.
fn has_voted(world: &World, voter: usize, term: Term, candidate: usize) -> bool {
    world.checks.one_vote.has(world.servers[voter].id(), term, world.servers[candidate].id())
}

/// A candidate crashes either before its vote requests are sent, which may lose its own vote, or right after.
#[test]
fn e02_candidate_persists_own_vote_before_requesting_votes() {
    let mut lost_votes = 0;
    for (seed, sends_requests) in (1..=8).flat_map(|seed| [(seed, false), (seed, true)]) {
        let (mut world, [leader, candidate, rival]) = three_servers(seed);
        let config = world.options.config.clone();
        world.reload_config(candidate, &Config { pre_vote: false, ..config });
        let requested = Rc::new(Cell::new(false));
        let requested_in_filter = Rc::clone(&requested);
        world.request_filter = Some(Box::new(move |from, _, request| {
            requested_in_filter.set(
                requested_in_filter.get() | (from == candidate && matches!(request, Request::Vote { .. })),
            );
            from != candidate
        }));
        mark_end_of_setup();
        world.isolate(candidate);
        if !sends_requests {
            world.stall_disk(candidate, seconds(10));
        }
        let term = world.core(candidate).term().next();
        if sends_requests {
            world.wait_for("the vote requests are sent", |_| requested.get());
        } else {
            world.wait_for("the server campaigns", |world| world.core(candidate).role() == Role::Candidate);
            assert!(!requested.get(), "no request may be sent before the candidate's own vote is durable");
        }
        assert_eq!(world.core(candidate).term(), term);
        world.crash(candidate);
        let persisted = world.servers[candidate].disk.hard_state.clone();
        world.start(candidate);
        let granted = grants_vote(&mut world, candidate, rival, term);
        let voted =
            persisted.term == term && persisted.voted_for.as_ref() == Some(world.servers[candidate].id());
        assert_eq!(granted, !voted, "{persisted:?}");
        assert!(voted || !sends_requests, "a candidate that sent requests must have persisted its own vote");
        lost_votes += u32::from(granted);
        assert!(world.servers[leader].is_up());
        world.assert_converges();
    }
    assert!(lost_votes > 0, "expected some seed to lose an unsent vote");
}

/// The points between a vote request and its response at which a voter may crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CrashPoint {
    /// The write was issued; any part of the term and vote may have reached the disk.
    Written,
    /// The write is durable, but the core has not been notified.
    Synced,
    /// The response was sent.
    Responded,
}

#[test]
fn e03_d16_voter_votes_once_per_term_across_crashes() {
    let mut lost_votes = 0;
    for (seed, point) in (1..=8)
        .flat_map(|seed| [CrashPoint::Written, CrashPoint::Synced, CrashPoint::Responded].map(|m| (seed, m)))
    {
        let (mut world, [second_candidate, voter, first_candidate]) = three_servers(seed);
        world.run_for(seconds(1));
        world.isolate(voter);
        let term = world.core(voter).term().next();
        mark_end_of_setup();
        if point != CrashPoint::Responded {
            world.stall_disk(voter, seconds(10));
        }
        world.inject_request(
            first_candidate,
            voter,
            Request::Vote { term, last: NEWEST_LAST, transfer: true },
        );
        let written = world.servers[voter].disk.queue.back().map(|write| write.id);
        match point {
            CrashPoint::Written => {}
            CrashPoint::Synced => {
                let synced =
                    world.servers[voter].disk.complete(written.expect("a pending write of the vote"));
                assert_eq!(synced, Ok(true));
            }
            CrashPoint::Responded => {
                world.wait_for("the vote is granted", |world| has_voted(world, voter, term, first_candidate));
            }
        }
        assert_eq!(
            has_voted(&world, voter, term, first_candidate),
            point == CrashPoint::Responded,
            "{point:?}"
        );
        world.crash(voter);
        let persisted = world.servers[voter].disk.hard_state.clone();
        world.start(voter);
        let granted = grants_vote(&mut world, voter, second_candidate, term);
        let voted = persisted.term == term
            && persisted.voted_for.as_ref() == Some(world.servers[first_candidate].id());
        assert_eq!(granted, !voted, "{point:?}: {persisted:?}");
        assert!(voted || point == CrashPoint::Written, "{point:?}: a durable vote must survive");
        assert_eq!(has_voted(&world, voter, term, second_candidate), granted);
        lost_votes += u32::from(granted);
        world.assert_converges();
    }
    assert!(lost_votes > 0, "expected some seed to lose an unsent vote");
}

#[test]
fn e03_vote_is_sent_only_once_durable() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let voter = other_than(&world, &[leader]);
    let first_candidate = other_than(&world, &[leader, voter]);
    let term = world.core(leader).term().next();
    world.inject_request(first_candidate, voter, Request::Vote { term, last: NEWEST_LAST, transfer: true });
    assert!(
        !has_voted(&world, voter, term, first_candidate),
        "the vote must not be sent before it is durable"
    );
    world.run_for(seconds(1) / 100);
    assert!(has_voted(&world, voter, term, first_candidate), "the vote must be sent once it is durable");
    world.assert_converges();
}

fn set_pre_vote(world: &mut World, node: usize, pre_vote: bool) {
    let config = world.options.config.clone();
    world.reload_config(node, &Config { pre_vote, ..config });
}

/// The server does not know that it was removed. With pre-vote its term is constant; without, it keeps growing.
#[test]
fn e13_removed_server_does_not_disrupt_leader() {
    for pre_vote in [true, false] {
        let mut world = World::fault_free(3, 0);
        let leader = world.leader();
        let removed = other_than(&world, &[leader]);
        set_pre_vote(&mut world, removed, pre_vote);
        world.isolate(removed);
        let id = world.servers[removed].peer.id.clone();
        let request = world.change_membership(leader, ConfigurationChange::RemoveServer { id });
        world.wait_for("the removal commits", |world| change_completed(world, request));
        let term = world.core(leader).term();
        mark_end_of_setup();
        // Fifty maximum election timeouts.
        world.run_for(seconds(40));
        assert_eq!(
            world.core(removed).term() > Term(term.0 + 20),
            !pre_vote,
            "{}",
            world.core(removed).term()
        );
        world.network.heal();
        world.run_for(seconds(40));
        assert!(world.leads(leader), "pre-vote: {pre_vote}");
        assert_eq!(world.core(leader).term(), term, "pre-vote: {pre_vote}");
        world.assert_converges();
    }
}

/// A follower is isolated for a hundred maximum election timeouts while the others write, then rejoins under load.
#[test]
fn e19_rejoining_server_does_not_depose_healthy_leader() {
    for pre_vote in [true, false] {
        let mut world = World::fault_free(3, 0);
        let leader = world.leader();
        let isolated = other_than(&world, &[leader]);
        let term = world.core(leader).term();
        let elections = world.checks.election_safety.elections();
        set_pre_vote(&mut world, isolated, pre_vote);
        mark_end_of_setup();
        world.isolate(isolated);
        for _ in 0..80 {
            commit(&mut world, leader, 1);
            world.run_for(seconds(1));
        }
        // Its vote requests arrive before it hears from the leader.
        world.network.cuts.retain(|(from, _)| *from != isolated);
        world.run_for(seconds(5));
        world.network.heal();
        let mut failed = 0;
        for _ in 0..50 {
            let current = world.leader();
            let value = world.propose(current);
            world.run_for(seconds(1) / 10);
            failed += u32::from(!world.acknowledged(value));
        }
        let changes = world.checks.election_safety.elections() - elections;
        if pre_vote {
            assert!(
                world.leads(leader) && world.core(leader).term() == term,
                "a pre-vote must not change the term"
            );
            assert_eq!((changes, failed), (0, 0));
        } else {
            assert!(changes <= 1, "{changes} leaders");
        }
        world.assert_converges();
    }
}

/// The target receives TimeoutNow twice, five terms late.
#[test]
fn e18_timeout_now_five_terms_late_is_ignored() {
    let mut world = World::fault_free(3, 0);
    let old = world.leader();
    let target = other_than(&world, &[old]);
    world.hold_requests = Some(Box::new(|_, _, request| matches!(request, Request::TimeoutNow { .. })));
    let term = world.core(old).term();
    let transfer = world.transfer_leadership(old, Some(target));
    world.wait_for("the transfer ends", |world| world.workload.outcome(transfer).is_some());
    assert_eq!(world.workload.outcome(transfer), Some(&Outcome::Refused(Refusal::TransferFailed)));
    while world.core(old).term() < Term(term.0 + 5) {
        let leader = world.leader();
        let successor = if leader == old { other_than(&world, &[old, target]) } else { old };
        allow_only_candidate(&mut world, successor);
        world.isolate(leader);
        world.wait_for("a new leader is elected", |world| world.leads(successor));
        world.network.heal();
        world.run_for(seconds(1));
    }
    world.request_filter = None;
    // Make the original sender the leader again.
    while world.leader() != old {
        let current = world.leader();
        let transfer_back = world.transfer_leadership(current, Some(old));
        world.hold_requests = None;
        world.wait_for("the transfer ends", |world| world.workload.outcome(transfer_back).is_some());
    }
    world.run_for(seconds(1));
    let current_term = world.core(old).term();
    mark_end_of_setup();
    world.deliver_held_messages();
    world.inject_request(old, target, Request::TimeoutNow { term: Some(term) });
    world.run_for(seconds(2));
    assert!(
        world.leads(old) && world.core(old).term() == current_term,
        "the stale request must not start an election"
    );
    world.assert_converges();
}

/// The current leader sends a valid TimeoutNow to a non-voter, a removed server and a lagging voter.
#[test]
fn e18_timeout_now_elects_no_ineligible_server() {
    let mut world = World::fault_free(4, 1);
    let leader = world.leader();
    let [removed, behind] = [1, 2].map(|step| (leader + step) % 4);
    let learner = world.servers[4].peer.clone();
    let id = world.servers[removed].peer.id.clone();
    for change in [
        ConfigurationChange::AddNonvoter { id: learner.id, address: learner.address },
        ConfigurationChange::RemoveServer { id: id.clone() },
    ] {
        let request = world.change_membership(leader, change);
        world.wait_for("the change commits", |world| change_completed(world, request));
    }
    world.wait_for("the learner follows", |world| world.core(4).leader().is_some());
    let term = world.core(leader).term();
    let timeout_now = Request::TimeoutNow { term: Some(term) };
    mark_end_of_setup();
    world.inject_request(leader, 4, timeout_now.clone());
    assert_eq!(
        (world.core(4).role(), world.core(4).term()),
        (Role::Follower, term),
        "a non-voter must not campaign"
    );
    // The removed server does not know of its removal. It campaigns, and the others ignore it.
    world.inject_request(leader, removed, timeout_now.clone());
    world.run_for(seconds(2));
    assert!(world.leads(leader) && world.core(leader).term() == term);
    // A voter that lacks committed entries may campaign, but gets no votes.
    world.request_filter =
        Some(Box::new(move |_, to, request| to != behind || !matches!(request, Request::Append { .. })));
    commit(&mut world, leader, 1);
    world.inject_request(leader, behind, timeout_now);
    world.run_for(seconds(2));
    assert!(!world.leads(behind));
    world.leader();
    world.assert_converges();
}

#[test]
fn e18_timeout_now_with_wrong_term_or_sender_is_ignored() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let target = other_than(&world, &[leader]);
    let non_leader = other_than(&world, &[leader, target]);
    let term = world.core(leader).term();
    world.inject_request(leader, target, Request::TimeoutNow { term: Some(Term(term.0 - 1)) });
    world.inject_request(non_leader, target, Request::TimeoutNow { term: Some(term) });
    world.inject_request(non_leader, target, Request::TimeoutNow { term: None });
    world.run_for(seconds(2));
    assert!(world.leads(leader));
    assert_eq!(world.core(leader).term(), term);
    world.assert_converges();
}

#[test]
fn e14_leadership_settles_in_chain_topology() {
    // a <-> b <-> c, but a and c cannot reach each other.
    let mut world = World::fault_free(3, 0);
    let middle = 1;
    world.network.cut(0, 2);
    world.run_for(seconds(10));
    let leader = world.leader();
    let value = world.propose(leader);
    world.wait_for("commands commit", |world| world.acknowledged(value));
    let term = world.core(middle).term();
    world.run_for(seconds(80));
    assert!(world.core(middle).term().0 <= term.0 + 3, "leadership must stabilize");
    world.assert_converges();
}

#[test]
fn l01_transfer_moves_leadership_without_losing_writes() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let target = other_than(&world, &[leader]);
    let before = world.propose(leader);
    let request = world.transfer_leadership(leader, Some(target));
    let refused = world.propose(leader);
    world.wait_for("the target leads", |world| world.leads(target));
    assert_eq!(world.workload.outcome(request), Some(&Outcome::Transferred));
    world.wait_for("the earlier write is acknowledged", |world| world.acknowledged(before));
    assert!(!world.acknowledged(refused), "writes must be refused during a transfer");
    world.assert_converges();
}

#[test]
fn l02_transfer_to_dead_server_fails_and_writes_resume() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let target = other_than(&world, &[leader]);
    world.crash(target);
    let request = world.transfer_leadership(leader, Some(target));
    world.wait_for("the transfer ends", |world| world.workload.outcome(request).is_some());
    assert_eq!(world.workload.outcome(request), Some(&Outcome::Refused(Refusal::TransferFailed)));
    let value = world.propose(leader);
    world.wait_for("writes resume", |world| world.acknowledged(value));
    world.assert_converges();
}

/// The target is running but isolated, so it never catches up. The transfer must time out.
#[test]
fn l02_transfer_to_lagging_server_fails_and_writes_resume() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let target = other_than(&world, &[leader]);
    world.isolate(target);
    let value = world.propose(leader);
    world.wait_for("the write commits without the target", |world| world.acknowledged(value));
    let request = world.transfer_leadership(leader, Some(target));
    world.run_for(world.options.config.election_timeout * 3 / 2);
    assert_eq!(world.workload.outcome(request), Some(&Outcome::Refused(Refusal::TransferFailed)));
    assert!(world.leads(leader));
    let value = world.propose(leader);
    world.wait_for("writes resume", |world| world.acknowledged(value));
    world.assert_converges();
}

#[test]
fn l10_isolated_leader_serves_no_read() {
    let mut world = World::fault_free(3, 0);
    let old = world.leader();
    world.isolate(old);
    let reads: Vec<_> = (0..50).map(|_| world.read(old)).collect();
    let successor = other_than(&world, &[old]);
    allow_only_candidate(&mut world, successor);
    world.wait_for("a new leader is elected", |world| world.leads(successor));
    world.run_for(seconds(2));
    for read in reads {
        let outcome = world.workload.outcome(read);
        assert!(matches!(outcome, Some(Outcome::Refused(_))), "{outcome:?}");
    }
    world.assert_converges();
}

#[test]
fn l07_paused_leader_serves_no_stale_read() {
    let mut world = World::fault_free(3, 0);
    let old = world.leader();
    world.servers[old].paused_until = world.now + seconds(3);
    world.wait_for("a new leader is elected", |world| (0..3).any(|node| node != old && world.leads(node)));
    let new = (0..3).find(|node| *node != old && world.leads(*node)).expect("ensured by the preceding wait");
    let value = world.propose(new);
    world.wait_for("the new leader commits a write", |world| world.acknowledged(value));
    // One of these reads is the first input that the old leader handles when it resumes.
    let reads: Vec<_> = (0..200).map(|_| world.read(old)).collect();
    world.run_for(seconds(5));
    // It serves none as leader. As a follower it gets the read index from the new leader, so the result is current.
    let commit_index = world.core(new).commit_index();
    let mut refused = 0;
    for read in reads {
        match world.workload.outcome(read) {
            Some(Outcome::Refused(_)) => refused += 1,
            Some(Outcome::Read { index }) => assert_eq!(*index, commit_index),
            other => panic!("{other:?}"),
        }
    }
    assert!(refused > 0, "expected some reads to arrive before the old leader stepped down");
    world.assert_converges();
}
