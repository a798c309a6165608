//! What a program holds: the `Autopilot` handle, the commands that it sends to the task, and their errors.

pub(super) mod autopilot;
pub(super) mod command;
pub(super) mod error;
mod operator;
