//! What is on its way between a leader and its followers: lost, late, doubled, stalled.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use raft::core::{Features, Input, Outcome, Refusal, Request, Response, Role, Sequence};
use raft::{ConfigurationChange, LogIndex, Suffrage, Term};
use simulation::options::Options;
use simulation::random::stream;
use simulation::world::World;

use crate::{changed, commit, eventful, is_vote, no_appends, only_campaigns, other_than, seconds};

#[test]
fn r05_neither_an_append_nor_a_heartbeat_moves_the_match_before_the_sync() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let slow = other_than(&world, &[leader]);
    world.run_for(seconds(1));
    let id = world.servers[slow].peer.id.clone();
    let before = world.core(leader).follower(&id).map(|view| view.matched);
    eventful();
    world.stall(slow, seconds(3));
    let value = world.propose(leader);
    world.run_for(seconds(2));
    assert!(world.acknowledged(value), "the other follower is enough");
    assert_eq!(world.core(leader).follower(&id).map(|view| view.matched), before);
    world.crash(slow);
    world.assert_converges();
}

/// What a follower acknowledged is on its way when it loses its disk. Its next life has answered by the time it arrives.
#[test]
fn r08_answers_of_an_earlier_life_prove_nothing() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let follower = if leader == 2 { 1 } else { 2 };
    commit(&mut world, leader, 5);
    world.run_for(seconds(1));
    let id = world.servers[follower].peer.id.clone();
    let known = |world: &World| world.core(leader).follower(&id).expect("it is a member");
    let before = known(&world);
    world.hold_responses = Some((follower, leader));
    eventful();
    for _ in 0..4 {
        commit(&mut world, leader, 1);
    }
    let acknowledged = world.servers[follower].disk.log.last().index;
    assert!(known(&world).matched == before.matched && acknowledged > before.matched.index);
    world.wipe(follower);
    world.start(follower);
    world.filter =
        Some(Box::new(move |_, to, request| to != follower || !matches!(request, Request::Append { .. })));
    world.hold_responses = None;
    world.wait_for("its next life has answered", |world| known(world).incarnation != before.incarnation);
    let matched = known(&world).matched;
    assert_eq!(matched.index, LogIndex(0), "of which nothing is known");
    world.release();
    for _ in 0..20 {
        world.run_for(seconds(1) / 1000);
        assert_eq!(known(&world).matched, matched, "what its former life held says nothing");
    }
    world.assert_converges();
}

#[test]
fn r09_a_stale_refusal_takes_nothing_back() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    commit(&mut world, leader, 10);
    world.run_for(seconds(1));
    let id = world.servers[other_than(&world, &[leader])].peer.id.clone();
    let before = world.core(leader).follower(&id).map(|view| view.matched);
    let term = world.core(leader).term();
    for sequence in 1..200 {
        let response = Response::Append {
            term,
            success: false,
            last_log: LogIndex(1),
            features: Features::OURS,
            incarnation: raft::Incarnation::BOOTSTRAP,
        };
        world.step(leader, Input::Response { from: id.clone(), sequence: Sequence(sequence), response });
    }
    assert_eq!(world.core(leader).follower(&id).map(|view| view.matched), before);
    world.assert_converges();
}

/// A refusal arrives for requests that are still on their way, and names less than is known to match.
#[test]
fn r09_a_refusal_that_names_less_than_matches_takes_nothing_back() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    commit(&mut world, leader, 10);
    world.run_for(seconds(1));
    let follower = other_than(&world, &[leader]);
    let id = world.servers[follower].peer.id.clone();
    let before = world.core(leader).follower(&id).map(|view| view.matched);
    let term = world.core(leader).term();
    no_appends(&mut world);
    world.propose(leader);
    let sent: Vec<Sequence> = {
        let sent = world.servers[leader].sent.iter();
        sent.filter(|(_, to)| **to == follower).map(|(sequence, _)| *sequence).collect()
    };
    assert!(!sent.is_empty(), "something is on its way");
    for sequence in sent {
        let response = Response::Append {
            term,
            success: false,
            last_log: LogIndex(1),
            features: Features::OURS,
            incarnation: raft::Incarnation::BOOTSTRAP,
        };
        world.step(leader, Input::Response { from: id.clone(), sequence, response });
        assert_eq!(world.core(leader).follower(&id).map(|view| view.matched), before);
    }
    world.assert_converges();
}

/// What waits for the disk when a newer term comes was asked for in the older one: no success of that is said any more.
#[test]
fn r18_what_waited_to_be_acknowledged_in_an_older_term_is_not_in_the_newer_one() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let follower = other_than(&world, &[leader]);
    let rival = other_than(&world, &[leader, follower]);
    commit(&mut world, leader, 3);
    world.run_for(seconds(1));
    world.isolate(follower);
    world.stall(follower, seconds(1) / 2);
    let (term, prev) = (world.core(follower).term(), world.core(follower).last());
    world.propose(leader);
    let last = world.core(leader).last().index;
    let entries = world.core(leader).entries(last, last, usize::MAX);
    world.inject(leader, follower, Request::Append { term, prev, entries, commit: LogIndex(0) });
    assert!(world.injected_responses.is_empty(), "its disk stands still");
    world.inject(rival, follower, Request::Heartbeat { term: term.next(), features: Features(0) });
    world.run_for(seconds(2));
    let acknowledged = world.injected_responses.iter().filter(
        |(_, said)| matches!(said, Response::Append { success: true, term: said, .. } if *said == term),
    );
    assert_eq!(acknowledged.count(), 0, "{:?}", world.injected_responses);
    world.assert_converges();
}

/// A disk fails for good under a leader with commands on their way: it says nothing more, another one leads, and nobody who
/// waited is acknowledged by what comes later.
#[test]
fn d01_d04_a_leader_whose_disk_fails_is_silent_and_another_leads() {
    for seed in 1..=4 {
        let mut world = World::new(Options { files: true, seed, ..Options::fault_free(3, 0) });
        let old = world.leader();
        commit(&mut world, old, 3);
        let mut random = stream(seed, "failures");
        world.servers[old].disk.files.as_mut().expect("real stores").fail_syncs(&mut random);
        let lost: Vec<u64> = (0..10).map(|_| world.propose(old)).collect();
        assert!(lost.iter().all(|value| !world.acknowledged(*value)));
        world.wait_for("another one leads", |world| (0..3).any(|node| node != old && world.leads(node)));
        assert!(!world.leads(old) && world.servers[old].disk.failed);
        let new = world.leader();
        commit(&mut world, new, 3);
        world.run_for(seconds(5));
        assert!(world.leads(new), "who cannot write campaigns no more");
        assert!(world.workload.is_idle(), "everybody who waited is told: {:?}", world.workload.pending());
        world.assert_converges();
    }
}

#[test]
fn r11_a_whole_window_of_lost_requests_is_made_good_without_a_new_command() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let follower = other_than(&world, &[leader]);
    world.filter =
        Some(Box::new(move |_, to, request| to != follower || !matches!(request, Request::Append { .. })));
    commit(&mut world, leader, 40);
    let last = world.core(leader).last();
    world.filter = None;
    world.wait_for("heartbeats bring it up to date", |world| world.servers[follower].machine.last == last);
    world.assert_converges();
}

/// A follower's disk stands still for longer than a leader's may: that deposes nobody.
#[test]
fn r12_a_follower_whose_disk_stood_still_is_brought_up_again() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let follower = other_than(&world, &[leader]);
    let (term, limit) = (world.core(leader).term(), world.options.config.disk_stall_limit);
    eventful();
    world.stall(follower, limit * 3);
    let mut last = world.core(leader).last();
    for _ in 0..20 {
        commit(&mut world, leader, 1);
        last = world.core(leader).last();
        world.run_for(limit / 8);
    }
    assert!(world.servers[follower].disk.log.last() < last, "it stands still");
    assert!(world.leads(leader) && world.core(leader).term() == term, "a follower's disk deposes nobody");
    world.wait_for("it has everything", |world| world.servers[follower].disk.log.last() == last);
    assert!(world.leads(leader) && world.core(leader).term() == term);
    world.assert_converges();
}

/// Two servers lead in turn, each on its own log only: the third one votes for whoever asks, and gets no entry. In the end
/// their logs have fifty terms each and none in common; five thousand entries take about a second here. Then the one that led
/// last is elected once more, and looks for the place where the other's log agrees with its own from the end on.
#[test]
fn r14_many_conflicting_terms_are_found_in_as_many_rounds() {
    const TERMS: u32 = 50;
    const EACH: u64 = 100;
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
        world.filter = Some(Box::new(move |from, _, request| match request {
            Request::Append { .. } => false,
            _ => from == leader || !is_vote(request),
        }));
        world.wait_for("it leads", |world| world.leads(leader));
        world.propose_batch(leader, EACH);
        let tail = world.core(leader).last();
        world.wait_for("its entries are durable", |world| world.servers[leader].disk.log.last() == tail);
    }
    let conflicting = world.core(first).last().index.0;
    assert!(conflicting >= u64::from(TERMS) * EACH);
    let common = world.core(third).last().index;
    let held = world.core(first).entries(common.next(), LogIndex(conflicting), usize::MAX);
    let terms: BTreeSet<Term> = held.iter().map(|entry| entry.id.term).collect();
    let terms = u32::try_from(terms.len()).expect("few");
    assert!(terms >= TERMS, "{terms} terms");
    // Requests that look for the place begin before all earlier ones; the others bring what follows it.
    let (rounds, others) = (Rc::new(Cell::new(0_u32)), Rc::new(Cell::new(0_u32)));
    let (found, brought) = (Rc::clone(&rounds), Rc::clone(&others));
    let mut lowest = LogIndex(u64::MAX);
    eventful();
    world.filter = Some(Box::new(move |from, to, request| {
        if let Request::Append { prev, entries, .. } = request
            && (from, to) == (second, first)
        {
            found.set(found.get() + u32::from(prev.index < lowest));
            brought.set(brought.get() + u32::from(prev.index >= lowest && !entries.is_empty()));
            lowest = lowest.min(prev.index);
        }
        from == second || !is_vote(request)
    }));
    world.crash(second);
    world.network.heal();
    world.start(second);
    world.wait_for("it leads once more", |world| world.leads(second));
    let last = world.core(second).last();
    world.wait_for("the conflict is gone", |world| world.servers[first].disk.log.last() == last);
    assert!(rounds.get() <= terms + 2, "{} requests for {terms} terms", rounds.get());
    let full = u32::try_from(conflicting).expect("few") / 1024 + 1;
    assert!(others.get() <= full * 5 / 4, "{} requests for what {full} full ones hold", others.get());
    world.assert_converges();
}

#[test]
fn r16_what_was_acknowledged_survives_any_number_of_leaders() {
    let mut world = World::fault_free(5, 0);
    for round in 0..10 {
        let leader = world.leader();
        commit(&mut world, leader, 3);
        let reached = (leader + 1 + round % 4) % 5;
        world.filter =
            Some(Box::new(move |_, to, request| to == reached || !matches!(request, Request::Append { .. })));
        world.propose(leader);
        world.run_for(seconds(1) / 100);
        world.crash(leader);
        world.filter = None;
        world.leader();
        world.start(leader);
    }
    world.assert_converges();
}

#[test]
fn r17_what_follows_a_larger_configuration_needs_the_larger_quorum() {
    let mut world = World::fault_free(1, 1);
    let peer = world.servers[1].peer.clone();
    let (id, address) = (peer.id.clone(), peer.address.clone());
    let request = world.change_membership(0, ConfigurationChange::AddNonvoter { id, address });
    world.wait_for("it is known", |world| {
        world.workload.outcome(request).is_some()
            && world.core(0).follower(&peer.id).is_some_and(|view| view.incarnation.is_some())
    });
    world.isolate(1);
    eventful();
    let request =
        world.change_membership(0, ConfigurationChange::AddVoter { id: peer.id, address: peer.address });
    let value = world.propose(0);
    world.run_for(seconds(1) / 5);
    assert!(!world.acknowledged(value), "one of two");
    world.network.heal();
    world.wait_for("both have it", |world| world.workload.outcome(request).is_some());
    world.assert_converges();
}

#[test]
fn r18_a_write_that_ends_in_another_role_proves_nothing() {
    let mut world = World::fault_free(3, 0);
    let old = world.leader();
    world.stall(old, seconds(3));
    for _ in 0..5 {
        world.propose(old);
    }
    no_appends(&mut world);
    world.isolate(old);
    world.wait_for("another one leads", |world| (0..3).any(|node| node != old && world.leads(node)));
    world.filter = None;
    let new = (0..3).find(|node| *node != old && world.leads(*node)).expect("just seen");
    world.wait_for("it can serve", |world| world.core(new).is_ready());
    commit(&mut world, new, 3);
    world.network.heal();
    world.run_for(seconds(5));
    world.assert_converges();
}

#[test]
fn r19_everybody_who_waits_at_a_deposed_leader_is_told_once() {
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
    let transfer = world.transfer_leadership(old, None);
    world.wait_for("it steps down", |world| !world.leads(old));
    assert_eq!(world.workload.outcome(change), Some(&Outcome::Refused(Refusal::LeadershipLost)));
    assert!(matches!(world.workload.outcome(transfer), Some(Outcome::Refused(_))));
    assert!(world.workload.is_idle(), "{:?}", world.workload.pending());
    world.assert_converges();
}

#[test]
fn r20_what_is_not_committed_is_bounded() {
    let mut options = Options::fault_free(3, 0);
    options.config.uncommitted_bytes_max = 2_000;
    let mut world = World::new(options);
    let leader = world.leader();
    no_appends(&mut world);
    for _ in 0..500 {
        world.propose(leader);
    }
    assert!(world.core(leader).log_bytes() < 4_000, "{} bytes", world.core(leader).log_bytes());
    assert!(world.coverage["refused: overloaded"] > 400);
    world.assert_converges();
}

/// Leaders come and go while nothing can be committed, and each of them takes what it may: what is not committed stays
/// bounded on every server, over all terms.
#[test]
fn r20_what_is_not_committed_is_bounded_over_changes_of_leader() {
    let limit = 2_000;
    let mut options = Options::fault_free(3, 0);
    options.config.uncommitted_bytes_max = limit;
    let mut world = World::new(options);
    let mut leader = world.leader();
    world.run_for(seconds(1));
    let third = other_than(&world, &[leader, other_than(&world, &[leader])]);
    eventful();
    for _ in 0..8 {
        // Its entries reach one other server, whose answers do not come back; the third one only votes.
        let heir = other_than(&world, &[leader, third]);
        world.hold_responses = Some((heir, leader));
        world.filter = Some(Box::new(move |from, to, request| match request {
            Request::Append { .. } => (from, to) == (leader, heir),
            _ => true,
        }));
        for _ in 0..100 {
            world.propose(leader);
            world.run_for(seconds(1) / 1000);
        }
        for node in 0..3 {
            let core = world.core(node);
            let entries = core.entries(core.commit_index().next(), core.last().index, usize::MAX);
            let bytes: usize = entries.iter().map(raft::core::Entry::size).sum();
            // The last command that is taken, and the first entry of each term, may go beyond it.
            assert!(bytes <= limit * 3 / 2, "{node} holds {bytes} bytes in term {}", core.term());
        }
        world.crash(leader);
        only_campaigns(&mut world, heir);
        world.filter = Some(Box::new(move |from, _, request| match request {
            Request::Append { .. } => false,
            _ => from == heir || !is_vote(request),
        }));
        world.wait_for("the heir leads", |world| world.leads(heir));
        world.start(leader);
        leader = heir;
    }
    world.hold_responses = None;
    world.assert_converges();
    let leader = world.leader();
    commit(&mut world, leader, 3);
}

#[test]
fn r21_a_follower_that_stands_still_is_sent_a_window_and_no_more() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let slow = other_than(&world, &[leader]);
    world.run_for(seconds(1));
    world.stall(slow, seconds(3));
    let sent = Rc::new(Cell::new(0_usize));
    let counted = Rc::clone(&sent);
    world.filter = Some(Box::new(move |_, to, request| {
        if to == slow && matches!(request, Request::Append { .. }) {
            counted.set(counted.get() + 1);
        }
        true
    }));
    for _ in 0..100 {
        world.propose(leader);
        world.run_for(seconds(1) / 1000);
    }
    assert!(sent.get() <= world.options.config.inflight_max, "{} requests", sent.get());
    world.assert_converges();
}

#[test]
fn r22_a_slow_state_machine_starves_no_heartbeat() {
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

#[test]
fn d03_a_leader_whose_disk_stands_still_makes_room() {
    let mut world = World::fault_free(3, 0);
    let old = world.leader();
    let limit = world.options.config.disk_stall_limit;
    world.stall(old, limit * 4);
    world.propose(old);
    world.run_for(limit + world.options.config.election_timeout * 6);
    assert!(!world.leads(old), "the watchdog on its oldest write");
    assert!((0..3).any(|node| node != old && world.leads(node)), "another one leads meanwhile");
    world.assert_converges();
}

/// Nobody needs a leader that cannot write.
#[test]
fn d03_d04_a_server_whose_disk_stands_still_does_not_campaign() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let stalled = other_than(&world, &[leader]);
    let limit = world.options.config.disk_stall_limit;
    world.stall(stalled, limit * 4);
    commit(&mut world, leader, 1);
    world.run_for(limit + world.options.config.election_timeout);
    let term = world.core(stalled).term();
    eventful();
    world.isolate(stalled);
    for _ in 0..20 {
        world.run_for(world.options.config.election_timeout / 2);
        assert_eq!((world.core(stalled).role(), world.core(stalled).term()), (Role::Follower, term));
    }
    world.assert_converges();
}

/// Three members without a vote, a voter that loses its own, and one of the three that has moved.
#[test]
fn m10_learners_are_served_while_voters_and_an_address_change() {
    let mut world = World::fault_free(3, 3);
    let leader = world.leader();
    for node in 3..6 {
        let peer = world.servers[node].peer.clone();
        let add = ConfigurationChange::AddNonvoter { id: peer.id, address: peer.address };
        let request = world.change_membership(leader, add);
        world.wait_for("it is added", |world| world.workload.outcome(request).is_some());
    }
    eventful();
    world.crash(4);
    world.set_address(4, "elsewhere:7000");
    world.start(4);
    let gone = other_than(&world, &[leader]);
    let id = world.servers[gone].peer.id.clone();
    let moved = world.servers[4].peer.clone();
    for change in [
        ConfigurationChange::DemoteVoter { id: id.clone() },
        ConfigurationChange::AddNonvoter { id: moved.id.clone(), address: moved.address.clone() },
    ] {
        let request = world.change_membership(leader, change);
        world.wait_for("the change commits", |world| changed(world, request));
    }
    commit(&mut world, leader, 5);
    let last = world.core(leader).last();
    world.wait_for("all six have everything", |world| {
        (0..6).all(|node| world.servers[node].machine.last == last)
    });
    let members = world.core(leader).configuration();
    assert_eq!(members.server(&id).map(|server| server.suffrage), Some(Suffrage::Nonvoter));
    assert_eq!(members.server(&moved.id).map(|server| &server.address), Some(&moved.address));
    assert_eq!(members.servers().len(), 6, "who moves is no new member");
    world.assert_converges();
}
