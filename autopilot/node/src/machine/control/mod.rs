//! The [`ControlState`], its commands and their encoding.
//!
//! The state is replicated in the application's log, so it survives a failover. A node wraps the application's state
//! machine to hold it. This module is needed only by a state machine that stores the control state itself, to keep its
//! own snapshot format: see [`Node::controlled_builder`](crate::Node::controlled_builder).

pub mod encoding;

pub(crate) mod fields;
pub(crate) mod notes;

mod client;
mod command;
mod state;
mod store;
mod stored;

pub use client::CONTROL_MARKER;
pub(crate) use client::Control;
pub use command::ControlCommand;
pub use encoding::{DecodeError, Outcome};
pub use fields::{KeptLedger, LEDGER_BYTES_MAX, LedgerVersion};
pub use state::{ControlState, KEPT_OUT_MAX};
pub use store::{ControlStore, StagedBackup, StateError};
