//! Linearizable reads on followers, which ask the leader for a read index.

use std::time::Duration;

use raft::transport::{TcpOptions, TcpTransport};
use raft::{Config, Raft, RaftBuilder, ReadError};

use crate::support::{Cluster, Stores, TestServer, address, bootstrap_all, with_timeout};

fn followers<'a>(cluster: &'a Cluster, leader: &TestServer) -> Vec<&'a TestServer> {
    cluster.servers.iter().filter(|server| server.id != leader.id).collect()
}

/// Reads, and retries while the leader is unknown or has not yet advertised follower reads (`NotSpoken`).
async fn read(raft: &Raft) -> Result<raft::LogIndex, ReadError> {
    let retry = async {
        loop {
            match raft.linearizable_read().await {
                Err(ReadError::NotLeader { leader: None } | ReadError::NotSpoken { .. }) => {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                other => return other,
            }
        }
    };
    with_timeout("a read", retry).await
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
            assert_eq!(follower.commands().len(), number + 1, "the acknowledged write is missing");
        }
    }
}

#[tokio::test]
async fn nonvoter_reads_once_it_knows_leader() {
    let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let fresh = cluster.start("d", Stores::default()).await;
    assert_eq!(fresh.raft.linearizable_read().await, Err(ReadError::NotLeader { leader: None }));
    let leader = cluster.leader().await.raft.clone();
    leader.add_nonvoter("d".into(), address("d").into(), None).await.unwrap();
    leader.propose("x").await.unwrap();
    read(&fresh.raft).await.unwrap();
    assert_eq!(fresh.commands(), ["x"]);
    cluster.servers.push(fresh);
}

#[tokio::test]
async fn follower_read_fails_in_minority_partition() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c", "d", "e"], Config::default()).await;
    let old = cluster.leader().await;
    let minority_follower = followers(&cluster, old)[0];
    read(&minority_follower.raft).await.unwrap();
    for other in followers(&cluster, old).into_iter().filter(|server| server.id != minority_follower.id) {
        for minority in [old, minority_follower] {
            cluster.network.cut(address(minority.id), address(other.id));
            cluster.network.cut(address(other.id), address(minority.id));
        }
    }
    let refused = with_timeout("the read", minority_follower.raft.linearizable_read()).await;
    assert!(
        matches!(refused, Err(ReadError::Unconfirmed | ReadError::NotLeader { .. })),
        "a minority should not confirm a read: {refused:?}"
    );
    cluster.network.heal();
    cluster.leader().await.raft.propose("x").await.unwrap();
    while read(&minority_follower.raft).await.is_err() {}
    assert_eq!(minority_follower.commands(), ["x"]);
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
        assert!(with_timeout("the read", read).await.unwrap().is_err());
    }
}

#[tokio::test]
async fn followers_read_over_tcp() {
    let mut servers = Vec::new();
    for id in ["a", "b", "c"] {
        let transport = TcpTransport::bind("127.0.0.1:0", TcpOptions::default()).await.unwrap();
        let config = Config { election_timeout: Duration::from_secs(1), ..Config::default() };
        let configure = |builder: RaftBuilder| builder.config(config).transport(transport);
        servers.push(TestServer::start(id, Stores::default(), configure).await);
    }
    bootstrap_all(&servers).await;
    for number in 0..20 {
        // The current leader accepts the command, and then every server must see it.
        let proposed = async {
            loop {
                for server in &servers {
                    if server.raft.propose(format!("{number}")).await.is_ok() {
                        return;
                    }
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        with_timeout("a proposal", proposed).await;
        for server in &servers {
            while read(&server.raft).await.is_err() {}
            assert!(server.commands().len() > number);
        }
    }
}
