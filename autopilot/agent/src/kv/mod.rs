//! The replicated state: keys and values, the autopilot configuration, and what its last leader knew.
//!
//! [`command`] is what goes through the log, `state` applies it to the `entries`, and [`transaction`] groups operations.
//! [`store`] is what Raft drives and readers see, `snapshot` is its encoding, and `archived` reads that from a backup.

pub(crate) mod archived;
pub mod command;
mod entries;
mod limits;
mod snapshot;
mod state;
pub mod store;
#[cfg(test)]
mod testing;
pub mod transaction;
mod view;

pub use command::{AutopilotSettings, Command, Made, Outcome};
pub use store::{Entry, KeptLedger, KvMachine, KvStore, Versioned};
pub use transaction::{Operation, TransactionOutcome};
pub(crate) use view::View;
