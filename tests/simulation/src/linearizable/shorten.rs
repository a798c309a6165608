//! Shortens a non-linearizable history until it is readable.

use super::history::{Action, End, Operation, Output};
use super::{Verdict, check};

/// A shorter history with the same violation, or the given one if it has none. The result covers only the violating
/// key, ends at the first invalid output, and omits unnecessary operations. `steps` limits each check's search.
///
/// This is sound because each reduction keeps a linearizable history linearizable: truncating it (operations in
/// progress get an unknown outcome), removing an operation that changes nothing, and removing a write whose value no
/// output or condition mentions, provided that no compare-and-set failed.
#[must_use]
pub fn shorten(history: &[Operation], steps: u64) -> Vec<Operation> {
    let Verdict::Violation(violation) = check(history, steps) else { return history.to_vec() };
    let violates = |history: &[Operation]| matches!(check(history, steps), Verdict::Violation(_));
    let mut short: Vec<Operation> =
        history.iter().filter(|operation| operation.key == violation.key).cloned().collect();
    let mut ends: Vec<u64> = short.iter().filter_map(Operation::returned_at).collect();
    ends.sort_unstable();
    // Truncating never adds a violation, so a binary search finds the first invalid output.
    let first_invalid = ends.partition_point(|end| !violates(&truncate(&short, *end)));
    if let Some(truncated) =
        ends.get(first_invalid).map(|end| truncate(&short, *end)).filter(|truncated| violates(truncated))
    {
        short = truncated;
    }
    short.sort_by_key(|operation| operation.invoked);
    let mut previous_len = usize::MAX;
    while short.len() < previous_len {
        previous_len = short.len();
        for at in (0..previous_len).rev() {
            if is_removable(&short, at) {
                let mut without = short.clone();
                without.remove(at);
                if violates(&without) {
                    short = without;
                }
            }
        }
    }
    short
}

/// Whether removing this operation keeps a linearizable history linearizable.
fn is_removable(history: &[Operation], at: usize) -> bool {
    let written = match history[at].action {
        _ if history[at].changes_nothing() => return true,
        Action::Put(value) | Action::CompareAndSet(_, value) => Some(value),
        Action::Get | Action::Delete => None,
    };
    !history.iter().any(|operation| match (operation.action, operation.end) {
        (_, End::Returned(_, Output::Swapped(false))) => true,
        (Action::CompareAndSet(expected, _), _) => expected == written,
        (_, End::Returned(_, Output::Found(found))) => found == written,
        _ => false,
    })
}

/// The history as of this time.
fn truncate(history: &[Operation], time: u64) -> Vec<Operation> {
    let invoked = history.iter().filter(|operation| operation.invoked <= time);
    invoked
        .map(|operation| {
            let in_progress = operation.returned_at().is_some_and(|at| at > time);
            Operation { end: if in_progress { End::Unknown } else { operation.end }, ..operation.clone() }
        })
        .collect()
}
