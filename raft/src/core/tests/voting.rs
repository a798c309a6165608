//! Who gets a vote, who campaigns, and why a leader steps down.

use super::scripted::*;
use super::*;

#[test]
fn e10_vote_needs_a_current_term_a_complete_log_and_no_other_vote() {
    for (voted_for, term, last, expected) in [
        (None, 3, (2, 3), [true, true]),
        (None, 2, (2, 3), [true, true]),
        (None, 1, (2, 3), [false, false]),
        (None, 3, (2, 2), [false, false]),
        (None, 3, (1, 9), [false, false]),
        (Some("b"), 2, (2, 3), [true, true]),
        (Some("c"), 2, (2, 3), [true, false]),
        (Some("c"), 3, (2, 3), [true, true]),
    ] {
        let mut disk = disk(three_voters(), &[2, 2], 0);
        disk.hard_state.voted_for = voted_for.map(Into::into);
        let mut server = Scripted::start(disk);
        let granted = [server.grants_pre_vote("b", term, last), server.grants_vote("b", term, last)];
        assert_eq!(granted, expected, "{voted_for:?} {term} {last:?}");
    }
}

#[test]
fn server_that_is_not_the_expected_one_grants_no_vote() {
    for (from, incarnation, matched, starts_over) in
        [("b", 7, 0, false), ("b", 7, 2, false), ("z", 0, 2, false), ("b", 0, 2, true)]
    {
        let mut server = Scripted::follower(&[], 0);
        server.step(Input::Campaign);
        server.expected_peer =
            Some(ExpectedPeer::new(Incarnation(incarnation), LogIndex(matched), CLUSTER.0));
        assert!(!server.grants_vote(from, 2, (1, 5)));
        assert_eq!(
            [!server.core.incarnation().is_bootstrap(), server.core.role() == Role::Follower],
            [starts_over; 2]
        );
    }
}

#[test]
fn empty_server_votes_only_in_the_initial_election_and_has_no_promise_to_keep() {
    let mut server = Scripted::start(Persisted::default());
    let config = Config { lease_reads: true, ..Config::default() };
    server.core =
        RaftCore::restore(peer("a"), &config, 1, Time::ZERO, Persisted::default(), &mut Vec::new()).unwrap();
    assert!(!server.grants_vote("b", 2, (1, 1)), "the pre-vote may have been granted by a lost disk");
    assert!(server.grants_pre_vote("b", 2, (1, 1)));
    assert_eq!([(1, 2), (1, 1)].map(|last| server.grants_vote("b", 2, last)), [false, true]);
}

#[test]
fn empty_voter_counts_only_if_every_voter_grants_the_pre_vote() {
    let mut server = Scripted::follower(&[], 0);
    server.step(Input::Campaign);
    for (from, term) in [("b", 1), ("c", 2)] {
        let incarnation = Incarnation::BOOTSTRAP;
        server.respond(from, Response::PreVote { term: Term(0), granted: true, incarnation, is_empty: true });
        assert_eq!(server.core.term(), Term(term), "after {from}");
    }
}

#[test]
fn entry_that_the_leader_calls_committed_commits_only_with_the_same_term() {
    let mut server = Scripted::follower(&[], 0);
    server.append(2, (1, 1), &[entry(2, 2), entry(2, 3)]);
    let before = server.core.commit_index();
    for (term, index, expected) in [(1, 2, before), (2, 2, LogIndex(2)), (3, 3, LogIndex(2))] {
        server.step(Input::Committed { id: EntryId::new(term, index) });
        assert_eq!(server.core.commit_index(), expected, "{term} {index}");
    }
}

#[test]
fn pre_vote_yields_to_a_longer_log_or_a_lower_id() {
    for (rival, last, term) in [("b", (1, 1), 2), ("0", (1, 1), 1), ("b", (1, 2), 1)] {
        let mut server = Scripted::follower(&[], 0);
        server.step(Input::Campaign);
        assert!(server.grants_pre_vote(rival, 2, last));
        server.win_pre_vote("c");
        assert_eq!(server.core.term(), Term(term), "{rival} {last:?}");
    }
}

#[test]
fn e08_rejected_pre_vote_raises_the_term_unless_that_is_an_echo_or_implausible() {
    for (reported, adopted) in
        [(2, 1), (3, 3), (TERM_JUMP_MAX + 1, TERM_JUMP_MAX + 1), (TERM_JUMP_MAX + 2, 1)]
    {
        let mut server = Scripted::follower(&[], 0);
        server.step(Input::Campaign);
        server.respond(
            "b",
            Response::PreVote {
                term: Term(reported),
                granted: false,
                incarnation: Incarnation::BOOTSTRAP,
                is_empty: false,
            },
        );
        assert_eq!(server.core.term(), Term(adopted));
    }
}

#[test]
fn late_vote_counts_during_the_next_pre_vote_and_a_late_rejection_does_not_end_it() {
    for (granted, expected) in [(true, (Role::Leader, Term(2))), (false, (Role::Candidate, Term(3)))] {
        let mut server = Scripted::follower(&[], 0);
        server.step(Input::Campaign);
        server.win_pre_vote("b");
        server.step(Input::Campaign);
        server.take_latest_request("b");
        server.respond("b", Response::Vote { term: Term(2), granted, incarnation: Incarnation::BOOTSTRAP });
        server.win_pre_vote("c");
        assert_eq!((server.core.role(), server.core.term()), expected);
    }
}

#[test]
fn each_change_of_role_or_term_is_reported_once() {
    let mut server = Scripted::follower(&[], 0);
    (0..3).for_each(|_| server.step(Input::Campaign));
    server.win_pre_vote("b");
    assert!(!server.grants_vote("c", 2, (1, 1)) && server.core.role() == Role::Candidate);
    for term in [2, 2, 3, 4] {
        server.heartbeat("b", term);
    }
    server.step(Input::StorageFailed);
    let roles = server.events.iter().filter_map(|event| match event {
        Event::Role { role, term } => Some(format!("{role} {term}")),
        _ => None,
    });
    assert_eq!(
        Vec::from_iter(roles),
        ["candidate 1", "candidate 2", "follower 2", "follower 3", "follower 4"]
    );
    assert_eq!(server.core.next_wake(), Time::NEVER);
}

#[test]
fn election_timeout_widens_until_there_is_a_leader() {
    let mut server = Scripted::follower(&[], 0);
    for (term, bound) in [(2, 800), (3, 1600), (4, 3200), (5, 3200), (6, 800)] {
        if term == 6 {
            server.heartbeat("b", 5);
        }
        let timeouts =
            (0..100).map(|_| server.grants_vote("b", term, (1, 1)).then(|| server.core.next_wake()));
        let longest = timeouts.max().flatten().unwrap().since(server.now);
        assert!((millis(bound * 9 / 10)..=millis(bound)).contains(&longest), "{term} {longest:?}");
    }
    let deadline = server.core.next_wake();
    assert!(!server.grants_vote("b", 7, (0, 0)));
    assert_eq!(server.core.next_wake(), deadline, "a candidate that cannot win delays no other");
}

#[test]
fn demoted_voter_asks_the_voters_until_its_demotion_is_committed() {
    for (before, commit, asked) in [
        (members(&["a", "b", "c"], &["d"]), 1, &["b", "c"][..]),
        (members(&["a", "b", "c"], &["d"]), 2, &[]),
        (members(&["b", "c"], &["a"]), 1, &[]),
    ] {
        let mut disk = disk(before, &[], commit);
        disk.entries.push(configuration_entry(2, members(&["b", "c"], &["a", "d"])));
        let mut server = Scripted::start(disk);
        server.step(Input::Campaign);
        assert_eq!(Vec::from_iter(server.unanswered.iter().map(|(id, ..)| id.as_str())), asked);
    }
}

#[test]
fn election_timer_starts_once_the_vote_is_durable() {
    let mut server = Scripted::follower(&[], 0);
    server.is_disk_stalled = true;
    assert_eq!(
        server.receive("b", Request::Vote { term: Term(2), last: EntryId::new(1, 1), transfer: false }),
        None
    );
    assert_eq!(server.tick_at(1000).role(), Role::Follower);
    server.now = Time::from_millis(2000);
    server.step(Input::Persisted { through: server.writes[0].id });
    assert_eq!((server.core.role(), server.core.sync_time()), (Role::Follower, Some(millis(2000))));
}

#[test]
fn leader_is_not_forgotten_while_it_may_hold_a_lease() {
    for lease_reads in [false, true] {
        let mut server = Scripted::follower(&[], 0);
        server.core.config.lease_reads = lease_reads;
        server.heartbeat("b", 2);
        server.step(Input::ForgetLeader);
        assert_eq!(server.core.leader().is_some(), lease_reads);
    }
}

#[test]
fn leader_steps_down_after_each_limit_and_says_why() {
    let check = |fault: fn(&mut Scripted), peers: &[&str], limit: u64, reason: &str| {
        let mut server = Scripted::leader();
        server.core.config.leader_lease_timeout = Some(millis(200));
        server.core.config.disk_stall_limit = millis(500);
        server.features = Features::SYNCED;
        server.run_until(2000, &["b", "c"]);
        fault(&mut server);
        assert_eq!(server.run_until(2000 + limit, peers).role(), Role::Leader, "{reason}");
        assert_eq!(server.run_until(2050 + limit, peers).leader(), None, "{reason}");
        assert!(server.core.take_step_down_reason().unwrap().contains(reason), "{reason}");
        assert_eq!(server.core.take_step_down_reason(), None);
    };
    let stall_disk = |server: &mut Scripted| {
        server.is_disk_stalled = true;
        server.propose(1);
    };
    let lose_entries = |server: &mut Scripted| {
        server.small_mtu = &["b", "c"];
        server.propose(1);
    };
    check(|_| {}, &[], 200, "a quorum of voters");
    check(|server| server.transfer_to("b"), &[], 200, "a quorum of voters");
    check(|server| _ = server.change(remove("a")), &["b", "c"], 0, "no longer a voter");
    check(stall_disk, &["b", "c"], 500, "a write to its log");
    // This stall counts from the next heartbeat.
    check(lose_entries, &["b", "c"], 1050, "MTU");
}
