//! What an application calls: the builder, the handle of a running server, and a node as a whole process.

#[cfg(feature = "cli")]
pub mod process;

pub(crate) mod builder;
pub(crate) mod leader_task;

mod handle;
mod typed;
mod waiting;
pub(crate) mod watches;

pub use handle::{Node, RunError};
