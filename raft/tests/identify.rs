//! Finding a removed server, and adding it again.

use std::time::Duration;

use raft::transport::SendError;
use raft::{Config, Configuration, IdentifyError, Observation, Server};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use crate::support::logs::capture_thread;
use crate::support::{
    ClosedPort, Cluster, RaftExt as _, Stores, address, no_elections, read_to_end, tcp_options,
};

/// Only a leader that removes itself learns of its removal.
#[tokio::test(start_paused = true)]
async fn removed_server_is_identified_and_added_again() {
    for (id, is_down) in [("a", true), ("a", false), ("c", true), ("c", false)] {
        let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
        cluster["a"].raft.propose("before").await.unwrap();
        if is_down {
            cluster.stop(id).await;
        }
        cluster.leader().await.raft.remove_server(id.into(), None).await.unwrap();
        if is_down {
            cluster.restart(id).await;
        }
        sleep(Duration::from_secs(3)).await;

        let leader = &cluster.leader().await.raft;
        let term = leader.propose("after").await.unwrap().id.term;
        assert!(leader.identify(id.into(), address(id).into()).await.unwrap());
        leader.add_nonvoter(id.into(), address(id).into(), None).await.unwrap();
        cluster.wait_for("replication", |server| server.commands() == ["before", "after"]).await;
        leader.add_voter(id.into(), address(id).into(), None).await.unwrap();
        assert_eq!(leader.current_metrics().term, term);
    }
}

async fn check_strangers(cluster: Cluster) {
    let cluster = cluster.with_voters(&["a", "b"]).await;
    let leader = &cluster["a"].raft;
    leader.remove_server("b".into(), None).await.unwrap();
    let empty = cluster.start("empty", Stores::default()).await.raft;
    let foreign = cluster.start("x", Stores::default()).await.raft;
    foreign.bootstrap(Configuration::new(vec![Server::voter("x", foreign.address().clone())])).await.unwrap();
    foreign.wait_until_ready().await;
    let observers =
        [leader, &foreign].map(|raft| raft.observe(|it| matches!(it, Observation::OtherCluster { .. })));

    let removed = &cluster["b"].raft;
    for (id, at, expected) in
        [("b", removed, true), ("c", removed, false), ("empty", &empty, false), ("x", &foreign, false)]
    {
        assert_eq!(leader.identify(id.into(), at.address().clone()).await.unwrap(), expected, "{id}");
    }
    for mut observer in observers {
        timeout(Duration::ZERO, observer.next()).await.unwrap_err();
    }
    let alone = Configuration::new(vec![Server::voter("empty", empty.address().clone())]);
    empty.bootstrap(alone).await.expect("the server should still have no state");

    let (logs, closed) = (capture_thread(), ClosedPort::new());
    let result = leader.identify("dead".into(), closed.address()).await;
    assert!(matches!(result, Err(IdentifyError::NoResponse(SendError::Unreachable { .. }))), "{result:?}");
    assert!(!logs.contains(&["\"dead\""]));
}

#[tokio::test(start_paused = true)]
async fn only_the_removed_server_is_identified_in_memory() {
    check_strangers(Cluster::in_memory(no_elections())).await;
}

#[tokio::test]
async fn only_the_removed_server_is_identified_over_tcp() {
    check_strangers(Cluster::over_tcp(no_elections(), tcp_options())).await;
}

#[tokio::test]
async fn abandoned_call_closes_its_connection() {
    let mut options = tcp_options();
    options.control_timeout = Duration::from_millis(50);
    let cluster = Cluster::over_tcp(no_elections(), options).with_voters(&["a"]).await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let call = cluster["a"].raft.spawn(async move |raft| raft.identify("b".into(), address.into()).await);
    let (connection, _) = silent.accept().await.unwrap();
    call.abort();
    assert!(!read_to_end(connection).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn rejecting_address_is_called_again_after_a_pause() {
    let mut cluster = Cluster::bootstrapped(&["a", "b"], Config::default()).await;
    let leader = cluster["a"].raft.clone();
    let identify = async || leader.identify("b".into(), address("b").into()).await.unwrap();
    leader.remove_server("b".into(), None).await.unwrap();
    cluster.stop("b").await;
    // Its id is the address of b.
    let other = cluster.start("b:1", Stores::default()).await;
    assert!(!identify().await);
    sleep(Duration::from_secs(4)).await;
    assert!(!identify().await);

    other.raft.shutdown().await;
    cluster.restart("b").await;
    assert!(!identify().await);
    sleep(Duration::from_secs(3)).await;
    assert!(identify().await);
}
