//! Linearizable reads on followers, through the handle.

use std::time::Duration;

use raft::transport::{TcpOptions, TcpTransport};
use raft::{Config, Configuration, Raft, ReadError, Server};
use tokio::time::timeout;

use crate::cluster_support::{Cluster, Node, address, lines};

fn followers<'a>(cluster: &'a Cluster, leader: &Node) -> Vec<&'a Node> {
    cluster.nodes.iter().filter(|node| node.id != leader.id).collect()
}

/// Reads, and retries while the leader or its features are still unknown.
async fn read(raft: &Raft) -> Result<raft::LogIndex, ReadError> {
    let settled = async {
        loop {
            match raft.linearizable_read().await {
                Err(ReadError::NotLeader { leader: None } | ReadError::NotSpoken { .. }) => {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                other => return other,
            }
        }
    };
    timeout(Duration::from_secs(30), settled).await.unwrap()
}

#[tokio::test]
async fn follower_read_sees_acknowledged_writes() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let leader = cluster.leader().await;
    for follower in followers(&cluster, leader) {
        read(&follower.raft).await.unwrap();
    }
    for number in 0..50 {
        let applied = leader.raft.propose(format!("{number}")).await.unwrap();
        for follower in followers(&cluster, leader) {
            let index = follower.raft.linearizable_read().await.unwrap();
            assert!(index >= applied.id.index);
            assert_eq!(lines(follower).len(), number + 1, "the acknowledged write is missing");
        }
    }
}

#[tokio::test]
async fn nonvoter_reads_once_it_knows_leader() {
    let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let fresh = cluster.start("d", Default::default(), Default::default()).await;
    assert_eq!(fresh.raft.linearizable_read().await, Err(ReadError::NotLeader { leader: None }));
    let leader = cluster.leader().await.raft.clone();
    leader.add_nonvoter("d".into(), address("d").into(), None).await.unwrap();
    leader.propose("x").await.unwrap();
    read(&fresh.raft).await.unwrap();
    assert_eq!(lines(&fresh), ["x"]);
    cluster.nodes.push(fresh);
}

#[tokio::test]
async fn follower_read_fails_in_minority_partition() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c", "d", "e"], Config::default()).await;
    let old = cluster.leader().await;
    let beside = followers(&cluster, old)[0];
    read(&beside.raft).await.unwrap();
    for other in followers(&cluster, old).into_iter().filter(|node| node.id != beside.id) {
        for here in [old, beside] {
            cluster.network.cut(address(here.id), address(other.id));
            cluster.network.cut(address(other.id), address(here.id));
        }
    }
    let refused = timeout(Duration::from_secs(30), beside.raft.linearizable_read()).await.unwrap();
    assert!(
        matches!(refused, Err(ReadError::Unconfirmed | ReadError::NotLeader { .. })),
        "a minority should not confirm a read: {refused:?}"
    );
    cluster.network.heal();
    cluster.leader().await.raft.propose("x").await.unwrap();
    while read(&beside.raft).await.is_err() {}
    assert_eq!(lines(beside), ["x"]);
}

#[tokio::test]
async fn follower_shutdown_fails_pending_reads() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let leader = cluster.leader().await;
    let follower = followers(&cluster, leader)[0].raft.clone();
    read(&follower).await.unwrap();
    // Drops the leader's responses, so that reads stay pending.
    cluster.network.cut(address(leader.id), address(follower.id().as_str()));
    let waiting: Vec<_> = (0..20)
        .map(|_| {
            let follower = follower.clone();
            tokio::spawn(async move { follower.linearizable_read().await })
        })
        .collect();
    tokio::task::yield_now().await;
    follower.shutdown().await;
    for read in waiting {
        let ended = timeout(Duration::from_secs(30), read).await.unwrap().unwrap();
        assert!(ended.is_err());
    }
}

#[tokio::test]
async fn followers_read_over_tcp() {
    let mut servers = Vec::new();
    for id in ["a", "b", "c"] {
        let transport = TcpTransport::bind("127.0.0.1:0", TcpOptions::default()).await.unwrap();
        let journal = crate::cluster_support::Journal::default();
        let commands = journal.0.clone();
        let raft = Raft::builder(id, journal)
            .config(Config { election_timeout: Duration::from_secs(1), ..Config::default() })
            .log_store(raft::storage::MemoryLog::new())
            .snapshots(raft::storage::MemorySnapshots::default())
            .transport(transport)
            .start()
            .await
            .unwrap();
        servers.push((raft, commands));
    }
    let members =
        servers.iter().map(|(raft, _)| Server::voter(raft.id().as_str(), raft.address().as_str())).collect();
    servers[0].0.bootstrap(Configuration::new(members)).await.unwrap();
    for number in 0..20 {
        // Whoever leads takes the command; everybody then shows it.
        let proposed = async {
            loop {
                for (raft, _) in &servers {
                    if raft.propose(format!("{number}")).await.is_ok() {
                        return;
                    }
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(30), proposed).await.unwrap();
        for (raft, commands) in &servers {
            while read(raft).await.is_err() {}
            assert!(commands.lock().unwrap().len() > number);
        }
    }
}
