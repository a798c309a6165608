//! Statistics and leader verification.

use std::time::Duration;

use raft::{Config, LogIndex, ProposeError, ReadError, Role};

use crate::support::{Cluster, address, with_timeout};

#[tokio::test(start_paused = true)]
async fn stats_match_hashicorp_raft_format() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let leader = cluster.leader().await;
    leader.raft.propose("x").await.unwrap();
    cluster.wait_for("replication", |server| server.commands() == ["x"]).await;
    let follower = cluster.other_than(leader);
    cluster.wait_for("the metrics", |server| server.raft.stats().applied_index >= LogIndex(3)).await;
    // The follower's last contact must lie in the past.
    cluster.network.isolate(address(follower.id));
    tokio::time::sleep(Duration::from_millis(1)).await;

    let stats = leader.raft.stats();
    assert_eq!((stats.role, stats.num_peers, stats.last_contact), (Role::Leader, 2, Some(Duration::ZERO)));
    let map = stats.to_map();
    let keys: Vec<&str> = map.keys().copied().collect();
    assert_eq!(
        keys,
        [
            "applied_index",
            "commit_index",
            "fsm_pending",
            "last_contact",
            "last_log_index",
            "last_log_term",
            "last_snapshot_index",
            "last_snapshot_term",
            "latest_configuration",
            "latest_configuration_index",
            "num_peers",
            "protocol_version",
            "protocol_version_max",
            "protocol_version_min",
            "snapshot_version_max",
            "snapshot_version_min",
            "state",
            "term",
        ]
    );
    assert_eq!((map["state"].as_str(), map["last_contact"].as_str()), ("Leader", "0"));
    assert_eq!((map["num_peers"].as_str(), map["protocol_version"].as_str()), ("2", "3"));
    assert_eq!(
        map["latest_configuration"],
        "[{Suffrage:Voter ID:a Address:a:1} {Suffrage:Voter ID:b Address:b:1} {Suffrage:Voter ID:c Address:c:1}]"
    );
    let map = follower.raft.stats().to_map();
    assert_eq!(map["state"], "Follower");
    assert!(map["last_contact"].ends_with('s') && map["last_contact"] != "0", "{}", map["last_contact"]);
    follower.raft.shutdown().await;
    assert_eq!(follower.raft.stats().to_map()["state"], "Shutdown");
}

#[tokio::test]
async fn verify_leader_requires_leader_with_quorum() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let leader = cluster.leader().await;
    leader.raft.verify_leader().await.unwrap();
    let follower = cluster.other_than(leader);
    assert!(matches!(follower.raft.verify_leader().await, Err(ReadError::NotLeader { .. })));
    let watch = leader.raft.metrics();
    cluster.network.isolate(address(leader.id));
    let refused = with_timeout("the verification", leader.raft.verify_leader()).await;
    assert!(matches!(refused, Err(ReadError::NotLeader { .. })), "{refused:?}");
    assert_ne!(watch.borrow().role, Role::Leader, "the metrics should reflect the error");
    assert!(matches!(leader.raft.propose("x").await, Err(ProposeError::NotLeader { .. })));
}
