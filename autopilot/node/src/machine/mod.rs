//! The replicated state: the application's state machine, of one of three kinds, and the node's own `control` state.
//!
//! A [`TypedState`] works on serde types, and a [`Raw`] one on bytes. For both, the node stores the control state. A
//! [`Controlled`] one works on bytes and stores the control state itself.
//!
//! # Stored formats
//! Each format is described in the module that writes it:
//!
//! | what | module |
//! |---|---|
//! | the kinds of log entries, the start of a snapshot, the checkpoint | `envelope` |
//! | a typed command and its response; its trailer; several commands in one entry | `entries`; `command_meta`; `packed` |
//! | a typed value, and the flag for a field that has its default | `codec`, `codec::msgpack` |
//! | a typed state in a snapshot, and its header | `in_memory`, `on_disk::rows`, `store` |
//! | the results of recent entries | `result_file` |
//! | a database's own records in the checkpoint | `on_disk::checkpoint` |
//! | control commands, a change of format, the scripts that ran, notes | `control`, `format_change`, `control::state`, `control::notes` |

pub mod control;

pub(crate) mod applier;
pub(crate) mod codec;
pub(crate) mod command_meta;
pub(crate) mod doubts;
pub(crate) mod entries;
pub(crate) mod envelope;
pub(crate) mod format_change;
pub(crate) mod in_memory;
pub(crate) mod migration;
pub(crate) mod on_disk;
pub(crate) mod packed;
pub(crate) mod progress;
pub(crate) mod result_file;
pub(crate) mod results;
pub(crate) mod settlement;
pub(crate) mod store;
pub(crate) mod typed;
pub(crate) mod work;

mod durable;
mod pauses;
mod replicated;
mod runs;

use std::io::{self, Read};
use std::sync::Arc;

pub use durable::{DatabaseResult, Durable, FailureKind, Rejection};
pub use on_disk::OnDisk;
pub use replicated::{CommandIndex, Context, Replicated};
pub use store::TypedState;

/// Marks a [`Node`](crate::Node) with a byte-level state machine, which the application reads through an `R`.
#[derive(Debug)]
pub struct Raw<R = ()>(pub(crate) R);

/// Marks a [`Node`](crate::Node) whose state machine holds the control state itself, and is read through an `R`.
#[derive(Debug)]
pub struct Controlled<R>(pub(crate) R);

/// Returns the format that a command requires. Fails if this version cannot decode it.
pub(crate) type CommandCheck = Arc<dyn Fn(&[u8]) -> io::Result<u32> + Send + Sync>;
/// Fails for a snapshot that this version cannot restore.
pub(crate) type SnapshotCheck = Arc<dyn Fn(&mut dyn Read) -> io::Result<()> + Send + Sync>;
