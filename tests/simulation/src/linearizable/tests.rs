//! Tests the linearizability checker on histories whose verdict is known: named anomalies, generated histories and
//! brute force.

mod anomalies;
mod generated;
mod naive;

use super::*;

use Action::{CompareAndSet, Delete, Get, Put};
use Output::{Done, Found, Swapped};

/// One operation on key 0.
fn op(client: u32, action: Action, invoked: u64, end: End) -> Operation {
    Operation { client, key: 0, action, invoked, end }
}

/// An operation on key 0 that returned.
fn returned(client: u32, action: Action, times: std::ops::RangeInclusive<u64>, output: Output) -> Operation {
    op(client, action, *times.start(), End::Returned(*times.end(), output))
}

fn assert_linearizable(history: &[Operation]) {
    assert_eq!(check(history, STEPS_MAX), Verdict::Linearizable, "{}", format_history(history));
}

fn assert_violation(history: &[Operation]) -> Violation {
    match check(history, STEPS_MAX) {
        Verdict::Violation(violation) => violation,
        verdict => panic!("{verdict:?}: {}", format_history(history)),
    }
}

fn format_history(history: &[Operation]) -> String {
    history.iter().map(|operation| format!("\n  {operation}")).collect()
}
