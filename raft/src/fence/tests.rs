use raft_types::EntryId;

use super::*;

mod combinations;
mod in_use;
mod waits;

const ORIGIN: ClusterId = ClusterId::bootstrapped(7 << 32);
const KNOWN: Contact = Contact::new(true, false);

/// A cluster with 20 entries, of which server `a` is recorded to have stored `acknowledged`.
fn original(acknowledged: u64, has_leader: bool) -> Side {
    let mut history = History::default().in_cluster(Some(ORIGIN));
    for index in 1..=20 {
        history.append(EntryId::new(1, index), 5);
    }
    history.acknowledge(("a".into(), Incarnation::BOOTSTRAP, LogIndex(acknowledged)));
    Side::new(history, has_leader)
}

/// A cluster that was recovered on `a` from the first 10 entries.
fn recovered(moved: bool) -> Side {
    let mut history = original(0, false).history;
    history.truncate_after(EntryId::new(1, 10));
    history.recover(EntryId::new(100, 11), vec![("a".into(), Incarnation::BOOTSTRAP)], moved);
    Side::new(history.in_cluster(Some(ORIGIN.successor(0))), true)
}

/// Returns why each of the two is fenced after they have met.
fn outcome(one: &Side, other: &Side, contact: Contact) -> [Option<Reason>; 2] {
    let one = one.clone().after_meeting(other, contact);
    let other = other.clone().after_meeting(&one, contact);
    [one, other].map(|side| side.fence().map(|fence| fence.reason))
}

#[test]
fn original_continues_with_quorum_and_proof() {
    for acknowledged in [11, History::LEFT.0] {
        for (contact, moved) in [(KNOWN, true), (Contact::default(), true), (Contact::default(), false)] {
            assert_eq!(
                outcome(&original(acknowledged, true), &recovered(moved), contact),
                [None, Some(Reason::Copy)]
            );
        }
    }
}

#[test]
fn original_without_proof_yields_only_at_a_known_address() {
    let original = original(10, true);
    let lasting = Contact::new(false, true);
    assert_eq!(outcome(&original, &recovered(true), KNOWN), [Some(Reason::Recovered), None]);
    assert_eq!(outcome(&original, &recovered(true), Contact::default()), [None, None]);
    for moved in [true, false] {
        assert_eq!(outcome(&original, &recovered(moved), lasting), [None, None]);
        let later =
            outcome(&original.clone().after_meeting(&recovered(moved), lasting), &recovered(moved), KNOWN);
        assert_eq!(later, [(!moved).then_some(Reason::Recovered), None]);
    }
}

#[test]
fn server_that_yielded_alone_does_not_stop_a_quorum_with_proof() {
    let alone = original(11, false);
    assert_eq!(outcome(&alone, &recovered(true), KNOWN), [None, None]);
    let alone = alone.after_meeting(&recovered(true), Contact::new(true, true));
    assert!(alone.fence().is_some());
    assert_eq!(outcome(&original(11, true), &alone, Contact::default()), [None, None]);
}

#[test]
fn latest_choice_outranks_the_recovery_and_the_proof() {
    let first = original(10, true).after_meeting(&recovered(false), KNOWN).kept(&[]);
    assert_eq!(outcome(&first, &recovered(false), KNOWN), [None, Some(Reason::Chosen(1))]);
    let fenced = recovered(false).after_meeting(&first, KNOWN);
    let split = fenced.fence().and_then(|fence| fence.split.clone()).expect("a fence with a split");
    assert_eq!((split.at, split.fenced_entries, split.continuing_entries), (LogIndex(11), 1, 10));
    let second = fenced.kept(&[]);
    for side in [first, original(11, true)] {
        assert_eq!(outcome(&side, &second, KNOWN), [Some(Reason::Chosen(2)), None]);
    }
}

#[test]
fn unrelated_cluster_changes_nothing() {
    let stranger = Side::new(History::new(Some(ClusterId::bootstrapped(8 << 32)), EntryId::new(9, 9)), true);
    let original = original(10, true);
    let stranger = stranger.kept(std::slice::from_ref(&original));
    assert_eq!(outcome(&original, &stranger, Contact::new(true, true)), [None, None]);
}

#[test]
fn move_counts_in_any_recovery_since_the_split() {
    let mut history = recovered(false).history;
    history.recover(EntryId::new(200, 12), Vec::new(), true);
    let copy = Side::new(history.in_cluster(Some(ORIGIN.successor(0).successor(0))), true);
    let original = original(10, true).after_meeting(&copy, Contact::new(false, true));
    assert_eq!(original.undecided, Vec::from_iter(copy.history.cluster()));
}

/// A side with the original's cluster id and its first 10 entries, followed by entries with this mark through `last`.
fn branch(mark: u32, last: u64) -> Side {
    let mut history = original(0, true).history;
    history.truncate_after(EntryId::new(1, 10));
    (11..=last).for_each(|index| history.append(EntryId::new(2, index), mark));
    Side::new(history, true)
}

fn with_tail(side: Side, uncommitted: Option<u64>, conflict: Option<u64>) -> Side {
    Side { uncommitted, conflict: conflict.map(LogIndex), ..side }
}

#[test]
fn sides_have_a_common_origin_and_a_proven_difference() {
    let conflicting = |index| with_tail(branch(6, 15), None, Some(index));
    let unrelated = Side::new(History::new(Some(ClusterId::bootstrapped(8 << 32)), EntryId::new(9, 9)), true);
    for (one, other, are_sides) in [
        (branch(6, 15), recovered(false), true),
        (branch(6, 15), branch(7, 15), true),
        (branch(6, 15), branch(6, 20), false),
        (branch(6, 15), Side::new(branch(7, 15).history.tentative(true), true), false),
        (conflicting(15), branch(6, 20), false),
        (conflicting(16), branch(6, 20), true),
        (conflicting(16), Side::new(branch(6, 20).history, false), false),
        (conflicting(16), unrelated, false),
    ] {
        assert_eq!([one.is_relative(&other), other.is_relative(&one)], [are_sides; 2], "{one:?} {other:?}");
    }
}

#[test]
fn uncommitted_entries_put_a_side_ahead_only_if_it_has_a_conflict() {
    let other = with_tail(branch(6, 15), Some(1), None);
    for (last, uncommitted, conflict, is_ahead) in [
        (17, 0, None, true),
        (16, 0, None, false),
        (15, 2, None, false),
        (15, 2, Some(11), true),
        (15, 1, Some(11), false),
    ] {
        assert_eq!(
            with_tail(branch(6, last), Some(uncommitted), conflict).is_ahead_of(&other),
            is_ahead,
            "{last} {uncommitted}"
        );
    }
}

#[test]
fn side_has_no_unique_writes_only_if_its_log_is_known_to_end_before_the_split() {
    for (uncommitted, conflict, may_have) in
        [(Some(0), None, false), (Some(1), None, true), (None, None, true), (Some(0), Some(5), true)]
    {
        assert_eq!(
            with_tail(branch(6, 10), uncommitted, conflict).may_have_unique_writes(&recovered(false)),
            may_have
        );
    }
}

#[test]
fn only_a_later_generation_that_has_had_a_leader_replaces_a_cluster() {
    let leaderless =
        |uncommitted| Side { has_leader: false, uncommitted, ..recovered(false) }.replaces(ORIGIN);
    assert_eq!([None, Some(0), Some(1)].map(leaderless), [false, false, true]);
    let without_history = Side::new(History::new(Some(ORIGIN.successor(0)), EntryId::new(9, 9)), true);
    assert_eq!([ORIGIN, ORIGIN.successor(512)].map(|it| without_history.replaces(it)), [true, false]);
}

#[test]
fn original_does_not_yield_to_a_recovery_that_a_third_cluster_has_fenced() {
    for (continues, reason, yields) in
        [(ORIGIN, Reason::Moved, true), (ORIGIN.successor(512), Reason::Moved, false)]
    {
        let fences = vec![Fence { reason, ..Fence::recovered(ORIGIN.successor(0), continues) }];
        let side = original(10, true).after_meeting(&Side { fences, ..recovered(true) }, KNOWN);
        assert_eq!((side.fence().is_some(), side.fences.len()), (yields, yields.into()));
    }
}

#[test]
fn two_recoveries_that_have_both_moved_do_not_stop_each_other() {
    let sibling = Side::new(recovered(true).history.in_cluster(Some(ORIGIN.successor(512))), true);
    assert_eq!(sibling.after_meeting(&recovered(true), Contact::new(false, true)).fences, []);
}

#[test]
fn own_fence_outlasts_any_number_of_others() {
    let mut side = original(10, true).after_meeting(&recovered(false), KNOWN);
    for hash in 1..40 {
        Fence { reason: Reason::Copy, ..Fence::recovered(ORIGIN.successor(hash << 9), ORIGIN) }
            .merge_into(&mut side.fences, ORIGIN);
    }
    assert_eq!((side.fences.len(), side.fence().map(|it| it.reason)), (FENCES_MAX, Some(Reason::Recovered)));
}

#[test]
fn fences_change_at_the_first_meeting_only() {
    for other in [recovered(false), branch(7, 15).kept(&[branch(6, 15)])] {
        let met = branch(6, 15).after_meeting(&other, KNOWN);
        let longer = Side { history: branch(6, 20).history, ..met.clone() };
        assert!(
            !met.has_same_verdicts(&branch(6, 15))
                && met.has_same_verdicts(&longer.after_meeting(&other, KNOWN))
        );
        assert_eq!(
            Side::default().after_meeting(&met, KNOWN).kept(&[met]),
            Side::default(),
            "it has no cluster"
        );
    }
}

#[test]
fn later_choice_still_stops_the_sides_that_an_earlier_one_dropped() {
    let kept = branch(6, 15).kept(&[branch(7, 15)]).kept(&[branch(8, 15)]);
    let dropped = branch(7, 15).after_meeting(&kept, KNOWN);
    assert_eq!(dropped.fence().map(|it| it.reason), Some(Reason::Chosen(2)));
    let record = Record { fences: dropped.fences, choice: dropped.choice, ..Record::default() };
    assert_eq!(record.disputed_index(), Some(LogIndex(11)));
    #[cfg(feature = "tokio")]
    assert_eq!(record.for_new_data(), Record { choice: kept.choice, ..Record::default() });
}
