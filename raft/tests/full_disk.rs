//! A server with a full disk waits for space. It neither fails nor acknowledges writes.

use std::pin::pin;
use std::time::Duration;

use raft::Config;

use crate::support::storage::{disk, open_log};
use crate::support::{CommandRecorder, NEVER, memory_builder, start_single};

#[tokio::test(start_paused = true)]
async fn proposal_waits_for_disk_space() {
    let fs = disk();
    let recorder = CommandRecorder::default();
    let config = Config { disk_stall_limit: NEVER, ..Config::default() };
    let raft =
        start_single(memory_builder("a", recorder.clone()).config(config).log_store(open_log(&fs, 1 << 20)))
            .await;
    raft.propose("before").await.unwrap();

    fs.set_capacity(Some(fs.used()));
    let mut proposal = pin!(raft.propose("meanwhile"));
    let result = tokio::time::timeout(Duration::from_secs(1), proposal.as_mut()).await;
    assert!(result.is_err() && recorder.commands().len() == 1, "{result:?}");
    assert!(!raft.metrics().borrow().storage_failed);
    fs.set_capacity(None);
    proposal.await.expect("the proposal should succeed once there is space");
    assert_eq!(recorder.commands(), ["before", "meanwhile"]);

    // Shutdown does not wait for disk space.
    fs.set_capacity(Some(fs.used()));
    let mut proposal = pin!(raft.propose("never"));
    let _ = tokio::time::timeout(Duration::from_millis(500), proposal.as_mut()).await;
    raft.shutdown().await;
    proposal.await.expect_err("shutdown should fail the proposal");
}
