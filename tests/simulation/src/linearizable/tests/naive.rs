//! A brute-force linearizability checker that follows the definition. It tries every order of the completed operations
//! together with every subset of those whose outcome is unknown.

use super::*;
use crate::linearizable::history::{apply, is_valid_output};

/// Whether a short history of one key is linearizable.
pub(super) fn linearizable(history: &[Operation]) -> bool {
    let counted: Vec<&Operation> = history.iter().filter(|operation| operation.end != End::Refused).collect();
    let unknown: Vec<usize> = (0..counted.len()).filter(|n| counted[*n].end == End::Unknown).collect();
    (0..1_usize << unknown.len()).any(|left_out| {
        let left_out: Vec<usize> =
            (0..unknown.len()).filter(|bit| left_out >> bit & 1 == 1).map(|bit| unknown[bit]).collect();
        let included: Vec<&Operation> =
            (0..counted.len()).filter(|n| !left_out.contains(n)).map(|n| counted[n]).collect();
        has_valid_order(&mut Vec::new(), &included)
    })
}

/// Whether the prefix `ordered` can be extended to a valid order of all operations.
fn has_valid_order<'a>(ordered: &mut Vec<&'a Operation>, all: &[&'a Operation]) -> bool {
    if ordered.len() == all.len() {
        return respects_time(ordered) && outputs_are_valid(ordered);
    }
    for next in all {
        if !ordered.iter().any(|operation| std::ptr::eq(*operation, *next)) {
            ordered.push(next);
            let found = has_valid_order(ordered, all);
            ordered.pop();
            if found {
                return true;
            }
        }
    }
    false
}

fn respects_time(order: &[&Operation]) -> bool {
    (0..order.len()).all(|late| {
        (0..late).all(|early| order[late].returned_at().is_none_or(|end| end >= order[early].invoked))
    })
}

fn outputs_are_valid(order: &[&Operation]) -> bool {
    let mut current = None;
    order.iter().all(|operation| {
        let is_valid = match operation.end {
            End::Returned(_, output) => is_valid_output(operation.action, current, output),
            End::Refused | End::Unknown => true,
        };
        current = apply(operation.action, current);
        is_valid
    })
}
