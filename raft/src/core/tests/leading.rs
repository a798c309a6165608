//! A leader's commitment, flow control, reads, restores and transfers, one response at a time.

use super::scripted::*;
use super::*;
use crate::core::message::Promise;
use crate::core::progress::Divergence;

#[test]
fn entry_of_an_earlier_term_commits_only_with_one_of_the_leaders_own() {
    let mut server = Scripted::follower(&[2], 1);
    (server.core.config.append_entries_max, server.core.config.uncommitted_bytes_max) = (1, 100);
    server.elect();
    assert!(server.core.is_overloaded(), "the inherited entry counts");
    server.respond("b", server.append_response("b", false, 1));
    server.respond("b", server.append_response("b", true, 2));
    assert_eq!((server.view("b").matched, server.core.commit_index()), (EntryId::new(2, 2), LogIndex(1)));
    assert_eq!(["b", "c"].map(|id| server.view(id).heard), [true, false]);
    server.respond("b", server.append_response("b", true, 3));
    assert!(matches!(server.unanswered.last(), Some((.., Request::Append { commit: LogIndex(3), .. }))));
    server.propose(1);
    server.acknowledge(&["b", "c"]);
    assert_eq!(server.commits, [3, 4]);
    assert_eq!(server.events.iter().filter(|event| matches!(event, Event::Ready { .. })).count(), 1);
}

#[test]
fn appends_are_pipelined_up_to_the_byte_limit() {
    let mut server = Scripted::leader();
    server.core.config.inflight_bytes_max = 200;
    for count in [0, 1, 1, 1] {
        server.propose(count);
    }
    let view = server.view("b");
    assert_eq!((view.next, view.requests_in_flight, view.bytes_in_flight), (LogIndex(5), 2, 200));
}

#[test]
fn r09_rejected_probe_resets_the_match_index_only_for_another_implementation() {
    for (features, after_probe) in [(Features::OURS, (2, 0)), (Features(0), (0, 1))] {
        let mut server = Scripted::leader();
        server.features = features;
        server.propose(1);
        for expected in [(2, 1), after_probe] {
            server.respond("b", server.append_response("b", false, 0));
            assert_eq!((server.view("b").matched.index.0, server.view("b").requests_in_flight), expected);
        }
    }
}

#[test]
fn response_to_no_outstanding_request_is_ignored() {
    let mut server = Scripted::leader();
    server.features = Features::UNCONFIRMED;
    let installed = Response::InstallSnapshot { term: Term(2), success: true, incarnation: Incarnation(7) };
    for response in [installed, server.append_response("b", false, 0)] {
        for from in ["b", "z"] {
            server.assert_ignores(|core| core.on_response(&from.into(), Sequence(999), response));
        }
    }
}

#[test]
fn read_needs_the_response_of_one_other_voter_of_three() {
    let mut server = Scripted::leader();
    assert_eq!(server.ask(|request| Input::Read { request }), None);
    server.acknowledge(&["b"]);
    assert_eq!(server.outcomes, [Outcome::Read { index: LogIndex(2) }]);
}

#[test]
fn pending_reads_are_bounded() {
    let mut server = Scripted::leader();
    assert!((0..read::READS_MAX).all(|_| server.core.queue_read(role::Reader::Client(RequestId(1)))));
    assert_eq!(server.ask(|request| Input::Read { request }), Some(Outcome::Refused(Refusal::Overloaded)));
}

#[test]
fn promise_is_rounded_down_to_one_of_four_steps_per_doubling() {
    let promised = [31, 32, 499, 500, 600, 799, 800, 9000]
        .map(|limit| Promise::at_most(millis(limit)).duration().as_millis());
    assert_eq!(promised, [0, 31, 400, 500, 600, 700, 800, 5600]);
}

/// A leader that was elected at time zero, and whose followers last responded at 50 ms.
fn leader_with_promises(lease_reads: bool, promise: u64) -> Scripted {
    let mut server = Scripted::follower(&[], 0);
    (server.core.config.lease_reads, server.core.config.clock_drift_permille) = (lease_reads, 0);
    server.features = Features::OURS.with_promise(Promise::at_most(millis(promise)));
    server.elect();
    server.run_until(50, &["b", "c"]);
    server
}

#[test]
fn lease_needs_the_setting_and_promises_and_excludes_its_end() {
    for (lease_reads, promise, end) in [(true, 200, Some(250)), (true, 0, None), (false, 200, None)] {
        let mut server = leader_with_promises(lease_reads, promise);
        assert_eq!(server.tick_at(250).lease(), end.map(Time::from_millis));
        assert_eq!(server.ask(|request| Input::LeaseRead { request }), None);
    }
}

#[test]
fn voter_of_another_implementation_rules_out_a_lease() {
    for (configuration, has_lease) in [(three_voters(), false), (members(&["a", "b"], &["c"]), true)] {
        let mut server = Scripted::start(disk(configuration, &[], 0));
        server.core.config.lease_reads = true;
        server.features = Features::OURS.with_promise(Promise::MAX);
        server.elect();
        server.run_until(50, &["b"]);
        assert!(server.core.lease().is_some(), "a silent member is no obstacle");
        server.features = Features(0);
        server.run_until(150, &["c"]);
        assert_eq!(server.core.lease().is_some(), has_lease);
    }
}

#[test]
fn restore_waits_for_any_lease_that_the_previous_leader_may_have_had() {
    for (lease_reads, promise, due) in [(true, 0, 400), (false, 800, 800)] {
        let mut server = leader_with_promises(lease_reads, promise);
        server.tick_at(due - 1);
        assert_eq!(server.begin_restore(0), None);
        server.tick_at(due);
        assert!(matches!(server.outcomes[..], [Outcome::RestoreBegun { .. }]));
    }
}

#[test]
fn restore_leaves_half_of_the_indexes_unused() {
    let begin = |above| Scripted::leader().begin_restore(above).unwrap();
    assert!(matches!(begin((1 << 63) - 1), Outcome::RestoreBegun { .. }));
    assert_eq!(begin(1 << 63), Outcome::Refused(Refusal::RestoreFailed));
}

fn report_restore_stored(server: &mut Scripted) -> Option<Outcome> {
    server.ask(|request| Input::RestoreStored { request, last: EntryId::new(2, 3), size: Some(1) })
}

#[test]
fn former_leader_installs_no_snapshot_while_its_restore_is_on_disk() {
    let mut server = Scripted::leader();
    server.core.config.leader_lease_timeout = None;
    server.begin_restore(0);
    server.tick_at(450);
    assert_eq!(
        report_restore_stored(&mut server),
        Some(Outcome::Refused(Refusal::NotLeader { leader: None }))
    );
    assert_eq!(
        server.receive("b", Request::InstallSnapshot { term: Term(3), meta: marked_snapshot(2, 0, 9) }),
        None
    );
    assert_eq!(server.core.snapshot(), None);
}

#[test]
fn former_leader_remembers_match_indexes_unless_its_restore_is_uncommitted() {
    let remembered = |server: &mut Scripted| {
        server.heartbeat("c", server.core.term().0 + 1);
        server.core.expected_peer(&"b".into()).held.0
    };
    let mut server = Scripted::leader();
    assert_eq!(remembered(&mut server), 2);
    server.elect();
    server.small_mtu = &["b"];
    server.acknowledge(&["b"]);
    assert_eq!(remembered(&mut server), 2, "a term without a match does not lower it");

    let mut server = Scripted::leader();
    server.begin_restore(0);
    report_restore_stored(&mut server);
    assert_eq!(remembered(&mut server), 0);
}

#[test]
fn diverged_follower_is_expected_to_hold_nothing_until_it_has_an_entry_of_this_term() {
    let (mut server, id) = (Scripted::leader(), ServerId::from("b"));
    server.core.leader_mut().unwrap().followers.get_mut(&id).unwrap().divergence = Divergence::Recovering;
    assert_eq!(server.core.expected_peer(&id).held, LogIndex::ZERO);
    server.propose(1);
    server.acknowledge(&["b"]);
    assert_eq!(server.core.expected_peer(&id).held, LogIndex(3));
}

/// The time is 5300 ms, and `b` takes 300 ms for an append, so each phase of a transfer gets 600 ms.
fn leader_with_slow_follower() -> Scripted {
    let mut server = Scripted::leader();
    server.tick_at(5000);
    server.propose(1);
    server.tick_at(5300);
    server.acknowledge(&["b"]);
    server
}

#[test]
fn transfer_gives_a_slow_target_time_to_catch_up_and_to_vote() {
    for (caught_up_at, deadline) in [(5600, 6300), (6200, 6800)] {
        let mut server = leader_with_slow_follower();
        server.propose(1);
        server.transfer_to("b");
        server.tick_at(caught_up_at);
        server.acknowledge(&["b"]);
        assert_eq!(
            [deadline - 1, deadline].map(|at| server.tick_at(at).is_transferring_leadership()),
            [true, false]
        );
    }
}

#[test]
fn former_leader_gives_a_slow_successor_time_to_win() {
    let mut server = leader_with_slow_follower();
    server.now = Time::from_millis(5301);
    server.transfer_to("b");
    server.respond("b", Response::TimeoutNow);
    assert_eq!(server.view("b").contact, server.now);
    server.receive("b", Request::Vote { term: Term(3), last: server.core.last(), transfer: true });
    assert!(server.core.next_wake() >= server.now + millis(600 + 400));
}

#[test]
fn transfer_succeeds_only_if_the_notified_target_shows_the_next_term() {
    const LOST: Outcome = Outcome::Refused(Refusal::LeadershipLost);
    for (lag, from, outcome, reason) in [
        (0, "b", Outcome::Transferred, "transferred"),
        (0, "c", LOST, "transferred"),
        (1, "b", LOST, "higher term"),
        (1, "c", LOST, "higher term"),
    ] {
        let mut server = Scripted::leader();
        server.propose(lag);
        server.transfer_to("b");
        let response = Response::ReadIndex { term: Term(3), index: None };
        #[cfg(feature = "tokio")]
        assert_eq!(server.core.precedes_takeover(&from.into(), &response), (lag, from) == (0, "c"));
        server.step(Input::Response { from: from.into(), sequence: Sequence(1), response });
        assert_eq!(server.outcomes, [outcome]);
        assert!(server.core.take_step_down_reason().unwrap().contains(reason), "{lag} {from}");
    }
}

#[test]
fn stalled_state_machine_causes_one_transfer_and_sooner_on_a_new_leader() {
    for (applied, is_restoring, stalled) in
        [(1, false, Some(550)), (2, false, Some(1050)), (3, false, None), (1, true, None)]
    {
        let mut server = Scripted::leader();
        (server.core.config.disk_stall_limit, server.core.config.apply_stall_limit) =
            (millis(500), Some(millis(1000)));
        server.features = Features::APPLIED;
        server.propose(1);
        server.acknowledge(&["b"]);
        server.step(Input::Applied { index: LogIndex(applied) });
        if is_restoring {
            server.begin_restore(0);
        }
        server.events.clear();
        server.run_until(2000, &["b"]);
        assert_eq!(
            server.events,
            stalled.map(|it| Event::ApplyStalled { stalled: millis(it), to: "b".into() }).as_slice()
        );
    }
}
