//! The `Raft` handle: observers, statistics, tunables, recovery, and completion of every call.

mod config_reload;
mod observers;
mod recovery;
mod status;
mod termination;
