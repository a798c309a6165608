//! Client requests that wait for the consensus core or the state machine, and their replies.

// Proposals that are in the log and wait for the state machine.
pub(super) mod pending;
// Requests to repair or recover a running server.
pub(super) mod repair;
// Reply channels for a single command or a whole batch.
pub(super) mod replies;
// Requests to restore a snapshot that a user supplied.
pub(super) mod restore;
// Requests that wait for the core's outcome.
pub(super) mod waiters;
