//! Complete servers over loopback TCP: elections, replication, snapshots and restarts on the same port.

use std::time::Duration;

use raft::Config;
use raft::transport::{TcpOptions, TcpTransport};

use crate::support::{
    RESTARTABLE_ADDRESS, Stores, TestServer, all_applied, bootstrap_all, propose_concurrently,
    wait_for_leader, wait_until,
};

async fn start(id: &'static str, address: &str, stores: Stores) -> TestServer {
    let config = Config {
        // A long timeout, so that late heartbeats on a busy machine cause no election.
        election_timeout: Duration::from_secs(5),
        // Keeps few entries before a snapshot, so that a restarted server needs the snapshot.
        snapshot_threshold: 500,
        trailing_logs: 10,
        ..Config::default()
    };
    let transport = TcpTransport::bind(address, TcpOptions::default()).await.unwrap();
    TestServer::start(id, stores, |builder| builder.config(config).transport(transport)).await
}

async fn propose(servers: &[TestServer], from: usize, to: usize) {
    propose_concurrently(servers, (from..to).map(|number| format!("{number:0>256}"))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tcp_cluster_replicates_and_catches_up_restarted_server() {
    let mut servers = Vec::new();
    for id in ["a", "b", "c"] {
        servers.push(start(id, RESTARTABLE_ADDRESS, Stores::default()).await);
    }
    bootstrap_all(&servers).await;
    propose(&servers, 0, 1000).await;
    wait_until("replication", || all_applied(&servers, 1000)).await;

    let stopped = servers.remove((wait_for_leader(&servers).await + 1) % 3);
    stopped.raft.shutdown().await;
    propose(&servers, 1000, 4000).await;
    servers.push(start(stopped.id, stopped.raft.address().as_str(), stopped.stores.clone()).await);
    propose(&servers, 4000, 4100).await;
    wait_until("catching up", || all_applied(&servers, 4100)).await;

    let old = wait_for_leader(&servers).await;
    servers[old].raft.transfer_leadership(None).await.unwrap();
    let is_new_leader =
        |server: &TestServer| server.id != servers[old].id && server.raft.current_metrics().ready;
    wait_until("the new leader", || servers.iter().any(is_new_leader)).await;
    propose(&servers, 4100, 4200).await;
    wait_until("replication by the new leader", || all_applied(&servers, 4200)).await;
    for server in &servers {
        server.raft.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_report_why_peer_is_unreachable() {
    let start = |id| start(id, RESTARTABLE_ADDRESS, Stores::default());
    let (server, other) = (start("a").await, start("b").await);
    let leader = &server.raft;
    bootstrap_all(std::slice::from_ref(&server)).await;
    let failure = |id: &str| leader.metrics().borrow().peers.get(&id.into())?.last_failure.clone();
    let add = async |id: &str, address: &str| {
        leader
            .add_nonvoter(id.into(), address.into(), None)
            .await
            .expect("adding an unreachable non-voter should succeed");
    };

    let stopped = start("gone").await;
    stopped.raft.shutdown().await;
    add("c", stopped.raft.address().as_str()).await;
    wait_until("a connection failure", || {
        failure("c").is_some_and(|reason| reason.contains("cannot reach 127.0.0."))
    })
    .await;
    add("d", other.raft.address().as_str()).await;
    wait_until("an id mismatch", || {
        failure("d").is_some_and(|reason| reason.contains("this is server b, not d"))
    })
    .await;
    // The same id with the right address.
    let late = start("d").await;
    add("d", late.raft.address().as_str()).await;
    wait_until("the failure to clear", || failure("d").is_none()).await;
    assert!(failure("c").is_some());
    for server in [&server, &other, &late] {
        server.raft.shutdown().await;
    }
}
