//! Checks whether a history of client operations is linearizable: whether a single copy of the data could have executed
//! them in some order that respects real time.
//!
//! This is the search of Wing and Gong, with the improvements of Lowe and of Horn and Kroening: each key is checked
//! separately (linearizability is local), and each combination of linearized operations and resulting value is visited
//! once. `search` lists further optimizations. The module needs only the standard library, so the simulator and the
//! tests with real processes share it.
//!
//! **Not checked.** Reads that may be stale, and the order in which one client sent its requests. For a client that
//! waits for each response, the timestamps imply that order.

pub mod history;
mod search;
mod shorten;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;

pub use history::{Action, End, Key, Operation, Output, Value};
pub use shorten::shorten;

/// The default step limit of a search, which takes a few seconds and a few hundred megabytes to reach.
pub const STEPS_MAX: u64 = 500_000;

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A valid order exists.
    Linearizable,
    /// No valid order exists.
    Violation(Violation),
    /// The search reached its step limit.
    Unknown {
        /// The key whose search reached the limit.
        key: Key,
    },
}

/// The longest partial linearization that was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The key whose history is not linearizable.
    pub key: Key,
    /// The number of completed operations that it linearizes.
    pub linearized: usize,
    /// The key's value after them.
    pub value: Option<Value>,
    /// The completed operations of which one must come next, although none can.
    pub stuck: Vec<Operation>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, linearized, value, stuck } = self;
        write!(f, "key {key}: at most {linearized} completed operations can be linearized; ")?;
        match value {
            Some(value) => write!(f, "after them the key holds {value}")?,
            None => f.write_str("after them the key is absent")?,
        }
        f.write_str(", and none of these can come next:")?;
        stuck.iter().try_for_each(|operation| write!(f, " [{operation}]"))
    }
}

/// Checks a history. `steps` limits the search of each key; [`STEPS_MAX`] suits most histories.
///
/// The operations may be given in any order. A read without a response is ignored, because it neither changes nor shows
/// anything. An output of the wrong kind (such as `true` for a read) is a violation, and so is a response that precedes
/// its invocation.
#[must_use]
pub fn check(history: &[Operation], steps: u64) -> Verdict {
    let keys: BTreeSet<Key> = history.iter().map(|operation| operation.key).collect();
    let mut verdict = Verdict::Linearizable;
    for key in keys {
        let of_key: Vec<&Operation> = history.iter().filter(|operation| operation.key == key).collect();
        match search::search(key, &of_key, steps) {
            Verdict::Linearizable => {}
            // Keep going: a violation on another key is more informative.
            unknown @ Verdict::Unknown { .. } => verdict = unknown,
            violation @ Verdict::Violation(_) => return violation,
        }
    }
    verdict
}
