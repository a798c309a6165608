//! The control state: autopilot's configuration and ledger, and the servers that an operator removed.
//!
//! It is replicated in the application's log, so cordons and tombstones survive a failover. A node wraps the application's
//! state machine to hold it. Only a state machine that holds it itself, to keep its own snapshot format, needs this module:
//! see [`Node::controlled_builder`](crate::Node::controlled_builder).
//!
//! The ledger is autopilot's state that survives a failover, such as health history and operator overrides.

#[doc(hidden)]
pub mod encoding;

mod client;
mod command;
mod state;
mod store;

pub use crate::deprecated::control::*;
pub(crate) use client::{CONTROL_MARKER, Control};
pub use command::{ControlCommand, KeptLedger, LEDGER_BYTES_MAX, LedgerVersion};
pub use encoding::{DecodeError, Outcome};
pub use state::{ControlState, KEPT_OUT_MAX};
pub use store::{ControlStore, StagedBackup, StateError};
