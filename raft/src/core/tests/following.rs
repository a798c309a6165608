//! How a follower treats malformed, late and repeated requests, and what it reports.

use super::scripted::*;
use super::*;

#[test]
fn malformed_append_is_ignored() {
    for (prev, entries) in [
        ((4, 3), vec![]),
        ((2, u64::MAX), vec![entry(2, 0)]),
        ((2, 3), vec![entry(2, 5)]),
        ((2, 3), vec![entry(3, 4), entry(2, 5)]),
        ((2, 3), vec![entry(4, 4)]),
        ((0, 0), vec![entry(0, 1)]),
    ] {
        let mut server = Scripted::follower(&[2, 2], 0);
        assert_eq!(
            (server.append(3, prev, &entries), server.core.term()),
            (None, Term(2)),
            "{prev:?} {entries:?}"
        );
    }
}

#[test]
fn r02_repeated_append_changes_nothing_and_waits_for_no_later_write() {
    let mut server = Scripted::follower(&[2], 2);
    assert_eq!(server.append(2, (2, 2), &[entry(2, 3)]), Some((true, 3)));
    server.is_disk_stalled = true;
    assert_eq!(server.append(2, (2, 3), &[entry(2, 4)]), None);
    assert_eq!(server.append(2, (2, 2), &[entry(2, 3)]), Some((true, 4)));
    assert_eq!(Vec::from_iter(server.writes.iter().map(|write| write.commit)), [Some(LogIndex(2)), None]);
    assert!(server.commits.is_empty());
}

#[test]
fn r03_p14_compacted_entries_match_unless_their_term_differs() {
    for (prev, entries, response, conflict) in [
        ((2, 2), vec![entry(2, 3)], Some((true, 5)), None),
        ((2, 4), vec![entry(2, 5), entry(2, 6)], Some((true, 6)), None),
        ((1, 3), vec![], None, Some(5)),
        ((2, 3), vec![entry(3, 4)], None, Some(5)),
        ((3, 5), vec![], Some((false, 5)), Some(5)),
    ] {
        let mut server = Scripted::with_snapshot(marked_snapshot(2, 0, 5), 5);
        assert_eq!(
            (server.append(3, prev, &entries), server.core.conflict()),
            (response, conflict.map(LogIndex)),
            "{prev:?}"
        );
    }
}

#[test]
fn rejection_skips_all_terms_above_the_leaders_entry() {
    assert_eq!(Scripted::follower(&[2, 2, 3, 4, 4], 1).append(5, (2, 6), &[]), Some((false, 3)));
}

#[test]
fn full_log_replaces_entries_but_does_not_grow() {
    let mut server = Scripted::follower(&[2, 2], 2);
    server.core.config.log_bytes_max = 100;
    assert_eq!(server.append(3, (2, 2), &[entry(3, 3)]), Some((true, 3)));
    assert_eq!(server.append(3, (3, 3), &[entry(3, 4)]), None);
}

#[test]
fn follower_reports_its_start_and_whether_it_has_applied_and_synced() {
    let flags = |server: &Scripted| [Features::APPLIED, Features::SYNCED].map(|it| server.has_reported(it));
    let mut server = Scripted::follower(&[2, 2], 2);
    let response = server.heartbeat("b", 2).unwrap();
    assert_eq!(flags(&server), [false, true]);
    server.step(Input::Applied { index: LogIndex(2) });
    server.append(2, (2, 3), &[entry(2, 4)]);
    assert_eq!(flags(&server), [true, false]);

    let mut leader = Scripted::leader();
    leader.tick_at(50);
    leader.respond("b", response);
    assert_eq!(["b", "c"].map(|id| leader.view(id).start_index), [Some(LogIndex(3)), None]);
}

#[test]
fn mismatch_at_an_acknowledged_entry_starts_a_new_incarnation() {
    for (incarnation, matched, starts_over) in [(0, 3, true), (0, 2, false), (7, 3, false)] {
        let mut server = Scripted::follower(&[2, 2], 1);
        server.expected_peer =
            Some(ExpectedPeer::new(Incarnation(incarnation), LogIndex(matched), CLUSTER.0));
        server.append(3, (3, 3), &[]);
        assert_eq!(!server.core.incarnation().is_bootstrap(), starts_over);
    }
}

#[test]
fn only_the_current_leader_of_another_implementation_resets_the_incarnation() {
    for (term, incarnation) in [(2, 0), (3, 7)] {
        let hard_state = HardState { term: Term(term), voted_for: None, incarnation: Incarnation(7) };
        let mut server = Scripted::start(Persisted { hard_state, ..disk(three_voters(), &[2], 2) });
        server.expected_peer = None;
        server.append(2, (2, 2), &[]);
        assert_eq!(server.core.incarnation(), Incarnation(incarnation));
    }
}

#[test]
fn clock_that_stays_behind_is_reported_once() {
    let mut server = Scripted::follower(&[], 0);
    for millis in [100, 30, 40] {
        server.tick_at(millis);
    }
    assert_eq!(server.events, [Event::ClockWentBack { by: millis(70) }]);
}

#[test]
#[cfg(feature = "tokio")]
fn last_write_needs_a_new_commit_index_and_working_storage() {
    let mut server = Scripted::follower(&[2], 2);
    assert_eq!(server.core.final_write().unwrap().commit, Some(LogIndex(2)));
    assert_eq!(server.core.final_write(), None);
    let mut server = Scripted::follower(&[2], 2);
    server.step(Input::StorageFailed);
    assert_eq!(server.core.final_write(), None);
}

#[test]
#[should_panic(expected = "commit <= last")]
fn violated_invariant_stops_the_core() {
    let mut server = Scripted::follower(&[], 0);
    server.core.commit = LogIndex(2);
    server.step(Input::Tick);
}

/// A leader may step down in the middle of a step, so each of these checks the role for itself.
#[test]
fn follower_does_none_of_a_leaders_work() {
    let id = ServerId::from("z");
    Scripted::with_snapshot(marked_snapshot(2, 0, 5), 5).assert_ignores(|core| {
        core.check_quorum();
        core.run_leader_timers();
        core.start_read_round();
        core.send_read_round();
        core.finish_read_round(Sequence(1));
        core.finish_change();
        core.finish_restore();
        core.send_snapshot(&id);
        core.send_timeout_now(&id);
        assert!(
            !core.commit_stalled() && !core.resumes_snapshots(&id) && !core.is_unresponsive_nonvoter(&id)
        );
        assert_eq!((core.restore_due(), core.most_up_to_date_voter(|_| true)), (None, None));
    });
}
