//! Stage 2: what may never happen.
//!
//! A step must pass the quorum `checks` and the `limits` when it is planned, and the `gate` just before it is taken.
//! The `checklist` says which changes are exempt from which limit.

pub(crate) mod checklist;
pub(crate) mod checks;
pub(crate) mod gate;
mod guarantee;
pub(crate) mod limits;
pub(crate) mod listing;
pub(crate) mod probe;
pub(crate) mod probing;
pub(crate) mod safe_to_stop;
pub(crate) mod tolerance;
pub(crate) mod voter_count;

#[cfg(test)]
mod tests;
