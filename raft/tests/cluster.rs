//! Complete servers, including the driver, with an in-memory network and stores.

use std::time::Duration;

use raft::storage::{MemoryLog, MemorySnapshots};
use raft::{
    BootstrapError, ChangeError, Config, Configuration, Leadership, ProposeError, ReadError, Server,
    ServerId, SnapshotError, TransferError,
};

use crate::cluster_support::{Cluster, Node, address, lines, text};

#[tokio::test]
async fn commands_replicate_in_order_and_survive_restarts() {
    let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    for n in 0..20 {
        let applied = cluster.leader().await.raft.propose(format!("command {n}")).await.unwrap();
        assert_eq!(text(&applied.response), n.to_string());
    }
    let expected: Vec<String> = (0..20).map(|n| format!("command {n}")).collect();
    cluster.wait_for("replication", |node| lines(node) == expected).await;
    for position in 0..3 {
        cluster.restart(position).await;
    }
    cluster.leader().await;
    cluster.wait_for("recovery", |node| lines(node) == expected).await;
}

#[tokio::test]
async fn lone_restarted_server_applies_known_commits() {
    let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    for n in 0..20 {
        cluster.leader().await.raft.propose(format!("command {n}")).await.unwrap();
    }
    cluster.wait_for("replication", |node| lines(node).len() == 20).await;
    for node in &cluster.nodes {
        node.raft.shutdown().await;
    }
    let Node { id, log, snapshots, .. } = &cluster.nodes[0];
    cluster.nodes = vec![cluster.start(id, log.clone(), snapshots.clone()).await];
    // That the last one was committed it heard after its last write.
    cluster.wait_for("recovery", |node| lines(node).len() >= 19).await;
    let expected: Vec<String> = (0..20).map(|n| format!("command {n}")).collect();
    assert!(expected.starts_with(&lines(&cluster.nodes[0])));
}

#[tokio::test]
async fn concurrent_proposals_get_distinct_indexes() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let raft = cluster.leader().await.raft.clone();
    let tasks: Vec<_> = (0..200)
        .map(|n| {
            let raft = raft.clone();
            tokio::spawn(async move { raft.propose(format!("{n}")).await.unwrap().id.index })
        })
        .collect();
    let mut indexes = Vec::new();
    for task in tasks {
        indexes.push(task.await.unwrap());
    }
    indexes.sort_unstable();
    indexes.dedup();
    assert_eq!(indexes.len(), 200);
    cluster.wait_for("replication", |node| lines(node).len() == 200).await;
}

#[tokio::test]
async fn isolated_leader_fails_clients_and_is_replaced() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let old = cluster.leader().await;
    old.raft.propose("before").await.unwrap();
    cluster.network.isolate(address(old.id));
    let lost = old.raft.propose("lost").await;
    assert_eq!(lost, Err(ProposeError::OutcomeUnknown));
    assert!(matches!(old.raft.linearizable_read().await, Err(ReadError::NotLeader { .. })));
    let new = cluster.leader().await;
    assert_ne!(new.id, old.id);
    new.raft.propose("after").await.unwrap();
    cluster.network.heal();
    cluster.wait_for("agreement", |node| lines(node) == ["before", "after"]).await;
}

#[tokio::test]
async fn new_server_joins_by_snapshot_and_is_promoted() {
    let config = Config { snapshot_threshold: 10, trailing_logs: 2, ..Config::default() };
    let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
    for n in 0..55 {
        cluster.leader().await.raft.propose(format!("{n}")).await.unwrap();
    }
    let leader = cluster.leader().await.raft.clone();
    let mut metrics = leader.metrics();
    metrics.wait_for(|m| m.snapshot_index.0 > 10).await.unwrap();
    let node = cluster.start("d", MemoryLog::new(), MemorySnapshots::default()).await;
    cluster.nodes.push(node);
    leader.add_nonvoter("d".into(), address("d").into(), None).await.unwrap();
    cluster.wait_for("catching up", |node| lines(node).len() == 55).await;
    let stamp = leader.configuration().index;
    let moved = leader.add_voter("d".into(), address("d").into(), Some(raft::LogIndex(1))).await;
    assert_eq!(moved, Err(ChangeError::ConfigurationMoved { index: stamp }));
    leader.add_voter("d".into(), address("d").into(), Some(stamp)).await.unwrap();
    cluster
        .wait_for("the configuration", |node| node.raft.configuration().configuration.voters_count() == 4)
        .await;
    // The installed snapshot survives a restart.
    cluster.restart(3).await;
    cluster.wait_for("recovery", |node| lines(node).len() == 55).await;
}

#[tokio::test]
async fn leadership_transfer_is_visible_to_watchers() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let old = cluster.leader().await;
    let target = cluster.nodes.iter().find(|node| node.id != old.id).unwrap();
    let mut leadership = target.raft.leadership();
    assert!(matches!(leadership.next().await, Some(Leadership::Follower { .. })));
    old.raft.transfer_leadership(Some(target.id.into())).await.unwrap();
    while !matches!(leadership.next().await, Some(Leadership::Leader { .. })) {}
    let unknown: ServerId = "x".into();
    cluster.leader().await;
    assert_eq!(target.raft.transfer_leadership(Some(unknown)).await, Err(TransferError::InvalidTarget));
}

#[tokio::test]
async fn invalid_requests_return_specific_errors() {
    let config = Config { command_bytes_max: 8, ..Config::default() };
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
    let leader = cluster.leader().await;
    let follower = cluster.nodes.iter().find(|node| node.id != leader.id).unwrap();
    let again = leader.raft.bootstrap(Configuration::new(vec![Server::voter("a", "a:1")])).await;
    assert_eq!(again, Err(BootstrapError::AlreadyBootstrapped));
    let strange = Cluster::new(&["d"], Config::default()).await;
    let nobody = strange.nodes[0].raft.bootstrap(Configuration::new(vec![Server::voter("D", "d:1")])).await;
    assert_eq!(nobody, Err(BootstrapError::NotVoter));
    assert!(!strange.nodes[0].raft.has_state(), "a failed bootstrap should leave no state");
    let large = leader.raft.propose("nine bytes").await;
    assert_eq!(large, Err(ProposeError::TooLarge { size: 10, limit: 8 }));
    let Err(ProposeError::NotLeader { leader: Some(named) }) = follower.raft.propose("x").await else {
        panic!("a follower should reject proposals and name the leader");
    };
    assert_eq!(named.id, leader.id.into());
    leader.raft.shutdown().await;
    leader.raft.shutdown().await;
    assert_eq!(leader.raft.propose("x").await, Err(ProposeError::Stopped));
}

#[tokio::test]
async fn manual_snapshot_requires_new_entries() {
    let cluster = Cluster::bootstrapped(&["a"], Config { trailing_logs: 0, ..Config::default() }).await;
    let raft = &cluster.nodes[0].raft;
    raft.propose("x").await.unwrap();
    raft.barrier().await.unwrap();
    let meta = raft.snapshot().await.unwrap();
    assert_eq!(meta.configuration.voters_count(), 1);
    assert!(matches!(raft.snapshot().await, Err(SnapshotError::NothingNew)));
}

#[tokio::test]
async fn lease_reads_expire_without_quorum() {
    let config = Config { lease_reads: true, ..Config::default() };
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
    let leader = cluster.leader().await;
    let applied = leader.raft.propose("x").await.unwrap();
    // Needs a read served by the lease: any other read stays valid forever.
    let read = loop {
        let read = leader.raft.lease_read().await.unwrap();
        if read.is_by_lease() && read.is_valid() {
            break read;
        }
    };
    assert!(read.index >= applied.id.index);
    cluster.network.isolate(address(leader.id));
    // The lease expires, and cannot be renewed without a quorum.
    while read.is_valid() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // A response that was still in flight may have extended it.
    let end = loop {
        match leader.raft.lease_read().await {
            Ok(read) if read.is_by_lease() => tokio::time::sleep(Duration::from_millis(20)).await,
            end => break end,
        }
    };
    assert!(matches!(end, Err(ReadError::NotLeader { .. })), "{end:?}");
}
