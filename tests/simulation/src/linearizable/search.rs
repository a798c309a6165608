//! The search for a linearization of one key's history.
//!
//! The order is built from the front. The candidates for the next position are the operations invoked before the
//! earliest return among those remaining. An operation with an unknown outcome may come at any time after its
//! invocation, or never. Four optimizations prune the search without missing a valid order:
//!
//! - Reads and failed compare-and-sets are linearized as soon as they are valid, because any order that has them later
//!   can also have them here.
//! - Of equal actions, only the one that returns first is tried, because they can swap places.
//! - Values that no output or condition mentions are merged, because no client can tell them apart.
//! - Each combination of linearized operations and resulting value is visited once.

use std::collections::BTreeSet;

use super::history::{Action, End, Key, Operation, Output, Value, apply, is_valid_output};
use super::{Verdict, Violation};

/// An operation that must or may be linearized.
#[derive(Clone, Copy, Debug)]
struct Step {
    action: Action,
    invoked: u64,
    /// Its return time and output; `None` for an unknown outcome.
    returned: Option<(u64, Output)>,
    /// Its position in the original history.
    original: usize,
}

/// A partial linearization.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Partial {
    /// A bit set of the linearized operations.
    linearized: Vec<u64>,
    current: Option<Value>,
    /// The first completed operation that is not linearized yet.
    first_pending: usize,
}

impl Partial {
    fn has(&self, step: usize) -> bool {
        self.linearized[step / 64] >> (step % 64) & 1 == 1
    }

    /// The operations from `first_pending` to `end` that are not linearized yet.
    fn pending(&self, end: usize) -> impl Iterator<Item = usize> {
        let mut next = self.first_pending;
        std::iter::from_fn(move || {
            while next < end {
                match (self.linearized[next / 64] >> (next % 64)).trailing_ones() {
                    0 => {
                        next += 1;
                        return Some(next - 1);
                    }
                    skipped => next += skipped as usize,
                }
            }
            None
        })
    }

    fn with(&self, step: usize, current: Option<Value>) -> Self {
        let mut next = self.clone();
        next.push(step, current);
        next
    }

    fn push(&mut self, step: usize, current: Option<Value>) {
        self.linearized[step / 64] |= 1 << (step % 64);
        self.current = current;
    }
}

struct Search {
    /// The completed operations, then those with an unknown outcome, each in order of invocation.
    steps: Vec<Step>,
    /// The number of completed operations, all of which must be linearized.
    completed: usize,
}

pub(super) fn search(key: Key, operations: &[&Operation], steps: u64) -> Verdict {
    let search = Search::new(operations);
    let mut visited = BTreeSet::new();
    let start =
        Partial { linearized: vec![0; search.steps.len().div_ceil(64)], current: None, first_pending: 0 };
    // Each partial linearization is paired with its last write.
    let mut stack = vec![(start.clone(), None)];
    let mut best = (start, None);
    while let Some((mut partial, last_write)) = stack.pop() {
        search.linearize_reads(&mut partial);
        if partial.first_pending == search.completed {
            return Verdict::Linearizable;
        }
        if visited.len() as u64 >= steps {
            return Verdict::Unknown { key };
        }
        if !visited.insert(partial.clone()) {
            continue;
        }
        if search.linearized_count(&partial) > search.linearized_count(&best.0) {
            best = (partial.clone(), last_write);
        }
        // The stack pops in reverse, so completed operations are tried before those with an unknown outcome.
        for step in search.next(&partial).into_iter().rev() {
            let current = apply(search.steps[step].action, partial.current);
            stack.push((partial.with(step, current), Some(step)));
        }
    }
    Verdict::Violation(search.violation(key, &best.0, best.1, operations))
}

impl Search {
    /// Merges all values that are never mentioned into the smallest such value.
    fn new(operations: &[&Operation]) -> Self {
        let distinguishable = mentioned(operations);
        let merged = (0..).zip(&distinguishable).find(|(n, value)| n != *value);
        let merged = merged.map_or(distinguishable.len() as u64, |(n, _)| n);
        let merge = |value| if distinguishable.contains(&value) { value } else { merged };
        let mut steps: Vec<Step> = operations
            .iter()
            .enumerate()
            .filter_map(|(original, operation)| {
                let action = match operation.action {
                    Action::Put(value) => Action::Put(merge(value)),
                    Action::CompareAndSet(expected, value) => Action::CompareAndSet(expected, merge(value)),
                    Action::Get | Action::Delete => operation.action,
                };
                let returned = match operation.end {
                    End::Returned(at, output) => Some((at, output)),
                    End::Unknown if action != Action::Get => None,
                    End::Unknown | End::Refused => return None,
                };
                Some(Step { action, invoked: operation.invoked, returned, original })
            })
            .collect();
        steps.sort_by_key(|step| (step.returned.is_none(), step.invoked));
        let completed = steps.iter().take_while(|step| step.returned.is_some()).count();
        Self { steps, completed }
    }

    fn linearized_count(&self, partial: &Partial) -> usize {
        let words = self.completed / 64;
        let whole: u32 = partial.linearized[..words].iter().map(|word| word.count_ones()).sum();
        whole as usize + (words * 64..self.completed).filter(|step| partial.has(*step)).count()
    }

    /// The latest invocation time of an operation that may come next.
    fn earliest_return(&self, partial: &Partial) -> u64 {
        let mut earliest_return = u64::MAX;
        for step in partial.pending(self.completed) {
            let Step { invoked, returned, .. } = self.steps[step];
            if invoked > earliest_return {
                break;
            }
            earliest_return = returned.map_or(earliest_return, |(at, _)| earliest_return.min(at));
        }
        earliest_return
    }

    /// The completed operations that may come next.
    fn completed_candidates(&self, partial: &Partial) -> Vec<usize> {
        let earliest_return = self.earliest_return(partial);
        let is_invoked = |step: &usize| self.steps[*step].invoked <= earliest_return;
        partial.pending(self.completed).take_while(is_invoked).collect()
    }

    /// Linearizes all valid operations that change nothing, repeatedly, since each may let another come next. A write
    /// of the current value is not one of them, because at a later position it may change something.
    fn linearize_reads(&self, partial: &mut Partial) {
        loop {
            let mut progressed = false;
            for step in self.completed_candidates(partial) {
                let Step { action, returned, .. } = self.steps[step];
                let Some((_, output)) = returned else { continue };
                let is_read_only = matches!((action, output), (Action::Get, _) | (_, Output::Swapped(false)));
                if is_read_only && is_valid_output(action, partial.current, output) {
                    partial.push(step, partial.current);
                    progressed = true;
                }
            }
            while partial.first_pending < self.completed && partial.has(partial.first_pending) {
                partial.first_pending += 1;
            }
            if !progressed {
                return;
            }
        }
    }

    /// The writes that may come next. One with an unknown outcome is included only if it changes the current value.
    fn next(&self, partial: &Partial) -> Vec<usize> {
        let earliest_return = self.earliest_return(partial);
        let mut returned = self.completed_candidates(partial);
        returned.sort_by_key(|step| self.steps[*step].returned.map(|(at, _)| at));
        let unknown = (self.completed..self.steps.len())
            .take_while(|step| self.steps[*step].invoked <= earliest_return)
            .filter(|step| !partial.has(*step));
        let mut tried = BTreeSet::new();
        let mut found = Vec::new();
        for step in returned.into_iter().chain(unknown) {
            let Step { action, returned, .. } = self.steps[step];
            let is_valid = match returned {
                Some((_, output)) => {
                    action != Action::Get && is_valid_output(action, partial.current, output)
                }
                None => apply(action, partial.current) != partial.current,
            };
            if is_valid && tried.insert(action) {
                found.push(step);
            }
        }
        found
    }

    fn violation(
        &self,
        key: Key,
        best: &Partial,
        last_write: Option<usize>,
        operations: &[&Operation],
    ) -> Violation {
        let stuck = self.completed_candidates(best);
        let original = |step: usize| operations[self.steps[step].original];
        // Report the original value, not the merged one.
        let value = last_write.and_then(|step| match original(step).action {
            Action::Put(value) | Action::CompareAndSet(_, value) => Some(value),
            Action::Get | Action::Delete => None,
        });
        Violation {
            key,
            linearized: self.linearized_count(best),
            value,
            stuck: stuck.into_iter().map(|step| original(step).clone()).collect(),
        }
    }
}

/// The values that some output or condition mentions.
fn mentioned(operations: &[&Operation]) -> BTreeSet<Value> {
    let found = operations.iter().filter_map(|operation| match operation.end {
        End::Returned(_, Output::Found(value)) => value,
        End::Returned(..) | End::Refused | End::Unknown => None,
    });
    let expected = operations.iter().filter_map(|operation| match operation.action {
        Action::CompareAndSet(expected, _) => expected,
        Action::Put(_) | Action::Get | Action::Delete => None,
    });
    found.chain(expected).collect()
}
