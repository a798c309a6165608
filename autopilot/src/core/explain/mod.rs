//! Stage 5: what operators are told about a state and a plan: explanations, events and findings.
//!
//! The reasons themselves, with their codes and sentences, are in `model::reason`.

pub(crate) mod blocked_by;
pub(crate) mod conditions;
pub(crate) mod events;
mod low_tolerance;
mod member_findings;
pub(crate) mod server;
