//! Servers of different clusters meet: through a wrong address, an old disk, or because every server was bootstrapped.

use std::time::Duration;

use raft::core::{Entry, EntryKind, HardState, Write, WriteId};
use raft::storage::{LogStore, MemoryLog, MemorySnapshots};
use raft::{ChangeError, ClusterId, Config, Configuration, EntryId, Observation, Server, Term};

use crate::cluster_support::{Cluster, address, lines};

async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(30), future).await.unwrap_or_else(|_| panic!("{what}: never"))
}

fn voters(ids: &[&str]) -> Configuration {
    Configuration::new(ids.iter().map(|id| Server::voter(*id, address(id))).collect())
}

#[tokio::test]
async fn foreign_server_is_rejected_and_both_sides_notified() {
    let ours = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    // On the same network, at a different address.
    let stranger = ours.start("x", MemoryLog::new(), MemorySnapshots::default()).await;
    stranger.raft.bootstrap(voters(&["x"])).await.unwrap();
    in_time("leading", stranger.raft.metrics().wait_for(|metrics| metrics.ready)).await.unwrap();
    stranger.raft.propose("theirs").await.unwrap();

    let leader = ours.leader().await;
    let told = |raft: &raft::Raft| raft.observe(|seen| matches!(seen, Observation::OtherCluster { .. }));
    let (mut here, mut there) = (told(&leader.raft), told(&stranger.raft));
    let before = leader.raft.configuration();
    let own = before.configuration.cluster();
    let theirs = stranger.raft.configuration().configuration.cluster();
    assert!(own.is_some() && theirs.is_some() && own != theirs, "{own:?}, {theirs:?}");
    for refused in [
        leader.raft.add_voter("x".into(), "x:1".into(), None).await,
        leader.raft.add_nonvoter("x".into(), "x:1".into(), None).await,
        leader.raft.add_voter_unchecked("x".into(), "x:1".into(), None).await,
    ] {
        let Err(error) = refused else { panic!("a server of another cluster became a member") };
        assert_eq!(error, ChangeError::OtherCluster { server: "x".into(), own, theirs });
        assert!(!error.may_be_applied());
        let said = error.to_string();
        assert!(
            said.contains(&own.unwrap().to_string()) && said.contains(&theirs.unwrap().to_string()),
            "{said}"
        );
    }
    assert_eq!(leader.raft.configuration(), before, "the configuration changed");
    let Some(Observation::OtherCluster { server, own: seen, .. }) =
        in_time("the leader's observation", here.next()).await
    else {
        panic!("the leader should report the foreign server");
    };
    assert_eq!((server.id, seen), ("x".into(), own));
    let Some(Observation::OtherCluster { server, theirs: seen, .. }) =
        in_time("the foreign server's observation", there.next()).await
    else {
        panic!("the foreign server should report the leader");
    };
    assert_eq!((server.id, seen), (leader.id.into(), own));
    stranger.raft.propose("more of theirs").await.expect("the server should keep accepting commands");
    leader.raft.propose("ours").await.unwrap();
    assert_eq!(lines(&stranger), ["theirs", "more of theirs"]);
}

#[tokio::test]
async fn old_disk_under_member_id_cannot_take_over() {
    let old = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    for number in 0..50 {
        old.leader().await.raft.propose(format!("old {number}")).await.unwrap();
    }
    let mut disks = Vec::new();
    for node in &old.nodes {
        node.raft.shutdown().await;
        disks.push(node.log.clone());
    }
    // The same ids and addresses, but two of the three disks are new.
    let new = Cluster::new(&["a", "b"], Config::default()).await;
    new.nodes[0].raft.bootstrap(voters(&["a", "b", "c"])).await.unwrap();
    new.leader().await.raft.propose("new").await.expect("two of three should be a quorum");
    let left_over = new.start("c", disks.remove(2), MemorySnapshots::default()).await;
    let mut told = left_over.raft.observe(|seen| matches!(seen, Observation::OtherCluster { .. }));
    in_time("the observation", told.next()).await.unwrap();
    new.leader().await.raft.propose("newer").await.expect("two of three should be a quorum");
    assert_eq!(lines(new.leader().await), ["new", "newer"]);
    assert!(lines(&left_over).iter().all(|command| command.starts_with("old")), "{:?}", lines(&left_over));
}

#[tokio::test]
async fn identically_bootstrapped_servers_form_one_cluster() {
    for _ in 0..10 {
        let cluster = Cluster::new(&["a", "b", "c"], Config::default()).await;
        for node in &cluster.nodes {
            // Fails on a server that the first leader has already contacted.
            let _ = node.raft.bootstrap(voters(&["a", "b", "c"])).await;
        }
        let leader = cluster.leader().await;
        leader.raft.propose("one for all").await.unwrap();
        let id = leader.raft.configuration().configuration.cluster().unwrap();
        for node in &cluster.nodes {
            let joined = |metrics: &std::sync::Arc<raft::Metrics>| {
                metrics.configuration.cluster() == Some(id) && metrics.applied_index >= metrics.last.index
            };
            in_time("a common cluster id", node.raft.metrics().wait_for(joined)).await.unwrap();
            in_time("a read", node.raft.linearizable_read()).await.unwrap();
            assert_eq!(lines(node).len(), 1, "{}", node.id);
        }
    }
}

#[tokio::test]
async fn legacy_cluster_gets_id_once_all_servers_respond() {
    let cluster = Cluster::new(&[], Config::default()).await;
    let log = || {
        let entry =
            Entry::new(EntryId::new(1, 1), EntryKind::Configuration(voters(&["a", "b", "c"])), "".into());
        let hard_state = Some(HardState { term: Term(1), ..HardState::default() });
        let mut log = MemoryLog::new();
        log.write(&[Write { id: WriteId(1), hard_state, entries: vec![entry], ..Write::default() }]).unwrap();
        log
    };
    let start = async |id| cluster.start(id, log(), MemorySnapshots::default()).await;
    let (a, b) = (start("a").await, start("b").await);
    let ready = in_time("a leader", async {
        tokio::select! {
            _ = async { a.raft.metrics().wait_for(|metrics| metrics.ready).await.is_ok() } => &a,
            _ = async { b.raft.metrics().wait_for(|metrics| metrics.ready).await.is_ok() } => &b,
        }
    })
    .await;
    let index = ready.raft.configuration().index;
    ready.raft.propose("before").await.expect("two of three should be a quorum");
    assert_eq!(
        ready.raft.configuration().configuration.cluster(),
        None,
        "no id should be assigned while a server may be of the older version"
    );
    let c = start("c").await;
    let named = |metrics: &std::sync::Arc<raft::Metrics>| metrics.configuration.cluster().is_some();
    let mut ids = Vec::new();
    for node in [&a, &b, &c] {
        let metrics = in_time("an id", node.raft.metrics().wait_for(named)).await.unwrap().clone();
        ids.push(metrics.configuration.cluster());
    }
    assert!(ids[0] == ids[1] && ids[1] == ids[2], "{ids:?}");
    // Assigning the id does not invalidate a compare-and-set on the earlier configuration: the members are the same.
    ready.raft.demote_voter("c".into(), Some(index)).await.expect("the expected index should still match");
}

/// The member got its state from a leader without cluster ids, and is the only one with the latest entry.
#[tokio::test]
async fn member_without_cluster_id_is_not_foreign() {
    let cluster = Cluster::new(&[], Config::default()).await;
    let id = ClusterId::bootstrapped(7);
    let log = |id: ClusterId, commands: u64| {
        let members = EntryKind::Configuration(voters(&["a", "b", "c"]).with_raw_cluster_id(id.0));
        let mut entries = vec![Entry::new(EntryId::new(1, 1), members, "".into())];
        entries.extend(
            (0..commands).map(|at| Entry::new(EntryId::new(1, 2 + at), EntryKind::Command, "new".into())),
        );
        let hard_state = Some(HardState { term: Term(1), ..HardState::default() });
        let mut log = MemoryLog::new();
        log.write(&[Write { id: WriteId(1), hard_state, entries, ..Write::default() }]).unwrap();
        log
    };
    let a = cluster.start("a", log(id, 0), MemorySnapshots::default()).await;
    let mut told = a.raft.observe(|seen| matches!(seen, Observation::OtherCluster { .. }));
    let c = cluster.start("c", log(ClusterId::UNKNOWN, 1), MemorySnapshots::default()).await;
    let led = |metrics: &std::sync::Arc<raft::Metrics>| {
        metrics.ready && metrics.configuration.cluster() == Some(id)
    };
    in_time("its election", c.raft.metrics().wait_for(led)).await.unwrap();
    let word = tokio::time::timeout(Duration::ZERO, told.next()).await;
    assert!(word.is_err(), "{word:?}");
}
