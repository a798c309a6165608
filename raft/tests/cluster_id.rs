//! Cluster ids keep servers of different clusters apart when they meet: through a wrong address, an old disk, or
//! because every server was bootstrapped.

use std::time::Duration;

use raft::core::{Entry, EntryKind};
use raft::{ChangeError, ClusterId, Config, EntryId, Observation};

use crate::support::{Cluster, RaftExt as _, Stores, voters, with_timeout};

#[tokio::test(start_paused = true)]
async fn foreign_server_is_rejected_and_both_sides_notified() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    // On the same network, at a different address.
    let foreign = cluster.start("x", Stores::default()).await;
    foreign.raft.bootstrap(voters(&["x"])).await.unwrap();
    foreign.raft.wait_until_ready().await;
    foreign.raft.propose("foreign 1").await.unwrap();

    let leader = cluster.leader().await;
    let observe = |raft: &raft::Raft| raft.observe(|event| matches!(event, Observation::OtherCluster { .. }));
    let (mut leader_observer, mut foreign_observer) = (observe(&leader.raft), observe(&foreign.raft));
    let before = leader.raft.configuration();
    let local_id = before.configuration.cluster();
    let foreign_id = foreign.raft.configuration().configuration.cluster();
    assert!(
        local_id.is_some() && foreign_id.is_some() && local_id != foreign_id,
        "{local_id:?}, {foreign_id:?}"
    );
    for refused in [
        leader.raft.add_voter("x".into(), "x:1".into(), None).await,
        leader.raft.add_nonvoter("x".into(), "x:1".into(), None).await,
        leader.raft.add_voter_unchecked("x".into(), "x:1".into(), None).await,
    ] {
        let Err(error) = refused else { panic!("a server of another cluster became a member") };
        assert_eq!(
            error,
            ChangeError::OtherCluster { server: "x".into(), own: local_id, theirs: foreign_id }
        );
        assert!(!error.may_be_applied());
        let message = error.to_string();
        assert!(
            message.contains(&local_id.unwrap().to_string())
                && message.contains(&foreign_id.unwrap().to_string()),
            "{message}"
        );
    }
    assert_eq!(leader.raft.configuration(), before, "the configuration changed");
    let Some(Observation::OtherCluster { server, own: reported, .. }) =
        with_timeout("the leader's observation", leader_observer.next()).await
    else {
        panic!("the leader should report the foreign server");
    };
    assert_eq!((server.id, reported), ("x".into(), local_id));
    let Some(Observation::OtherCluster { server, theirs: reported, .. }) =
        with_timeout("the foreign server's observation", foreign_observer.next()).await
    else {
        panic!("the foreign server should report the leader");
    };
    assert_eq!((server.id, reported), (leader.id.into(), local_id));
    foreign.raft.propose("foreign 2").await.expect("the server should keep accepting commands");
    leader.raft.propose("local").await.unwrap();
    assert_eq!(foreign.commands(), ["foreign 1", "foreign 2"]);
}

#[tokio::test(start_paused = true)]
async fn old_disk_under_member_id_cannot_take_over() {
    let old = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    for number in 0..50 {
        old.leader().await.raft.propose(format!("old {number}")).await.unwrap();
    }
    old.shutdown().await;
    // The same ids and addresses, but two of the three disks are new.
    let new = Cluster::new(&["a", "b"], Config::default()).await;
    for server in &new.servers {
        server.raft.bootstrap(voters(&["a", "b", "c"])).await.unwrap();
    }
    new.leader().await.raft.propose("new").await.expect("two of three should be a quorum");
    let stale = new.start("c", old["c"].stores.clone()).await;
    let mut observer = stale.raft.observe(|event| matches!(event, Observation::OtherCluster { .. }));
    with_timeout("the observation", observer.next()).await.unwrap();
    new.leader().await.raft.propose("newer").await.expect("two of three should be a quorum");
    assert_eq!(new.leader().await.commands(), ["new", "newer"]);
    assert!(stale.commands().iter().all(|command| command.starts_with("old")), "{:?}", stale.commands());
}

#[tokio::test(start_paused = true)]
async fn identically_bootstrapped_servers_form_one_cluster() {
    for _ in 0..10 {
        let cluster = Cluster::new(&["a", "b", "c"], Config::default()).await;
        for server in &cluster.servers {
            // Fails on a server that the first leader has already contacted.
            let _ = server.raft.bootstrap(voters(&["a", "b", "c"])).await;
        }
        let leader = cluster.leader().await;
        leader.raft.propose("command").await.unwrap();
        let id = leader.raft.configuration().configuration.cluster().unwrap();
        for server in &cluster.servers {
            let joined = |metrics: &raft::Metrics| {
                metrics.configuration.cluster() == Some(id) && metrics.applied_index >= metrics.last.index
            };
            server.raft.wait_for("a common cluster id", joined).await;
            with_timeout("a read", server.raft.linearizable_read()).await.unwrap();
            assert_eq!(server.commands().len(), 1, "{}", server.id);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn legacy_cluster_gets_id_once_all_servers_respond() {
    let cluster = Cluster::new(&[], Config::default()).await;
    let entry = Entry::new(EntryId::new(1, 1), EntryKind::Configuration(voters(&["a", "b", "c"])), "".into());
    let start = async |id| cluster.start(id, Stores::with_log(1, vec![entry.clone()])).await;
    let (a, b) = (start("a").await, start("b").await);
    let leader = with_timeout("a leader", async {
        tokio::select! {
            _ = a.raft.wait_until_ready() => &a,
            _ = b.raft.wait_until_ready() => &b,
        }
    })
    .await;
    let index = leader.raft.configuration().index;
    leader.raft.propose("before").await.expect("two of three should be a quorum");
    assert_eq!(
        leader.raft.configuration().configuration.cluster(),
        None,
        "no id should be assigned while a server may be of the older version"
    );
    let c = start("c").await;
    let has_id = |metrics: &raft::Metrics| metrics.configuration.cluster().is_some();
    let mut ids = Vec::new();
    for server in [&a, &b, &c] {
        let metrics = server.raft.wait_for("a cluster id", has_id).await;
        ids.push(metrics.configuration.cluster());
    }
    assert!(ids[0] == ids[1] && ids[1] == ids[2], "{ids:?}");
    // Assigning the id does not invalidate a compare-and-set on the earlier configuration: the members are the same.
    leader.raft.demote_voter("c".into(), Some(index)).await.expect("the expected index should still match");
}

/// The member got its state from a leader without cluster ids, and is the only one with the latest entry.
#[tokio::test(start_paused = true)]
async fn member_without_cluster_id_is_not_foreign() {
    let cluster = Cluster::new(&[], Config::default()).await;
    let id = ClusterId::bootstrapped(7);
    let log = |id: ClusterId, commands: u64| {
        let members = EntryKind::Configuration(voters(&["a", "b", "c"]).with_raw_cluster_id(id.0));
        let mut entries = vec![Entry::new(EntryId::new(1, 1), members, "".into())];
        entries.extend(
            (0..commands)
                .map(|offset| Entry::new(EntryId::new(1, 2 + offset), EntryKind::Command, "new".into())),
        );
        Stores::with_log(1, entries)
    };
    let a = cluster.start("a", log(id, 0)).await;
    let mut observer = a.raft.observe(|event| matches!(event, Observation::OtherCluster { .. }));
    let c = cluster.start("c", log(ClusterId::UNKNOWN, 1)).await;
    c.raft.wait_for("the election", |m| m.ready && m.configuration.cluster() == Some(id)).await;
    let observation = tokio::time::timeout(Duration::ZERO, observer.next()).await;
    assert!(observation.is_err(), "{observation:?}");
}
