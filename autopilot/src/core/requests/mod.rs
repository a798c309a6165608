//! Stage 8: decides the requests of operators and applications.
//!
//! A driver makes a [`RequestSequence`], and carries out its operations until there is a response. After each operation,
//! the request's handler runs again from its top. It reads like blocking code: a `?` after a round, a probe or a change
//! returns to the driver if that is still to be done.
//!
//! Each step of a request is decided on a fresh round, and passes the same last check of the quorum as an automatic step. Before
//! that, it meets fewer checks:
//!
//! * A pause stops only what autopilot does unasked.
//! * An alarm stops `apply`, `remove_dead_servers` and the approval of a stop. An addition, a removal or a transfer goes ahead,
//!   because it may be the remedy.
//! * `min_quorum`, the floor, the rate limits and the grace period guard against wrong failure detection. They apply to `apply`,
//!   but not to a server that the caller names. `remove_dead_servers` keeps only `min_quorum`, and so does the eviction of a
//!   running voter.
//! * Each request needs the ledger, except an `add_server` that evicts no member, and a transfer from a leader that cannot serve.
//! * `remove_server` and `leave` need a healthy quorum only of the new configuration.
//!
//! `safety/checklist.rs` has every change and every check, with the reason for each exemption.
//!
//! A request waits about 15 s for a new leader to read the ledger, and is then refused (`orders-unread`). A transfer without a
//! target goes ahead instead. Forced removals and transfers do not wait. A response that says who is a member needs a committed
//! configuration, and otherwise fails with `change-in-progress`.

#![allow(missing_docs, reason = "the remaining items are self-explanatory")]

mod add;
mod departures;
pub(crate) mod handler;
mod operation;
mod overrides;
mod planned;
mod request;
mod sequence;
mod stop;
mod transfer;

pub use add::{AddressHolder, address_holder};
pub use handler::Leader;
pub use operation::{Advice, Operation, Outcome, Question};
pub use request::{Caller, Request, Response};
pub use sequence::RequestSequence;
pub use stop::{StopAction, has_no_successor};

pub use crate::core::safety::gate::{JointPermit, Permit};
pub use crate::model::Change;

#[cfg(test)]
mod tests;
