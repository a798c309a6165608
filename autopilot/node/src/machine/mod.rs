//! The three kinds of state machine that a node runs.
//!
//! A typed one ([`Replicated`]) works on serde types, and a [`Raw`] one on bytes. For both, the node stores the control
//! state, which is autopilot's part of the replicated state. A [`Controlled`] one works on bytes and stores the control
//! state itself.

// The proposer's build id and the leader's time, which each command of a typed state machine carries.
pub(crate) mod command_meta;
// Wraps the application's state machine, adding client sessions and the control state.
pub(crate) mod envelope;
// Packs several commands into one log entry.
pub(crate) mod packed;
// The status of the state machine, which the rest of the server can read without locking the state.
pub(crate) mod progress;
// Adapts a `Replicated` state to Raft's byte-level state machine.
pub(crate) mod typed;

mod replicated;

use std::io::{self, Read};
use std::sync::Arc;

pub use replicated::{CommandIndex, Context, Replicated};

/// Marks a [`Node`](crate::Node) with a byte-level state machine, which the application reads through an `R`.
#[derive(Debug)]
pub struct Raw<R = ()>(pub(crate) R);

/// Marks a [`Node`](crate::Node) whose state machine holds the control state itself, and is read through an `R`.
#[derive(Debug)]
pub struct Controlled<R>(pub(crate) R);

/// Fails for a command that this version cannot apply.
pub(crate) type CommandCheck = Arc<dyn Fn(&[u8]) -> io::Result<()> + Send + Sync>;
/// Fails for a snapshot that this version cannot restore.
pub(crate) type SnapshotCheck = Arc<dyn Fn(&mut dyn Read) -> io::Result<()> + Send + Sync>;
