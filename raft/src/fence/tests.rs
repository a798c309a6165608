use raft_types::EntryId;

use super::*;

mod combinations;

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
    assert_eq!(outcome(&original, &recovered(true), lasting), [None, Some(Reason::Moved)]);
    assert_eq!(outcome(&original, &recovered(false), lasting), [None, None]);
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
    assert_eq!(outcome(&original(10, true), &copy, Contact::new(false, true)), [None, Some(Reason::Moved)]);
}
