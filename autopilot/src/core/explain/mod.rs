//! Stage 6: explanations, events and findings about a state and a plan.
//!
//! The reasons themselves, with their codes and sentences, are in `model::reason`.

pub(crate) mod blocked_by;
pub(crate) mod conditions;
pub(crate) mod events;
mod low_tolerance;
mod member_findings;
pub(crate) mod server;
