//! What wakes a server, and what stops it.

use std::io;
use std::time::Duration;

use raft::core::SnapshotMeta;
use raft::internals::Repairs;
use raft::transport::{MemoryNetwork, Transport as _};
use raft::{ChangeError, Config, Executor, ProposeError, RepairError, RestoreError, SnapshotError};
use tokio::time::sleep;

use crate::support::logs::capture_thread;
use crate::support::{
    Cluster, Counter, HookedTransport, Stores, memory_builder, no_elections, start_single, wait_until,
};

#[tokio::test(start_paused = true)]
async fn weak_handle_does_not_keep_the_server_running() {
    let raft = start_single(memory_builder("a", Counter::default())).await;
    let (weak, mut leadership) = (raft.downgrade(), raft.leadership());
    assert!(raft.is_only_handle() && !weak.upgrade().unwrap().is_only_handle());
    drop(raft);
    assert!(weak.upgrade().is_none());
    sleep(Duration::from_millis(1)).await;
    assert_eq!([leadership.next().await, leadership.next().await], [None, None]);
}

#[tokio::test(start_paused = true)]
async fn debug_output_identifies_each_handle() {
    let builder = memory_builder("n7", Counter::default());
    assert!(format!("{builder:?}").contains("n7"));
    let raft = start_single(builder).await;
    assert!(format!("{raft:?}").contains("n7") && format!("{:?}", raft.downgrade()).contains("n7"));
    assert!(format!("{:?}", raft.leadership()).contains("Leader {"));
    assert!(format!("{:?}", raft.observe(|_| true)).contains("dropped: 0"));
    assert_eq!(format!("{:?}", Executor::default()), "Executor::threads");
}

#[tokio::test(start_paused = true)]
async fn calls_that_are_queued_at_a_stop_are_certainly_not_applied() {
    let raft = start_single(memory_builder("a", Counter::default())).await;
    let restore = raft.restore(SnapshotMeta::default(), io::empty());
    let (proposal, change, restore, ()) =
        tokio::join!(raft.propose("x"), raft.remove_server("b".into(), None), restore, raft.shutdown());
    assert_eq!((proposal, change), (Err(ProposeError::Stopped), Err(ChangeError::Stopped)));
    assert!(matches!(restore, Err(RestoreError::Stopped)));
    assert!(matches!(raft.side().await, Err(RepairError::Stopped)));
    assert!(matches!(Repairs(&raft).retake_snapshot().await, Err(SnapshotError::Stopped)));
}

#[tokio::test(start_paused = true)]
async fn server_stops_with_its_transport() {
    let transport = HookedTransport::new(&MemoryNetwork::new(), "a");
    let raft = start_single(memory_builder("a", Counter::default()).transport(transport.clone())).await;
    transport.shutdown();
    wait_until("the stop", || raft.stats().stopped).await;
}

#[tokio::test(start_paused = true)]
async fn removed_leader_stops_an_election_timeout_after_the_commit() {
    for is_committed in [true, false] {
        let cluster =
            Cluster::bootstrapped(&["a", "b"], Config { shutdown_on_remove: true, ..Config::default() })
                .await;
        let raft = &cluster["a"].raft;
        if !is_committed {
            cluster.stop("b").await;
        }
        let error = raft.remove_server("a".into(), None).await.err();
        assert_eq!(error, (!is_committed).then_some(ChangeError::OutcomeUnknown));
        for is_stopped in [false, is_committed] {
            sleep(Duration::from_millis(390)).await;
            assert_eq!(raft.stats().stopped, is_stopped);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn idle_server_writes_nothing_and_wakes_for_a_command_and_its_metrics() {
    let (stores, config) =
        (Stores::on_disk(), Config { heartbeat_interval: Duration::from_secs(10), ..no_elections() });
    let raft = start_single(stores.builder("a", Counter::default()).config(config)).await;
    let (disk, metrics, start) = (stores.disk.unwrap(), raft.metrics(), raft.now());
    let operations = disk.operations();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(disk.operations(), operations);
    let index = raft.propose("x").await.unwrap().id.index;
    assert_eq!(raft.now().since(start), Duration::from_secs(1));
    sleep(Duration::from_millis(21)).await;
    assert_eq!(metrics.borrow().applied_index, index);
}

#[tokio::test(start_paused = true)]
async fn full_disk_and_failed_disk_are_logged_once() {
    let (stores, logs) = (Stores::on_disk(), capture_thread());
    let raft = start_single(stores.builder("a", Counter::default())).await;
    let disk = stores.disk.unwrap();
    disk.set_capacity(Some(disk.used()));
    let proposal = raft.submit(vec![0; 100]).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    disk.set_capacity(None);
    proposal.applied().await.unwrap();
    disk.stop_after(Some(0));
    raft.propose("x").await.unwrap_err();
    let lines = logs.take();
    for text in ["retrying the write", "space is available again", "storage failed;"] {
        assert_eq!(lines.iter().filter(|line| line.contains(text)).count(), 1, "{text}: {lines:?}");
    }
}
