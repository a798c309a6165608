//! Operations that an operator or an embedding application performs on a running server.

mod backpressure;
mod leadership;
mod membership;
mod proposals;
mod restore;
mod snapshots;
mod state_machine;

use std::time::Duration;

use raft::storage::{LogStore, SnapshotStore};
use raft::{Config, Raft, Role};

use crate::support::{
    Cluster, CommandRecorder, Gate, TestServer, memory_builder, start_single, with_timeout,
};

fn follower(cluster: &Cluster) -> &TestServer {
    cluster.servers.iter().find(|server| server.raft.stats().role == Role::Follower).unwrap()
}

/// Starts a single-voter cluster on the given stores. Also returns its state machine and that machine's `apply_gate`.
async fn start_with_stores(
    config: Config,
    log: impl LogStore,
    snapshots: impl SnapshotStore,
) -> (Raft, CommandRecorder, Gate) {
    let recorder = CommandRecorder::default();
    let builder = memory_builder("a", recorder.clone()).config(config).log_store(log).snapshots(snapshots);
    (start_single(builder).await, recorder.clone(), recorder.apply_gate)
}

async fn propose_until_accepted(raft: &Raft, command: &'static str) {
    let retry = async {
        while raft.propose(command).await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    with_timeout("a successful proposal", retry).await;
}
