//! The handle of a running server, and what an application does with it. `typed` has the methods for a state machine
//! with serde types.

// Runs an application's task while its server leads.
pub(crate) mod leader_task;

mod handle;
mod typed;
// The methods that wait for the cluster or for the local state.
mod waiting;

pub use handle::{Node, RunError};
