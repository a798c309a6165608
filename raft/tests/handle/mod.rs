//! The `Raft` handle: its start and stop, limits, observers, statistics, config reloads, repair and recovery.

mod config_reload;
mod lifetime;
mod limits;
mod observers;
mod online_recovery;
mod peers;
mod rebuild;
mod recovery;
mod scripted;
mod startup;
mod status;
mod termination;
mod wrappers;
