//! Complete servers over loopback TCP: elections, replication, snapshots and restarts on the same port.

use raft::Config;
use raft::transport::SendError;

use crate::support::{
    ClosedPort, Cluster, Stores, all_applied, no_elections, propose_concurrently, tcp_options, wait_until,
};

async fn propose(cluster: &Cluster, from: usize, to: usize) {
    propose_concurrently(&cluster.servers, (from..to).map(|number| format!("{number:0>256}"))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tcp_cluster_replicates_and_catches_up_restarted_server() {
    // Keeps few entries before a snapshot, so that a restarted server needs the snapshot.
    let config = Config { snapshot_threshold: 500, trailing_logs: 10, ..no_elections() };
    let mut cluster = Cluster::over_tcp(config, tcp_options()).with_voters(&["a", "b", "c"]).await;
    propose(&cluster, 0, 1000).await;
    wait_until("replication", || all_applied(&cluster.servers, 1000)).await;

    cluster.stop("b").await;
    propose(&cluster, 1000, 4000).await;
    cluster.restart("b").await;
    propose(&cluster, 4000, 4100).await;
    wait_until("catching up", || all_applied(&cluster.servers, 4100)).await;

    cluster["a"].raft.transfer_leadership(Some("c".into())).await.unwrap();
    assert_eq!(cluster.leader().await.id, "c");
    propose(&cluster, 4100, 4200).await;
    wait_until("replication by the new leader", || all_applied(&cluster.servers, 4200)).await;
    cluster.shutdown().await;
}

/// The metrics have only the text of the failure.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_report_why_peer_is_unreachable() {
    let cluster = Cluster::over_tcp(no_elections(), tcp_options()).with_voters(&["a"]).await;
    let other = cluster.start("b", Stores::default()).await;
    let leader = &cluster["a"].raft;
    let failure = |id: &str| leader.metrics().borrow().peers.get(&id.into())?.last_failure.clone();
    let add = async |id: &str, address: &str| {
        leader
            .add_nonvoter(id.into(), address.into(), None)
            .await
            .expect("adding an unreachable non-voter should succeed");
    };

    let closed = ClosedPort::new();
    add("c", closed.address().as_str()).await;
    let unreachable = format!("cannot reach {}", closed.address());
    wait_until("a connection failure", || {
        failure("c").is_some_and(|reason| reason.starts_with(&unreachable))
    })
    .await;
    add("d", other.raft.address().as_str()).await;
    let mismatch = SendError::Refused("this is server b, not d".to_owned()).to_string();
    wait_until("an id mismatch", || failure("d").as_deref() == Some(&mismatch)).await;
    // The same id with the right address.
    let late = cluster.start("d", Stores::default()).await;
    add("d", late.raft.address().as_str()).await;
    wait_until("the failure to clear", || failure("d").is_none()).await;
    assert!(failure("c").is_some());
}
