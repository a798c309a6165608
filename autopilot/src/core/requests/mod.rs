//! Stage 7: decides the requests of operators and applications.
//!
//! A driver makes a [`RequestSequence`], and carries out its operations until there is a response. After each operation,
//! the request's handler runs again from its top. It reads like blocking code: a `?` after a round, a probe or a change
//! returns to the driver if that is still to be done.

mod add;
mod departures;
pub(crate) mod handler;
mod operation;
mod overrides;
mod planned;
mod request;
mod sequence;
mod transfer;

pub use handler::Leader;
pub use operation::{Advice, Operation, Outcome, Question};
pub use request::{Caller, Request, Response};
pub use sequence::RequestSequence;

pub use crate::core::safety::gate::{JointPermit, Permit};
pub use crate::model::Change;

#[cfg(test)]
mod tests;
