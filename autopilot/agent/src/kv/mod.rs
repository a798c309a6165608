//! The replicated state: keys and values, sessions, the autopilot configuration and the autopilot ledger.

pub(crate) mod backup;
pub mod command;
mod deletions;
mod entries;
pub(crate) mod format;
pub(crate) mod limits;
mod locking;
pub(crate) mod session;
pub(crate) mod session_command;
mod snapshot;
mod state;
pub mod store;
mod stored;
#[cfg(test)]
mod testing;
pub mod transaction;
mod view;
mod watches;

pub use command::{AutopilotSettings, Command, LedgerVersion, Outcome};
pub use store::{Entry, KeptLedger, KvMachine, KvStore, Versioned};
pub use transaction::{Operation, TransactionOutcome};
pub(crate) use view::View;
pub(crate) use watches::{Subscription, Topic};
