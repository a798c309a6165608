//! Adding, promoting and removing servers.

use std::io;
use std::time::Duration;

use raft::transport::SendError;
use raft::{ChangeError, Config, ConfigurationChange, LogIndex, ProposeError, ServerAddress, compat};

use crate::support::{Cluster, TestServer, address, voters, wait_until, with_timeout};

#[tokio::test(start_paused = true)]
async fn unreachable_server_is_not_promoted() {
    let config = Config { append_entries_max: 8, ..Config::default() };
    let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
    let leader = cluster.leader().await.raft.clone();
    let dead = leader.add_voter("dead".into(), "dead:1".into(), None);
    let alive = async {
        for n in 0..40 {
            leader.propose(format!("{n}")).await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let (dead, ()) = with_timeout("the change", async { tokio::join!(dead, alive) }).await;
    assert!(
        matches!(&dead, Err(ChangeError::NotCaughtUp { server, .. }) if *server == "dead".into()),
        "{dead:?}"
    );
    let members = leader.configuration().configuration;
    assert!(!members.is_voter(&"dead".into()) && members.server(&"dead".into()).is_some());
    let failure = leader.metrics().borrow().peers[&"dead".into()].last_failure.clone().unwrap();
    let source = io::ErrorKind::ConnectionRefused.into();
    assert_eq!(*failure, SendError::Unreachable { address: "dead:1".into(), source }.to_string());
    // A reachable server catches up and is promoted.
    cluster.add("d").await;
    with_timeout("the change", leader.add_voter("d".into(), address("d").into(), None)).await.unwrap();
    cluster.wait_for("replication", |server| server.machine.count() >= 40).await;

    let vote = |id: &str| ConfigurationChange::AddVoter { id: id.into(), address: format!("{id}:1").into() };
    let both = vec![vote("dead"), ConfigurationChange::RemoveServer { id: "d".into() }];
    let refused = leader.change_membership(both.clone(), None).await;
    assert!(
        matches!(&refused, Err(ChangeError::NotCaughtUp { server, .. }) if *server == "dead".into()),
        "{refused:?}"
    );
    assert!(!refused.unwrap_err().may_be_applied());
    // This call skips the catch-up check, but fails because the server has not advertised joint consensus.
    let unchecked = leader.change_membership_unchecked(both, None).await;
    assert!(
        matches!(unchecked, Err(ChangeError::NotSpoken { .. })),
        "expected the next check to fail: {unchecked:?}"
    );
    // A voter is recorded with its incarnation, which is unknown until it responds. So even this call fails.
    let forced =
        with_timeout("the change", leader.add_voter_unchecked("dead".into(), "dead:1".into(), None)).await;
    assert!(matches!(forced, Err(ChangeError::NotCaughtUp { .. })), "{forced:?}");
    cluster.add("e").await;
    with_timeout("the change", leader.add_voter_unchecked("e".into(), address("e").into(), None))
        .await
        .unwrap();
    let members = leader.configuration().configuration;
    assert!(members.is_voter(&"e".into()) && !members.is_voter(&"dead".into()));
}

#[tokio::test(start_paused = true)]
async fn removed_server_stops_if_configured() {
    for shutdown_on_remove in [true, false] {
        let config = Config { shutdown_on_remove, ..Config::default() };
        let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
        let removed = cluster.leader().await.id;
        let raft = cluster.leader().await.raft.clone();
        // A new leader rejects the change with `VotersUnheard` until a quorum of the remaining voters has responded.
        let removal = async {
            loop {
                match raft.remove_server(removed.into(), None).await {
                    Err(ChangeError::VotersUnheard) => tokio::time::sleep(Duration::from_millis(5)).await,
                    removed => return removed,
                }
            }
        };
        with_timeout("the removal", removal).await.unwrap();
        cluster.servers.retain(|server| server.id != removed);
        cluster.leader().await.raft.propose("x").await.expect("the remaining servers should commit");
        if shutdown_on_remove {
            let metrics = raft.metrics();
            wait_until("the shutdown", || metrics.has_changed().is_err()).await;
            with_timeout("the shutdown", raft.shutdown()).await;
            assert_eq!(raft.stats().to_map()["state"], "Shutdown");
        } else {
            assert_ne!(raft.stats().to_map()["state"], "Shutdown");
            assert!(matches!(raft.propose("y").await, Err(ProposeError::NotLeader { .. })));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn readmitted_server_is_not_stopped_by_its_old_removal() {
    let config =
        Config { shutdown_on_remove: true, append_entries_max: 1, inflight_max: 1, ..Config::default() };
    let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
    let leader = cluster.leader().await.raft.clone();
    leader.propose("before").await.unwrap();
    cluster.wait_for("replication", |server| server.machine.count() == 1).await;
    cluster.stop("c").await;
    leader.remove_server("c".into(), None).await.unwrap();
    for n in 0..100 {
        leader.propose(format!("{n}")).await.unwrap();
    }
    leader.add_nonvoter("c".into(), address("c").into(), None).await.unwrap();
    // With a round trip for each entry, it needs several election timeouts to reach its readmission.
    cluster.network.inject_faults(1, 25..=25, 0);
    cluster.restart("c").await;
    cluster.wait_for("c to catch up", |server| server.machine.count() == 101).await;
}

#[tokio::test]
async fn snapshots_continue_through_membership_changes() {
    let config = Config {
        snapshot_threshold: 5,
        snapshot_interval: Duration::ZERO,
        trailing_logs: 0,
        ..Config::default()
    };
    let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
    for id in ["d", "e"] {
        cluster.add(id).await;
    }
    let leader = cluster.leader().await.raft.clone();
    let load = async {
        for n in 0..300 {
            leader.propose(format!("{n}")).await.unwrap();
        }
    };
    let members = async {
        for _ in 0..3 {
            for id in ["d", "e"] {
                leader.add_nonvoter(id.into(), address(id).into(), None).await.unwrap();
                leader.add_voter(id.into(), address(id).into(), None).await.unwrap();
            }
            for id in ["d", "e"] {
                leader.remove_server(id.into(), None).await.unwrap();
            }
        }
        for id in ["d", "e"] {
            leader.add_voter(id.into(), address(id).into(), None).await.unwrap();
        }
    };
    with_timeout("the load", async { tokio::join!(load, members) }).await;
    let expected: Vec<String> = (0..300).map(|n| n.to_string()).collect();
    cluster.wait_for("convergence", |server| server.commands() == expected).await;
    let voters = |server: &TestServer| server.raft.configuration().configuration.voters_count();
    cluster
        .wait_for("the final configuration", |server| {
            voters(server) == 5 && server.raft.stats().last_snapshot.index > LogIndex(200)
        })
        .await;
    cluster.restart_all().await;
    cluster.leader().await;
    cluster.wait_for("recovery", |server| server.commands() == expected && voters(server) == 5).await;
}

/// In `compat`, a server's address is also its id.
#[tokio::test(start_paused = true)]
async fn compat_changes_membership_by_address() {
    let cluster = Cluster::new(&["a:1", "b:1", "c:1"], Config::default()).await;
    let one = voters(&["a:1"]);
    cluster.servers[0].raft.bootstrap(one).await.unwrap();
    let raft = cluster.leader().await.raft.clone();
    let address_of = |id: &str| ServerAddress::from(address(id));
    let voter_addresses = || -> Vec<ServerAddress> {
        raft.configuration().configuration.voters().map(|server| server.address.clone()).collect()
    };
    let added = compat::add_peer(&raft, address_of("b")).await.unwrap();
    assert_eq!(
        compat::add_peer(&raft, address_of("b")).await,
        Ok(added),
        "adding a peer again should be a no-op"
    );
    assert_eq!(voter_addresses(), [address_of("a"), address_of("b")]);
    assert!(raft.configuration().configuration.is_voter(&"b:1".into()), "the id should equal the address");
    compat::set_peers(&raft, &[address_of("a"), address_of("c")]).await.unwrap();
    assert_eq!(voter_addresses(), [address_of("a"), address_of("c")]);
    compat::remove_peer(&raft, &address_of("c")).await.unwrap();
    let removed = &cluster.servers[1].raft;
    assert!(matches!(
        compat::remove_peer(removed, &address_of("x")).await,
        Err(ChangeError::NotLeader { .. })
    ));
    assert!(matches!(compat::add_peer(removed, address_of("a")).await, Err(ChangeError::NotLeader { .. })));
    let unchanged = compat::remove_peer(&raft, &address_of("x")).await.expect("a no-op should succeed");
    assert_eq!(unchanged, raft.configuration().index);
    assert_eq!(voter_addresses(), [address_of("a")]);
}
