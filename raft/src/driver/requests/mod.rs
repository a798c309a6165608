//! Client requests that wait for the consensus core or the state machine, and their replies.

pub(super) mod pending;
pub(super) mod repair;
pub(super) mod replies;
pub(super) mod restore;
pub(super) mod waiters;
