//! The decisions that replace a server's data: verification, quarantine, rebuild, rejoin and recovery.
//!
//! It reads no clock and does no I/O. `autopilot-node` and the simulators drive it.

#![allow(missing_docs, reason = "the remaining items are self-explanatory")]

pub mod agreement;
mod blocked;
mod builds;
mod doubt;
mod machine;
pub mod plan;
mod rebuild;
mod rejoin;
mod sources;
#[cfg(test)]
mod tests;
mod verdict;

pub use blocked::Blocked;
pub use builds::Builds;
pub use doubt::{Decision, Doubt, DoubtKind, Inquiry, MemberResult, Statement};
pub use machine::{Change, Effect, MemberCondition, Record, Repair, View};
pub use rebuild::{RebuildPlan, RebuildStep};
pub use rejoin::{Rejoin, RejoinAttempts, RejoinStep};
pub use sources::{Failure, PATIENCE_MAX, Sources};
pub use verdict::{Comparison, Verdict};

pub use crate::recovery::remains::Remains;
