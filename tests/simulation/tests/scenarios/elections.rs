//! Terms, votes, elections.

use std::cell::Cell;
use std::rc::Rc;

use raft::core::{Outcome, Request, Response, Role};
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
