//! Handles the commands of handles, one at a time and between two updates.

mod changes;
mod dispatch;
mod queries;
