//! The handle of a running server, and what an application does with it.

pub(crate) mod leader_task;

mod handle;
mod typed;
mod waiting;

pub use handle::{Node, RunError};
