//! Proposals, health and the identity of an application.

use std::collections::BTreeSet;
use std::time::Instant;

use autopilot_node::gossip::JoinError;
use autopilot_node::internals::support::TIMEOUT;
use autopilot_node::{COMMAND_BYTES_MAX, Error, Node, StartError};
use tokio::task::JoinSet;

use crate::{
    Command, Counter, PROPOSAL_DEADLINE, counter, start, start_with_elections, wait_until, with_local_ports,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_apply_exactly_once_across_leader_crashes() {
    let mut cluster = start_with_elections(3, counter).await;
    let mut responses: Vec<Option<u64>> = Vec::new();
    for _ in 0..5 {
        let leader = cluster.leader().await;
        let mut clients = JoinSet::new();
        for client in 0..16 {
            let node = cluster.node((leader + 1 + client % 2) % 3).clone();
            clients.spawn(async move {
                let mut values = Vec::new();
                for _ in 0..40 {
                    let started = Instant::now();
                    let result = node.propose(&Command::Add).await;
                    assert!(
                        result.is_ok() || started.elapsed() >= PROPOSAL_DEADLINE,
                        "not retried: {result:?}"
                    );
                    values.push(result.ok());
                }
                values
            });
        }
        let under_way = responses.iter().flatten().count() as u64 + 50;
        let progress = cluster.node(leader).wait_for(|counter| (counter.0 >= under_way).then_some(()));
        progress.await.expect("a running server");
        cluster.crash(leader).await;
        responses.extend(clients.join_all().await.concat());
        cluster.restart(leader).await;
        cluster.ready().await;
    }
    let distinct: BTreeSet<u64> = responses.iter().flatten().copied().collect();
    assert_eq!(distinct.len(), responses.iter().flatten().count());
    // A proposal that missed its deadline may or may not be applied. Without one, the bounds are equal.
    let bounds = distinct.len() as u64..=responses.len() as u64;
    assert!(bounds.contains(distinct.last().expect("a response")));
    for node in cluster.running() {
        let count = node.read(|counter| counter.0).await.expect("a read");
        assert!(bounds.contains(&count), "{count} is outside {bounds:?}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_stay_bounded_and_snapshot_seeds_new_node() {
    let mut cluster = start(1, || counter().configure(|config| config.raft.trailing_logs = 1)).await;
    let clients: JoinSet<_> = (0..5000)
        .map(|_| cluster.node(0).clone())
        .map(async |node| while node.propose(&Command::Add).await.is_err() {})
        .collect();
    tokio::time::timeout(TIMEOUT, clients.join_all()).await.expect("all clients succeed");
    let snapshot = cluster.node(0).raft().snapshot().await.expect("a snapshot");
    assert!(snapshot.size < 32 << 10, "the sessions are bounded: {} bytes", snapshot.size);
    let added = cluster.add().await;
    cluster.ready().await;
    assert_eq!(cluster.node(added).read(|counter| counter.0 >= 5000).await, Ok(true));
    cluster.node(added).propose(&Command::Add).await.expect("a write");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_queries_health_and_removes_dead_servers() {
    let mut cluster = start(4, counter).await;
    let leader = cluster.leader().await;
    let (follower, dead) = (cluster.node((leader + 1) % 4).clone(), (leader + 2) % 4);
    wait_until("the cluster is healthy", async || {
        follower.health().await.is_ok_and(|it| it.healthy && it.servers.len() == 4)
    })
    .await;
    assert_eq!(follower.remove_dead_servers().await.map(|report| report.removed), Ok(Vec::new()));
    cluster.crash(dead).await;
    wait_until("the cluster is unhealthy", async || follower.health().await.is_ok_and(|it| !it.healthy))
        .await;
    let name = format!("n{dead}");
    wait_until("the report names the dead server", async || {
        follower
            .remove_dead_servers()
            .await
            .is_ok_and(|it| it.kept.contains_key(&name) || it.removed.contains(&name))
    })
    .await;
    let has_applied = |node: &Node<Counter>| !node.metrics().render().contains("\nconsul_raft_apply 0\n");
    assert!(has_applied(cluster.node(leader)) && !has_applied(&follower), "each node has its own metrics");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_size_limit_applies_on_followers() {
    let cluster = start(2, counter).await;
    let follower = cluster.node(1 - cluster.leader().await);
    let note = |bytes| Command::Note("x".repeat(bytes));
    assert_eq!(
        follower.propose(&note(COMMAND_BYTES_MAX)).await,
        Err(Error::TooLarge { limit: COMMAND_BYTES_MAX })
    );
    let clients: JoinSet<_> = (0..6)
        .map(|_| follower.clone())
        .map(|node| async move { node.propose(&note(COMMAND_BYTES_MAX - 16)).await })
        .collect();
    assert_eq!(clients.join_all().await, vec![Ok(0); 6]);
    let stopped = follower.clone();
    cluster.shutdown().await;
    assert!(matches!(stopped.propose(&Command::Add).await, Err(Error::Unavailable(_))));
    assert!(stopped.ready().await.is_err() && stopped.linearizable_read().await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_application_cannot_share_data_dir_or_cluster() {
    let cluster = start(1, counter).await;
    let dir = tempfile::tempdir().expect("a directory");
    let other = with_local_ports(Node::builder("other", Counter::default()), dir.path())
        .start()
        .await
        .expect("the node starts");
    let joined = other.members().join(&cluster.node(0).addresses().gossip.to_string()).await;
    assert!(matches!(joined, Err(JoinError::NoAnswer { .. })), "{joined:?}");
    assert_eq!(cluster.node(0).members().list().len(), 1);
    other.stop().await;
    let error = with_local_ports(counter(), dir.path()).start().await;
    assert!(
        matches!(&error, Err(StartError::OtherApplication { owner, .. }) if owner == "other"),
        "{error:?}"
    );
    with_local_ports(Node::builder("other", Counter::default()), dir.path())
        .start()
        .await
        .expect("the data directory is unchanged")
        .stop()
        .await;
    for invalid in [
        Node::builder("autopilot", Counter::default()),
        Node::builder("a/b", Counter::default()),
        counter().bind("host"),
        counter().version(""),
    ] {
        assert!(matches!(with_local_ports(invalid, dir.path()).start().await, Err(StartError::Config(_))));
    }
    cluster.shutdown().await;
}
