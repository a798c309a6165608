//! Complete servers over loopback TCP: elections, replication, snapshots and restarts on the same port.

use std::sync::Arc;
use std::time::Duration;

use raft::core::Role;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::{TcpOptions, TcpTransport};
use raft::{Config, Configuration, Raft, Server};

use crate::cluster_support::{Commands, Journal, KEPT_PORT};

struct Node {
    raft: Raft,
    commands: Commands,
    log: MemoryLog,
    snapshots: MemorySnapshots,
}

async fn start(id: &str, address: &str, log: MemoryLog, snapshots: MemorySnapshots) -> Node {
    let journal = Journal::default();
    let commands = Arc::clone(&journal.0);
    let config = Config {
        // A long timeout, so that late heartbeats on a busy machine cause no election.
        election_timeout: Duration::from_secs(5),
        // Keeps few entries before a snapshot, so that a restarted server needs the snapshot.
        snapshot_threshold: 500,
        trailing_logs: 10,
        ..Config::default()
    };
    let raft = Raft::builder(id, journal)
        .config(config)
        .log_store(log.clone())
        .snapshots(snapshots.clone())
        .transport(TcpTransport::bind(address, TcpOptions::default()).await.unwrap())
        .start()
        .await
        .unwrap();
    Node { raft, commands, log, snapshots }
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    for _ in 0..6000 {
        if holds() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("{what} did not come about");
}

fn leader(nodes: &[Node]) -> Option<usize> {
    nodes.iter().position(|node| {
        let metrics = node.raft.metrics().borrow().clone();
        metrics.role == Role::Leader && metrics.ready
    })
}

async fn propose(nodes: &[Node], from: usize, to: usize) {
    let leader = &nodes[leader(nodes).unwrap()].raft;
    let mut proposals = tokio::task::JoinSet::new();
    for number in from..to {
        let raft = leader.clone();
        proposals.spawn(async move { raft.propose(format!("{number:0>256}")).await });
    }
    while let Some(done) = proposals.join_next().await {
        done.unwrap().unwrap();
    }
}

fn all_have(nodes: &[Node], count: usize) -> bool {
    let lists: Vec<_> = nodes.iter().map(|n| n.commands.lock().unwrap().clone()).collect();
    lists.iter().all(|list| list.len() == count && *list == lists[0])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tcp_cluster_replicates_and_catches_up_restarted_server() {
    let mut nodes = Vec::new();
    for id in ["a", "b", "c"] {
        nodes.push(start(id, KEPT_PORT, MemoryLog::new(), MemorySnapshots::default()).await);
    }
    let servers =
        nodes.iter().map(|n| Server::voter(n.raft.id().clone(), n.raft.address().clone())).collect();
    nodes[0].raft.bootstrap(Configuration::new(servers)).await.unwrap();
    until("a leader", || leader(&nodes).is_some()).await;
    propose(&nodes, 0, 1000).await;
    until("replication", || all_have(&nodes, 1000)).await;

    let away = (leader(&nodes).unwrap() + 1) % 3;
    let stopped = nodes.remove(away);
    stopped.raft.shutdown().await;
    propose(&nodes, 1000, 4000).await;
    let (id, address) = (stopped.raft.id().to_string(), stopped.raft.address().to_string());
    let back = start(&id, &address, stopped.log.clone(), stopped.snapshots.clone()).await;
    nodes.push(back);
    until("a leader again", || leader(&nodes).is_some()).await;
    propose(&nodes, 4000, 4100).await;
    until("catching up", || all_have(&nodes, 4100)).await;

    let old = leader(&nodes).unwrap();
    nodes[old].raft.transfer_leadership(None).await.unwrap();
    until("the new leader", || leader(&nodes).is_some_and(|new| new != old)).await;
    propose(&nodes, 4100, 4200).await;
    until("replication by the new leader", || all_have(&nodes, 4200)).await;
    for node in &nodes {
        node.raft.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_report_why_peer_is_unreachable() {
    let start = |id| start(id, KEPT_PORT, MemoryLog::new(), MemorySnapshots::default());
    let (node, other) = (start("a").await, start("b").await);
    let leader = &node.raft;
    let founder = Server::voter(leader.id().clone(), leader.address().clone());
    leader.bootstrap(Configuration::new(vec![founder])).await.unwrap();
    until("a leader", || leader.metrics().borrow().ready).await;
    let failure = |id: &str| leader.metrics().borrow().peers.get(&id.into())?.last_failure.clone();
    let add = async |id: &str, address: &str| {
        leader
            .add_nonvoter(id.into(), address.into(), None)
            .await
            .expect("adding an unreachable non-voter should succeed");
    };

    let gone = start("gone").await;
    gone.raft.shutdown().await;
    add("c", gone.raft.address().as_str()).await;
    until("a connection failure", || failure("c").is_some_and(|why| why.contains("cannot reach 127.0.0.")))
        .await;
    add("d", other.raft.address().as_str()).await;
    until("an id mismatch", || failure("d").is_some_and(|why| why.contains("this is server b, not d"))).await;
    // The same id with the right address.
    let late = start("d").await;
    add("d", late.raft.address().as_str()).await;
    until("the failure to clear", || failure("d").is_none()).await;
    assert!(failure("c").is_some());
    for node in [&node, &other, &late] {
        node.raft.shutdown().await;
    }
}
