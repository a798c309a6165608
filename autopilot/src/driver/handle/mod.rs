//! What a program holds: the `Autopilot` handle, and the commands that it sends to the task.

pub(super) mod autopilot;
pub(super) mod command;
mod operator;
mod replay;
