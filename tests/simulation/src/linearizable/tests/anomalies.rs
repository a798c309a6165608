//! Handwritten histories: named anomalies, and valid histories that only look like anomalies.

use super::*;

#[test]
fn stale_read() {
    let history = [
        returned(1, Put(1), 0..=1, Done),
        returned(1, Put(2), 2..=3, Done),
        returned(2, Get, 4..=5, Found(Some(1))),
    ];
    let violation = assert_violation(&history);
    assert_eq!((violation.key, violation.linearized, violation.value), (0, 2, Some(2)));
    assert_eq!(violation.stuck, [history[2].clone()]);
    let message = violation.to_string();
    assert!(message.contains("4..5 client 2 key 0 get: 1"), "{message}");
}

#[test]
fn two_successful_cas_on_one_value() {
    assert_violation(&[
        returned(1, Put(1), 0..=1, Done),
        returned(1, CompareAndSet(Some(1), 2), 2..=10, Swapped(true)),
        returned(2, CompareAndSet(Some(1), 3), 2..=10, Swapped(true)),
    ]);
    assert_violation(&[
        returned(1, CompareAndSet(None, 2), 2..=10, Swapped(true)),
        returned(2, CompareAndSet(None, 3), 2..=10, Swapped(true)),
    ]);
}

#[test]
fn cas_fails_despite_matching_value() {
    assert_violation(&[
        returned(1, Put(1), 0..=1, Done),
        returned(2, CompareAndSet(Some(1), 2), 2..=3, Swapped(false)),
    ]);
}

#[test]
fn dirty_read_of_a_refused_write() {
    assert_violation(&[op(1, Put(1), 0, End::Refused), returned(2, Get, 1..=2, Found(Some(1)))]);
    assert_violation(&[
        returned(1, Put(1), 0..=1, Done),
        returned(1, CompareAndSet(Some(7), 2), 2..=3, Swapped(false)),
        returned(2, Get, 4..=5, Found(Some(2))),
    ]);
}

#[test]
fn non_monotonic_reads_of_one_client() {
    assert_violation(&[
        returned(1, Put(1), 0..=1, Done),
        returned(1, Put(2), 2..=10, Done),
        returned(2, Get, 3..=4, Found(Some(2))),
        returned(2, Get, 5..=6, Found(Some(1))),
    ]);
}

#[test]
fn value_resurrected_after_a_deletion() {
    assert_violation(&[
        returned(1, Put(1), 0..=1, Done),
        returned(1, Delete, 2..=3, Done),
        returned(2, Get, 4..=5, Found(None)),
        returned(2, Get, 6..=7, Found(Some(1))),
    ]);
}

#[test]
fn unknown_write_applied_twice() {
    assert_violation(&[
        op(1, Put(1), 0, End::Unknown),
        returned(2, Get, 1..=2, Found(Some(1))),
        returned(2, Put(2), 3..=4, Done),
        returned(2, Get, 5..=6, Found(Some(1))),
        returned(2, Get, 7..=8, Found(Some(1))),
        returned(3, Put(3), 9..=10, Done),
        returned(2, Get, 11..=12, Found(Some(1))),
    ]);
    assert_violation(&[
        op(1, CompareAndSet(None, 1), 0, End::Unknown),
        returned(2, Get, 1..=2, Found(Some(1))),
        returned(2, Delete, 3..=4, Done),
        returned(2, Get, 5..=6, Found(Some(1))),
    ]);
}

#[test]
fn impossible_outputs_are_violations() {
    assert_violation(&[returned(1, Put(1), 0..=1, Swapped(true))]);
    assert_violation(&[returned(1, Get, 0..=1, Done)]);
    assert_violation(&[op(1, Put(1), 5, End::Returned(4, Done))]);
}

#[test]
fn violation_names_the_violating_key() {
    let mut history = vec![returned(1, Put(1), 0..=1, Done), returned(1, Get, 2..=3, Found(Some(1)))];
    history.push(Operation { key: 9, ..returned(1, Get, 4..=5, Found(Some(1))) });
    assert_eq!(assert_violation(&history).key, 9);
}

#[test]
fn history_without_responses_is_linearizable() {
    assert_linearizable(&[]);
    assert_linearizable(&[
        op(1, Put(1), 0, End::Unknown),
        op(1, Get, 1, End::Unknown),
        op(2, Put(2), 3, End::Refused),
    ]);
}

#[test]
fn write_of_current_value_may_be_linearized_later() {
    assert_linearizable(&[
        returned(1, Delete, 0..=9, Done),
        returned(2, Put(1), 0..=9, Done),
        returned(3, Get, 10..=11, Found(None)),
    ]);
    assert_linearizable(&[
        returned(1, Put(1), 0..=1, Done),
        returned(1, Put(1), 2..=9, Done),
        returned(2, Put(2), 2..=9, Done),
        returned(3, Get, 10..=11, Found(Some(1))),
    ]);
}

#[test]
fn touching_intervals_are_concurrent() {
    assert_linearizable(&[returned(1, Put(1), 0..=5, Done), returned(2, Get, 5..=6, Found(None))]);
}

#[test]
fn unknown_write_may_apply_late_or_never() {
    let unknown = op(1, Put(1), 0, End::Unknown);
    let second = returned(2, Put(2), 10..=11, Done);
    assert_linearizable(&[unknown.clone(), second.clone(), returned(2, Get, 12..=13, Found(Some(2)))]);
    assert_linearizable(&[
        unknown,
        second,
        returned(2, Get, 12..=13, Found(Some(2))),
        returned(2, Get, 14..=15, Found(Some(1))),
    ]);
}

#[test]
fn unread_unknown_write_can_explain_a_failed_cas() {
    let failed = returned(2, CompareAndSet(Some(1), 3), 4..=5, Swapped(false));
    assert_linearizable(&[returned(1, Put(1), 0..=1, Done), op(1, Put(2), 2, End::Unknown), failed.clone()]);
    assert_linearizable(&[returned(1, Put(1), 0..=1, Done), op(1, Delete, 2, End::Unknown), failed.clone()]);
    // One of two equivalent writes is enough, even if the other is invoked too late.
    assert_linearizable(&[
        returned(1, Put(1), 0..=1, Done),
        op(1, Put(2), 2, End::Unknown),
        failed,
        op(4, Put(9), 30, End::Unknown),
    ]);
}

#[test]
fn unknown_cas_succeeds_only_on_its_expected_value() {
    let unknown = op(1, CompareAndSet(Some(1), 2), 0, End::Unknown);
    assert_linearizable(&[
        unknown.clone(),
        returned(2, Put(1), 1..=2, Done),
        returned(2, Get, 3..=4, Found(Some(2))),
    ]);
    assert_violation(&[unknown, returned(2, Put(5), 1..=2, Done), returned(2, Get, 3..=4, Found(Some(2)))]);
}

#[test]
fn chain_of_concurrent_cas_has_one_order() {
    let mut history: Vec<Operation> = (0..40)
        .map(|n| returned(1, CompareAndSet(Some(n), n + 1), 10 - n % 7..=1000 + n % 5, Swapped(true)))
        .collect();
    history.push(returned(1, Put(0), 0..=1000, Done));
    history.push(returned(2, Get, 2000..=2001, Found(Some(40))));
    assert_linearizable(&history);
    history.push(returned(2, Get, 2002..=2003, Found(Some(39))));
    assert_eq!(assert_violation(&history).linearized, 42);
}

#[test]
fn many_unread_concurrent_writes_stay_within_the_limit() {
    let mut history: Vec<Operation> = (1..400).map(|n| returned(1, Put(n), n..=n + 1000, Done)).collect();
    history.extend((1000..1200).map(|n| op(2, Put(n), n - 900, End::Unknown)));
    history.push(returned(3, Get, 3000..=3001, Found(Some(7))));
    assert_linearizable(&history);
    history.push(returned(3, Get, 3002..=3003, Found(Some(8))));
    history.push(returned(3, Get, 3004..=3005, Found(Some(7))));
    assert_violation(&history);
}

#[test]
fn search_stops_at_the_step_limit() {
    // Concurrent writes that are all read, and one read that no order explains.
    let mut history: Vec<Operation> = (1..=16).map(|n| returned(1, Put(n), 0..=1000, Done)).collect();
    history.extend((1..=16).map(|n| returned(2, Get, 0..=1000, Found(Some(n)))));
    history.push(returned(3, Get, 2000..=2001, Found(Some(99))));
    assert_eq!(check(&history, 100), Verdict::Unknown { key: 0 });
    let other_key = Operation { key: 1, ..returned(1, Get, 0..=1, Found(Some(1))) };
    history.push(other_key);
    let Verdict::Violation(violation) = check(&history, 100) else { panic!("expected a violation on key 1") };
    assert_eq!(violation.key, 1);
}

#[test]
fn shorten_keeps_only_the_relevant_operations() {
    let mut history: Vec<Operation> = Vec::new();
    for n in 0..50 {
        let at = n * 10;
        history.push(returned(1, Put(n), at..=at + 3, Done));
        history.push(returned(2, Get, at + 4..=at + 5, Found(Some(n))));
        history.push(Operation { key: 1, ..returned(3, Put(n), at..=at + 3, Done) });
    }
    let stale = returned(2, Get, 206..=207, Found(Some(3)));
    history.push(stale.clone());
    let short = shorten(&history, STEPS_MAX);
    assert!(matches!(check(&short, STEPS_MAX), Verdict::Violation(_)));
    assert_eq!(short.len(), 3, "{}", format_history(&short));
    assert!(short.contains(&stale) && short[0].action == Put(3) && short[0].key == 0);
    let valid = &history[..history.len() - 1];
    assert_eq!(shorten(valid, STEPS_MAX), valid);
}
