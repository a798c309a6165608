//! The autopilot configuration and policy that all servers of a cluster share.

pub mod policy;

mod rules;
mod stored;
mod stored_policy;

pub use policy::Policy;
pub use rules::{ByRules, META_ZONE, PromoterKind, Rules};
pub use stored::{AutopilotSettings, TAG_BYTES_MAX, Versioned};
