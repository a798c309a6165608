//! A server with a full disk waits for space. It neither fails nor acknowledges writes.

use std::pin::pin;
use std::time::Duration;

use raft::storage::MemorySnapshots;
use raft::transport::MemoryNetwork;
use raft::{Config, Configuration, Raft, Server};

use crate::cluster_support::{Journal, address};

#[tokio::test]
async fn proposal_waits_for_disk_space() {
    let fs = crate::storage_support::disk();
    let journal = Journal::default();
    let patient = Config { disk_stall_limit: Duration::from_secs(3600), ..Config::default() };
    let raft = Raft::builder("a", journal.clone())
        .config(patient)
        .log_store(crate::storage_support::log_on(&fs, 1 << 20))
        .snapshots(MemorySnapshots::default())
        .transport(MemoryNetwork::new().transport(address("a")))
        .start()
        .await
        .unwrap();
    raft.bootstrap(Configuration::new(vec![Server::voter("a", address("a"))])).await.unwrap();
    raft.metrics().wait_for(|metrics| metrics.ready).await.unwrap();
    raft.propose("before").await.unwrap();

    fs.set_capacity(Some(fs.used()));
    let mut proposal = pin!(raft.propose("meanwhile"));
    let waited = tokio::time::timeout(Duration::from_secs(1), proposal.as_mut()).await;
    assert!(waited.is_err() && journal.0.lock().unwrap().len() == 1, "{waited:?}");
    assert!(!raft.metrics().borrow().storage_failed);
    fs.set_capacity(None);
    proposal.await.expect("the proposal should succeed once there is space");
    assert_eq!(*journal.0.lock().unwrap(), ["before", "meanwhile"]);

    // Shutdown does not wait for disk space.
    fs.set_capacity(Some(fs.used()));
    let mut proposal = pin!(raft.propose("never"));
    let _ = tokio::time::timeout(Duration::from_millis(500), proposal.as_mut()).await;
    raft.shutdown().await;
    proposal.await.expect_err("shutdown should fail the proposal");
}
