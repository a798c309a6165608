//! The replicated state: keys and values, sessions, the autopilot configuration and the autopilot ledger.
//!
//! The ledger is autopilot's state that survives a failover, such as health history and operator overrides.
//!
//! [`command`] defines the log entries, `state` applies them to `entries`, and [`transaction`] groups operations.
//! [`store`] holds the state machine and its read handle, `snapshot` encodes the state, and `backup` reads backups.
//! `session` holds sessions and locks, `session_command` their log entries, and `locking` applies those.
//! `deletions` tells blocking queries where keys were deleted.
//! `limits` holds the size limits, and `view` iterates over a prefix as of one point in time.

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
#[cfg(test)]
mod testing;
pub mod transaction;
mod view;

pub use crate::deprecated::kv::*;
pub use command::{AutopilotSettings, Command, LedgerVersion, Outcome};
pub use store::{Entry, KeptLedger, KvMachine, KvStore, Versioned};
pub use transaction::{Operation, TransactionOutcome};
pub(crate) use view::View;
