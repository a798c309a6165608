//! What this project's own packages and tests share. It has no stable API: any release may change it.

pub use crate::core::control::ledger::Takeover;
pub use crate::core::control::loops::{Operation, Outcome, Published, Sequence};
pub use crate::core::control::run::{Gathered, Run, Trigger, all_responded, expected};
pub use crate::core::explain::conditions::Conditions;
pub use crate::core::explain::server::explain;
pub use crate::core::reconcile::add::{AddPlan, AddRefusal, check_evictions, plan_add};
pub use crate::core::reconcile::departure::Departure;
pub use crate::core::reconcile::successor::successors;
pub use crate::core::safety::gate::Purpose;
pub use crate::core::safety::probe::Probe;
pub use crate::core::safety::probing::Probing;
pub use crate::core::safety::safe_to_stop::safe_to_stop;
pub use crate::model::duration_text;

pub mod requests {
    pub use crate::core::requests::*;
}
