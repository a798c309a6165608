//! Basic operations on clusters of complete servers, with an in-memory network and stores.

use raft::{
    BootstrapError, ChangeError, Config, Configuration, ProposeError, ReadError, Server, SnapshotError,
};

use crate::support::{Cluster, RaftExt as _, address};

#[tokio::test(start_paused = true)]
async fn commands_replicate_in_order_and_survive_restarts() {
    let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    for n in 0..20 {
        let applied = cluster.leader().await.raft.propose(format!("command {n}")).await.unwrap();
        assert_eq!(applied.response, n.to_string());
    }
    let expected: Vec<String> = (0..20).map(|n| format!("command {n}")).collect();
    cluster.wait_for("replication", |server| server.commands() == expected).await;
    cluster.restart_all().await;
    cluster.leader().await;
    cluster.wait_for("recovery", |server| server.commands() == expected).await;
}

#[tokio::test(start_paused = true)]
async fn lone_restarted_server_applies_known_commits() {
    let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    for n in 0..20 {
        cluster.leader().await.raft.propose(format!("command {n}")).await.unwrap();
    }
    cluster.wait_for("replication", |server| server.machine.count() == 20).await;
    cluster.shutdown().await;
    cluster.servers.truncate(1);
    cluster.restart("a").await;
    cluster.wait_for("recovery", |server| server.machine.count() == 20).await;
    let expected: Vec<String> = (0..20).map(|n| format!("command {n}")).collect();
    assert_eq!(cluster.servers[0].commands(), expected);
}

#[tokio::test(start_paused = true)]
async fn isolated_leader_fails_clients_and_is_replaced() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let old = cluster.leader().await;
    old.raft.propose("before").await.unwrap();
    cluster.network.isolate(address(old.id));
    let lost = old.raft.propose("lost").await;
    std::assert_matches!(lost, Err(ProposeError::OutcomeUnknown { .. }));
    assert!(matches!(old.raft.linearizable_read().await, Err(ReadError::NotLeader { .. })));
    let new = cluster.leader().await;
    assert_ne!(new.id, old.id);
    new.raft.propose("after").await.unwrap();
    cluster.network.heal();
    cluster.wait_for("convergence", |server| server.commands() == ["before", "after"]).await;
}

#[tokio::test(start_paused = true)]
async fn new_server_joins_by_snapshot_and_is_promoted() {
    let config = Config { snapshot_threshold: 10, trailing_logs: 2, ..Config::default() };
    let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
    for n in 0..55 {
        cluster.leader().await.raft.propose(format!("{n}")).await.unwrap();
    }
    let leader = cluster.leader().await.raft.clone();
    leader.wait_for("a snapshot", |metrics| metrics.snapshot_index.0 > 10).await;
    cluster.add("d").await;
    leader.add_nonvoter("d".into(), address("d").into(), None).await.unwrap();
    cluster.wait_for("catching up", |server| server.machine.count() == 55).await;
    let configuration_index = leader.configuration().index;
    // The change is a compare-and-set on the index of the configuration.
    let outdated = leader.add_voter("d".into(), address("d").into(), Some(raft::LogIndex(1))).await;
    assert_eq!(outdated, Err(ChangeError::ConfigurationMoved { index: configuration_index }));
    leader.add_voter("d".into(), address("d").into(), Some(configuration_index)).await.unwrap();
    cluster
        .wait_for("the configuration", |server| server.raft.configuration().configuration.voters_count() == 4)
        .await;
    // The installed snapshot survives a restart.
    cluster.restart("d").await;
    cluster.wait_for("recovery", |server| server.machine.count() == 55).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_return_specific_errors() {
    let config = Config { command_bytes_max: 8, ..Config::default() };
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
    let leader = cluster.leader().await;
    let follower = cluster.other_than(leader);
    let again = leader.raft.bootstrap(Configuration::new(vec![Server::voter("a", "a:1")])).await;
    assert_eq!(again, Err(BootstrapError::AlreadyBootstrapped));
    let fresh = Cluster::new(&["d"], Config::default()).await;
    let without_self =
        fresh.servers[0].raft.bootstrap(Configuration::new(vec![Server::voter("D", "d:1")])).await;
    assert_eq!(without_self, Err(BootstrapError::NotVoter));
    assert!(!fresh.servers[0].raft.has_state(), "a failed bootstrap should leave no state");
    let large = leader.raft.propose("nine bytes").await;
    assert_eq!(large, Err(ProposeError::TooLarge { size: 10, limit: 8 }));
    follower.raft.wait_for("the leader", |metrics| metrics.leader.is_some()).await;
    let Err(ProposeError::NotLeader { leader: Some(hint) }) = follower.raft.propose("x").await else {
        panic!("a follower should reject proposals and name the leader");
    };
    assert_eq!(hint.id, leader.id.into());
    leader.raft.shutdown().await;
    leader.raft.shutdown().await;
    assert_eq!(leader.raft.propose("x").await, Err(ProposeError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn manual_snapshot_requires_new_entries() {
    let cluster = Cluster::bootstrapped(&["a"], Config { trailing_logs: 0, ..Config::default() }).await;
    let raft = &cluster.servers[0].raft;
    raft.propose("x").await.unwrap();
    raft.barrier().await.unwrap();
    let meta = raft.snapshot().await.unwrap();
    assert_eq!(meta.configuration.voters_count(), 1);
    assert!(matches!(raft.snapshot().await, Err(SnapshotError::NothingNew)));
}
