//! Terms, votes, elections.

use std::cell::Cell;
use std::rc::Rc;

use raft::core::{Outcome, Refusal, Request, Response, Role};
use raft::{Config, ConfigurationChange, EntryId, LogIndex, Term};
use simulation::options::Options;
use simulation::world::World;

use crate::{changed, commit, eventful, only_campaigns, other_than, seconds};

/// Newer than every log.
const AHEAD: EntryId = EntryId { term: Term(99), index: LogIndex(999) };

/// Three servers over another choice of what a crash keeps: the leader, whom the story is about, and the third one.
fn three(seed: u64) -> (World, [usize; 3]) {
    let mut world = World::new(Options { seed, ..Options::fault_free(3, 0) });
    let leader = world.leader();
    let subject = other_than(&world, &[leader]);
    let third = other_than(&world, &[leader, subject]);
    (world, [leader, subject, third])
}

/// Whether a server's vote of this term goes to another that asks for it now.
fn grants(world: &mut World, voter: usize, candidate: usize, term: Term) -> bool {
    world.injected_responses.clear();
    world.inject(candidate, voter, Request::Vote { term, last: AHEAD, transfer: true });
    world.run_for(seconds(1) / 10);
    match world.injected_responses[..] {
        [(_, Response::Vote { granted, .. })] => granted,
        ref other => panic!("one answer: {other:?}"),
    }
}

/// Whether it has said to this candidate that it votes for it.
fn has_voted(world: &World, voter: usize, term: Term, candidate: usize) -> bool {
    world.checks.one_vote.has(world.servers[voter].id(), term, world.servers[candidate].id())
}

/// A candidate dies before its requests for votes leave, and its own vote may be lost with it; or right after they have left.
#[test]
fn e02_a_candidate_that_dies_has_voted_for_itself_once_it_has_asked_others() {
    let mut free = 0;
    for (seed, asks) in (1..=8).flat_map(|seed| [(seed, false), (seed, true)]) {
        let (mut world, [leader, candidate, rival]) = three(seed);
        let config = world.options.config.clone();
        world.reload(candidate, &Config { pre_vote: false, ..config });
        let asked = Rc::new(Cell::new(false));
        let asking = Rc::clone(&asked);
        world.filter = Some(Box::new(move |from, _, request| {
            asking.set(asking.get() | (from == candidate && matches!(request, Request::Vote { .. })));
            from != candidate
        }));
        eventful();
        world.isolate(candidate);
        if !asks {
            world.stall(candidate, seconds(10));
        }
        let term = world.core(candidate).term().next();
        if asks {
            world.wait_for("its requests leave", |_| asked.get());
        } else {
            world.wait_for("it campaigns", |world| world.core(candidate).role() == Role::Candidate);
            assert!(!asked.get(), "nothing leaves before its own vote is durable");
        }
        assert_eq!(world.core(candidate).term(), term);
        world.crash(candidate);
        let kept = world.servers[candidate].disk.hard_state.clone();
        world.start(candidate);
        let granted = grants(&mut world, candidate, rival, term);
        let voted = kept.term == term && kept.voted_for.as_ref() == Some(world.servers[candidate].id());
        assert_eq!(granted, !voted, "{kept:?}");
        assert!(voted || !asks, "whoever has asked others has voted for itself");
        free += u32::from(granted);
        assert!(world.servers[leader].is_up());
        world.assert_converges();
    }
    assert!(free > 0, "some vote was lost before anybody heard of it");
}

/// The moments at which a voter may die between a candidate's request and its own answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    /// The write was asked for; of term and vote any part may have reached the disk.
    Written,
    /// It is durable, and the core has not heard of that.
    Synced,
    /// The answer has left.
    Answered,
}

#[test]
fn e03_d16_a_voter_that_dies_at_any_moment_votes_once_a_term() {
    let mut free = 0;
    for (seed, moment) in
        (1..=8).flat_map(|seed| [Moment::Written, Moment::Synced, Moment::Answered].map(|m| (seed, m)))
    {
        let (mut world, [second, voter, first]) = three(seed);
        world.run_for(seconds(1));
        world.isolate(voter);
        let term = world.core(voter).term().next();
        eventful();
        if moment != Moment::Answered {
            world.stall(voter, seconds(10));
        }
        world.inject(first, voter, Request::Vote { term, last: AHEAD, transfer: true });
        let written = world.servers[voter].disk.queue.back().map(|write| write.id);
        match moment {
            Moment::Written => {}
            Moment::Synced => {
                let synced = world.servers[voter].disk.complete(written.expect("the vote is written down"));
                assert_eq!(synced, Ok(true));
            }
            Moment::Answered => {
                world.wait_for("it has voted", |world| has_voted(world, voter, term, first));
            }
        }
        assert_eq!(has_voted(&world, voter, term, first), moment == Moment::Answered, "{moment:?}");
        world.crash(voter);
        let kept = world.servers[voter].disk.hard_state.clone();
        world.start(voter);
        let granted = grants(&mut world, voter, second, term);
        let voted = kept.term == term && kept.voted_for.as_ref() == Some(world.servers[first].id());
        assert_eq!(granted, !voted, "{moment:?}: {kept:?}");
        assert!(voted || moment == Moment::Written, "{moment:?}: what is durable stays");
        assert_eq!(has_voted(&world, voter, term, second), granted);
        free += u32::from(granted);
        world.assert_converges();
    }
    assert!(free > 0, "some vote was lost before anybody heard of it");
}

#[test]
fn e03_a_vote_that_is_not_durable_was_never_given() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let voter = other_than(&world, &[leader]);
    let first = other_than(&world, &[leader, voter]);
    let term = world.core(leader).term().next();
    world.inject(first, voter, Request::Vote { term, last: AHEAD, transfer: true });
    assert!(!has_voted(&world, voter, term, first), "nothing is said before the disk has it");
    world.run_for(seconds(1) / 100);
    assert!(has_voted(&world, voter, term, first), "then it is");
    world.assert_converges();
}

/// Whether this server asks for pre-votes from now on.
fn pre_votes(world: &mut World, node: usize, pre_vote: bool) {
    let config = world.options.config.clone();
    world.reload(node, &Config { pre_vote, ..config });
}

/// It does not know of its removal. With pre-vote its term stays, without it grows all the time.
#[test]
fn e13_a_removed_server_disturbs_nobody() {
    for pre_vote in [true, false] {
        let mut world = World::fault_free(3, 0);
        let leader = world.leader();
        let gone = other_than(&world, &[leader]);
        pre_votes(&mut world, gone, pre_vote);
        world.isolate(gone);
        let id = world.servers[gone].peer.id.clone();
        let request = world.change_membership(leader, ConfigurationChange::RemoveServer { id });
        world.wait_for("the removal commits", |world| changed(world, request));
        let term = world.core(leader).term();
        eventful();
        // Fifty longest election timeouts.
        world.run_for(seconds(40));
        assert_eq!(world.core(gone).term() > Term(term.0 + 20), !pre_vote, "{}", world.core(gone).term());
        world.network.heal();
        world.run_for(seconds(40));
        assert!(world.leads(leader), "pre-vote: {pre_vote}");
        assert_eq!(world.core(leader).term(), term, "pre-vote: {pre_vote}");
        world.assert_converges();
    }
}

/// A hundred longest election timeouts away, while the others write, and back under load.
#[test]
fn e19_a_returnee_does_not_depose_a_good_leader() {
    for pre_vote in [true, false] {
        let mut world = World::fault_free(3, 0);
        let leader = world.leader();
        let away = other_than(&world, &[leader]);
        let term = world.core(leader).term();
        let elections = world.checks.election_safety.elections();
        pre_votes(&mut world, away, pre_vote);
        eventful();
        world.isolate(away);
        for _ in 0..80 {
            commit(&mut world, leader, 1);
            world.run_for(seconds(1));
        }
        world.network.heal();
        let mut failed = 0;
        for _ in 0..50 {
            let present = world.leader();
            let value = world.propose(present);
            world.run_for(seconds(1) / 10);
            failed += u32::from(!world.acknowledged(value));
        }
        let changes = world.checks.election_safety.elections() - elections;
        if pre_vote {
            assert!(world.leads(leader) && world.core(leader).term() == term, "a pre-vote changes no term");
            assert_eq!((changes, failed), (0, 0));
        } else {
            assert!(changes <= 1, "{changes} leaders");
        }
        world.assert_converges();
    }
}

/// Who is told to campaign hears of it too late: five terms later, twice.
#[test]
fn e18_a_timeout_now_that_comes_five_terms_late_is_ignored() {
    let mut world = World::fault_free(3, 0);
    let old = world.leader();
    let target = other_than(&world, &[old]);
    world.hold = Some(Box::new(|_, _, request| matches!(request, Request::TimeoutNow { .. })));
    let term = world.core(old).term();
    let transfer = world.transfer_leadership(old, Some(target));
    world.wait_for("the transfer ends", |world| world.workload.outcome(transfer).is_some());
    assert_eq!(world.workload.outcome(transfer), Some(&Outcome::Refused(Refusal::TransferFailed)));
    while world.core(old).term() < Term(term.0 + 5) {
        let leader = world.leader();
        let heir = if leader == old { other_than(&world, &[old, target]) } else { old };
        only_campaigns(&mut world, heir);
        world.isolate(leader);
        world.wait_for("another one leads", |world| world.leads(heir));
        world.network.heal();
        world.run_for(seconds(1));
    }
    world.filter = None;
    // The one that said so leads again.
    while world.leader() != old {
        let present = world.leader();
        let back = world.transfer_leadership(present, Some(old));
        world.hold = None;
        world.wait_for("the transfer ends", |world| world.workload.outcome(back).is_some());
    }
    world.run_for(seconds(1));
    let now = world.core(old).term();
    eventful();
    world.release();
    world.inject(old, target, Request::TimeoutNow { term: Some(term) });
    world.run_for(seconds(2));
    assert!(world.leads(old) && world.core(old).term() == now, "it starts nothing");
    world.assert_converges();
}

/// One of this term and of its leader, to servers that must not lead: without a vote, removed, behind.
#[test]
fn e18_a_timeout_now_makes_nobody_lead_who_must_not() {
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
        world.wait_for("the change commits", |world| changed(world, request));
    }
    world.wait_for("the learner follows", |world| world.core(4).leader().is_some());
    let term = world.core(leader).term();
    let tell = Request::TimeoutNow { term: Some(term) };
    eventful();
    world.inject(leader, 4, tell.clone());
    assert_eq!((world.core(4).role(), world.core(4).term()), (Role::Follower, term), "it has no vote");
    // Nobody has told the removed one: it campaigns, and is heard by nobody.
    world.inject(leader, removed, tell.clone());
    world.run_for(seconds(2));
    assert!(world.leads(leader) && world.core(leader).term() == term);
    // Whoever lacks what is committed may try, and gets no vote.
    world.filter =
        Some(Box::new(move |_, to, request| to != behind || !matches!(request, Request::Append { .. })));
    commit(&mut world, leader, 1);
    world.inject(leader, behind, tell);
    world.run_for(seconds(2));
    assert!(!world.leads(behind));
    world.leader();
    world.assert_converges();
}

#[test]
fn e18_a_timeout_now_of_another_term_or_of_another_server_is_ignored() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let target = other_than(&world, &[leader]);
    let stranger = other_than(&world, &[leader, target]);
    let term = world.core(leader).term();
    world.inject(leader, target, Request::TimeoutNow { term: Some(Term(term.0 - 1)) });
    world.inject(stranger, target, Request::TimeoutNow { term: Some(term) });
    world.inject(stranger, target, Request::TimeoutNow { term: None });
    world.run_for(seconds(2));
    assert!(world.leads(leader));
    assert_eq!(world.core(leader).term(), term);
    world.assert_converges();
}

#[test]
fn e14_who_reaches_a_majority_both_ways_leads_in_the_end() {
    // a <-> b <-> c, but a and c do not hear each other.
    let mut world = World::fault_free(3, 0);
    let middle = 1;
    world.network.cut(0, 2);
    world.run_for(seconds(10));
    let leader = world.leader();
    let value = world.propose(leader);
    world.wait_for("commands commit", |world| world.acknowledged(value));
    let term = world.core(middle).term();
    world.run_for(seconds(80));
    assert!(world.core(middle).term().0 <= term.0 + 3, "leadership settles");
    world.assert_converges();
}

#[test]
fn l01_a_transfer_moves_leadership_and_loses_nothing() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let target = other_than(&world, &[leader]);
    let before = world.propose(leader);
    let request = world.transfer_leadership(leader, Some(target));
    let refused = world.propose(leader);
    world.wait_for("the target leads", |world| world.leads(target));
    assert_eq!(world.workload.outcome(request), Some(&Outcome::Transferred));
    world.wait_for("what came before is applied", |world| world.acknowledged(before));
    assert!(!world.acknowledged(refused), "nothing is accepted while leadership moves");
    world.assert_converges();
}

#[test]
fn l02_a_transfer_to_a_dead_server_fails_and_writes_go_on() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let target = other_than(&world, &[leader]);
    world.crash(target);
    let request = world.transfer_leadership(leader, Some(target));
    world.wait_for("the transfer ends", |world| world.workload.outcome(request).is_some());
    assert_eq!(world.workload.outcome(request), Some(&Outcome::Refused(Refusal::TransferFailed)));
    let value = world.propose(leader);
    world.wait_for("writes go on", |world| world.acknowledged(value));
    world.assert_converges();
}

/// The target lives and gets nothing, so it never has everything: the transfer must not wait for that.
#[test]
fn l02_a_transfer_to_a_server_that_does_not_catch_up_fails_and_writes_go_on() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let target = other_than(&world, &[leader]);
    world.isolate(target);
    let value = world.propose(leader);
    world.wait_for("it commits without the target", |world| world.acknowledged(value));
    let request = world.transfer_leadership(leader, Some(target));
    world.run_for(world.options.config.election_timeout * 3 / 2);
    assert_eq!(world.workload.outcome(request), Some(&Outcome::Refused(Refusal::TransferFailed)));
    assert!(world.leads(leader));
    let value = world.propose(leader);
    world.wait_for("writes go on", |world| world.acknowledged(value));
    world.assert_converges();
}

#[test]
fn l10_a_leader_alone_serves_no_read() {
    let mut world = World::fault_free(3, 0);
    let old = world.leader();
    world.isolate(old);
    let reads: Vec<_> = (0..50).map(|_| world.read(old)).collect();
    let heir = other_than(&world, &[old]);
    only_campaigns(&mut world, heir);
    world.wait_for("another one leads", |world| world.leads(heir));
    world.run_for(seconds(2));
    for read in reads {
        let outcome = world.workload.outcome(read);
        assert!(matches!(outcome, Some(Outcome::Refused(_))), "{outcome:?}");
    }
    world.assert_converges();
}

#[test]
fn l07_a_leader_that_stood_still_serves_no_stale_read() {
    let mut world = World::fault_free(3, 0);
    let old = world.leader();
    world.servers[old].paused_until = world.now + seconds(3);
    world.wait_for("another one leads", |world| (0..3).any(|node| node != old && world.leads(node)));
    let new = (0..3).find(|node| *node != old && world.leads(*node)).expect("just seen");
    let value = world.propose(new);
    world.wait_for("it goes on", |world| world.acknowledged(value));
    // One of them is the first thing that the old leader finds when it goes on.
    let reads: Vec<_> = (0..200).map(|_| world.read(old)).collect();
    world.run_for(seconds(5));
    // By itself it serves none; as a follower it asks the new leader, and what it shows then is fresh.
    let fresh = world.core(new).commit_index();
    let mut refused = 0;
    for read in reads {
        match world.workload.outcome(read) {
            Some(Outcome::Refused(_)) => refused += 1,
            Some(Outcome::Read { index }) => assert_eq!(*index, fresh),
            other => panic!("{other:?}"),
        }
    }
    assert!(refused > 0, "some came while it still believed that it leads");
    world.assert_converges();
}
