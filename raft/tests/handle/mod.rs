//! The `Raft` handle: event observers, statistics, config reloads, quorum recovery, and completion of every call.

mod config_reload;
mod observers;
mod recovery;
mod status;
mod termination;
