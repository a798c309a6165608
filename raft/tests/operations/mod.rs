//! Operations that an operator or an embedding application performs on a running server.

mod backpressure;
mod leadership;
mod membership;
mod proposals;
mod restore;
mod snapshots;
mod staged_restore;
mod state_machine;

use raft::{Config, Raft};

use crate::support::{CommandRecorder, Stores, start_single};

/// Starts a single-voter cluster. Also returns its state machine.
async fn start(config: Config, stores: &Stores) -> (Raft, CommandRecorder) {
    let recorder = CommandRecorder::default();
    (start_single(stores.builder("a", recorder.clone()).config(config)).await, recorder)
}
