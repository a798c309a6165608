//! Linearizable reads on followers, which ask the leader for a read index.

use std::time::Duration;

use raft::{Config, Raft, ReadError};

use crate::support::{
    Cluster, RaftExt as _, Stores, address, no_elections, retry, tcp_options, with_timeout,
};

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

/// On threads, where an idle follower delays applying its entries.
#[tokio::test]
async fn follower_read_sees_acknowledged_writes() {
    for cluster in [Cluster::in_memory(no_elections()), Cluster::over_tcp(no_elections(), tcp_options())] {
        let cluster = cluster.with_voters(&["a", "b", "c"]).await;
        for follower in ["b", "c"] {
            read(&cluster[follower].raft).await.unwrap();
        }
        for number in 0..50 {
            let applied = cluster["a"].raft.propose(format!("{number}")).await.unwrap();
            for follower in [&cluster["b"], &cluster["c"]] {
                let index = follower.raft.linearizable_read().await.unwrap();
                assert!(index >= applied.id.index);
                assert_eq!(follower.machine.count(), number + 1, "the acknowledged write is missing");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nonvoter_reads_once_it_knows_leader() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let fresh = cluster.start("d", Stores::default()).await;
    assert_eq!(fresh.raft.linearizable_read().await, Err(ReadError::NotLeader { leader: None }));
    let leader = cluster.leader().await.raft.clone();
    leader.add_nonvoter("d".into(), address("d").into(), None).await.unwrap();
    leader.propose("x").await.unwrap();
    read(&fresh.raft).await.unwrap();
    assert_eq!(fresh.commands(), ["x"]);
}

#[tokio::test(start_paused = true)]
async fn follower_read_fails_in_minority_partition() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c", "d", "e"], Config::default()).await;
    let minority_follower = &cluster["b"];
    read(&minority_follower.raft).await.unwrap();
    for other in ["c", "d", "e"] {
        for minority in ["a", "b"] {
            cluster.network.cut(address(minority), address(other));
            cluster.network.cut(address(other), address(minority));
        }
    }
    let refused = with_timeout("the read", minority_follower.raft.linearizable_read()).await;
    assert!(
        matches!(refused, Err(ReadError::Unconfirmed | ReadError::NotLeader { .. })),
        "a minority should not confirm a read: {refused:?}"
    );
    cluster.network.heal();
    cluster.leader().await.raft.propose("x").await.unwrap();
    retry("a read", async || minority_follower.raft.linearizable_read().await).await;
    assert_eq!(minority_follower.commands(), ["x"]);
}

#[tokio::test(start_paused = true)]
async fn follower_shutdown_fails_pending_reads() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let follower = &cluster["b"].raft;
    read(follower).await.unwrap();
    // Drops the leader's responses, so that reads stay pending.
    cluster.network.cut(address("a"), address("b"));
    let waiting: Vec<_> =
        (0..20).map(|_| follower.spawn(async |raft| raft.linearizable_read().await)).collect();
    tokio::task::yield_now().await;
    follower.shutdown().await;
    for read in waiting {
        assert!(with_timeout("the read", read).await.unwrap().is_err());
    }
}
