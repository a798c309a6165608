//! A side waits for an operator exactly while another, which no fence stops, is in use.

use super::*;

fn in_use(mut side: Side) -> Side {
    let write = Some(side.history.last().index);
    side.usage = Usage { last_write: write, recent_write: write, only_tasks_from: write.map(LogIndex::next) };
    side
}

fn meet(one: &Side, other: &Side, contact: Contact) -> [Side; 2] {
    let [mut one, mut other] = [one.clone(), other.clone()];
    for _ in 0..2 {
        one = one.after_meeting(&other, contact);
        other = other.after_meeting(&one, contact);
    }
    [one, other]
}

fn pairs() -> [[Side; 2]; 3] {
    [
        [original(10, true), recovered(true)],
        [original(10, true), recovered(false)],
        [branch(6, 15), branch(7, 15)],
    ]
}

#[test]
fn each_side_waits_if_the_other_is_in_use() {
    for [one, other] in pairs() {
        for uses in [[false, false], [true, false], [false, true], [true, true]] {
            let used = |side: &Side, is_used| if is_used { in_use(side.clone()) } else { side.clone() };
            let met = meet(&used(&one, uses[0]), &used(&other, uses[1]), Contact::new(false, true));
            assert_eq!(met.each_ref().map(Side::is_waiting), [uses[1], uses[0]], "{met:#?}");
        }
    }
}

#[test]
fn only_a_client_of_a_related_quorum_counts() {
    let used = in_use(recovered(true));
    let with = |usage| Side { usage, ..used.clone() };
    let stranger = Side::new(History::new(Some(ClusterId::bootstrapped(8 << 32)), EntryId::new(9, 99)), true);
    for (case, other, waits) in [
        ("release 0.1.6", with(Usage { only_tasks_from: None, ..used.usage }), true),
        ("a leader task", with(Usage { only_tasks_from: Some(LogIndex(11)), ..used.usage }), false),
        ("before its start", with(Usage { recent_write: None, ..used.usage }), false),
        ("before the split", with(Usage { recent_write: Some(LogIndex(10)), ..used.usage }), false),
        ("no quorum", Side { has_leader: false, ..used.clone() }, false),
        ("only undecided", Side { undecided: vec![ORIGIN], ..recovered(true) }, false),
        ("unrelated", in_use(stranger), false),
    ] {
        assert_eq!(
            original(10, true).after_meeting(&other, Contact::default()).is_waiting(),
            waits,
            "{case}"
        );
    }
}

#[test]
fn fence_of_the_table_makes_no_side_wait() {
    let [lost, recovered] = meet(&original(10, true), &in_use(recovered(false)), KNOWN);
    assert!(lost.fence().is_some() && lost.waits.is_empty() && !recovered.is_waiting());
}

#[test]
fn keep_ends_the_wait_without_the_other_side_and_for_good() {
    for [one, other] in pairs() {
        let [waiting, other] = meet(&in_use(one.clone()), &in_use(other), Contact::default());
        let member = one.clone().after_meeting(&waiting, Contact::default());
        assert!(member.is_waiting(), "a member learns it");
        // The member that has missed the choice brings no wait back.
        for side in meet(&waiting.kept(&[]), &member, Contact::default()) {
            assert!(!side.is_waiting(), "{side:#?}");
            let [kept, dropped] = meet(&side, &other, Contact::default());
            assert!(!kept.is_waiting() && kept.fence().is_none() && dropped.fence().is_some(), "{kept:#?}");
        }
    }
}

#[test]
fn later_recovery_of_the_kept_side_does_not_wait_for_the_dropped_one() {
    let kept = recovered(true).kept(&[original(10, true)]);
    let mut history = kept.history.clone();
    history.recover(EntryId::new(200, 12), Vec::new(), true);
    let later = Side { history: history.in_cluster(Some(ORIGIN.successor(0).successor(0))), ..kept };
    assert!(!later.after_meeting(&in_use(original(10, true)), Contact::default()).is_waiting());
}
