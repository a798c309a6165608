//! Client sessions on running clusters.
//!
//! A command that is resent after a leader change must take effect once (R23 in `tests/simulation/catalogue.md`).

use std::collections::BTreeSet;
use std::time::Duration;

use raft::sessions::{Session, SessionError, SessionRequest, SessionResponse, SessionStateMachine};
use raft::storage::LogStore;
use raft::{Config, Raft};

use crate::support::{Cluster, CommandRecorder, RaftExt as _, Stores, TestServer, address, with_timeout};

/// Starts three voters whose state machines have sessions.
async fn start_cluster() -> Cluster {
    let mut cluster = Cluster::in_memory(Config::default());
    for id in ["a", "b", "c"] {
        let machine = CommandRecorder::default();
        let stores = Stores::default();
        let builder = cluster.builder(id, &stores, SessionStateMachine::new(machine.clone())).await;
        cluster.servers.push(TestServer { id, raft: builder.start().await.unwrap(), machine, stores });
    }
    cluster.with_voters(&[]).await
}

/// Sends a request to `to`, and retries it on the current leader. Counts the unknown outcomes, and heals the network
/// after each failure.
async fn send(
    request: &SessionRequest<'_>,
    to: &Raft,
    cluster: &Cluster,
    unknown: &mut usize,
) -> SessionResponse {
    let mut to = to.clone();
    let sending = async {
        loop {
            match request.send(&to).await {
                Ok(response) => return response,
                Err(SessionError::Propose(error)) => {
                    *unknown += usize::from(error.may_be_applied());
                    cluster.network.heal();
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    to = cluster.leader().await.raft.clone();
                }
                Err(other) => panic!("{other}"),
            }
        }
    };
    with_timeout("a request", sending).await
}

/// The same request is sent to successive leaders until one responds.
#[tokio::test(start_paused = true)]
async fn r23_request_applies_once_across_leader_changes() {
    let cluster = start_cluster().await;
    let mut session = Session::open(&cluster.leader().await.raft).await.unwrap();
    let mut unknown = 0;
    for n in 0..12 {
        let request = session.request(format!("{n}"));
        let to = cluster.leader().await.raft.clone();
        if n % 3 == 1 {
            // Drops all messages to the leader: the followers get the command, but the client gets no acknowledgement.
            for id in ["a", "b", "c"] {
                cluster.network.cut(address(id), to.address().clone());
            }
        }
        let response = send(&request, &to, &cluster, &mut unknown).await;
        assert_eq!(response.response, n.to_string(), "the response should be the command's position");
        let again = send(&request, &to, &cluster, &mut unknown).await;
        assert_eq!(again.response, response.response, "a retry should get the same response");
    }
    assert!(unknown > 0, "no attempt had an unknown outcome");
    let expected: Vec<String> = (0..12).map(|n| n.to_string()).collect();
    let end = session.request("the end");
    let to = cluster.leader().await.raft.clone();
    let end = send(&end, &to, &cluster, &mut unknown).await.id.index;
    for server in &cluster.servers {
        server.raft.wait_for("convergence", |m| m.applied_index >= end).await;
        assert_eq!(server.commands()[..12], expected);
        assert_eq!(server.commands().len(), 13);
    }
}

/// A faulty proxy sends every request to the leader three times at once, and replays it later, even after a leader
/// change.
#[tokio::test(start_paused = true)]
async fn r23_duplicated_and_delayed_requests_apply_once() {
    let cluster = start_cluster().await;
    let mut session = Session::open(&cluster.leader().await.raft).await.unwrap();
    let last_entry =
        |server: &TestServer| server.stores.log.clone().recover().unwrap().entries.pop().unwrap();
    let mut earlier = vec![last_entry(cluster.leader().await)];
    for n in 0..8 {
        let leader = cluster.leader().await;
        let to = leader.raft.clone();
        let request = session.request(format!("{n}"));
        let results = tokio::join!(request.send(&to), request.send(&to), request.send(&to));
        for result in [results.0, results.1, results.2] {
            assert_eq!(result.unwrap().response, n.to_string(), "wrong position");
        }
        earlier.push(last_entry(leader));
        if n % 4 == 3 {
            with_timeout("a change of leader", to.transfer_leadership(None)).await.unwrap();
        }
        let to = cluster.leader().await.raft.clone();
        for entry in earlier.clone() {
            let late = to.propose_with(entry.data, entry.extensions);
            // The replay opens a session, is a duplicate, or is outdated. Its effect on the state is checked below.
            with_timeout("a late request", late).await.unwrap();
        }
    }
    let to = cluster.leader().await.raft.clone();
    let end = with_timeout("the barrier", to.barrier()).await.unwrap();
    for server in &cluster.servers {
        server.raft.wait_for("convergence", |m| m.applied_index >= end.index).await;
        assert_eq!(server.commands(), (0..8).map(|n| n.to_string()).collect::<Vec<_>>());
    }
}

/// The control case: without sessions, the same retries apply commands twice.
#[tokio::test(start_paused = true)]
async fn retry_without_session_may_apply_twice() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let mut has_duplicate = false;
    for n in 0..20 {
        let mut to = cluster.leader().await.raft.clone();
        for id in ["a", "b", "c"] {
            cluster.network.cut(address(id), to.address().clone());
        }
        while with_timeout("a command", to.propose(format!("{n}"))).await.is_err() {
            cluster.network.heal();
            tokio::time::sleep(Duration::from_millis(5)).await;
            to = cluster.leader().await.raft.clone();
        }
        to.barrier().await.unwrap();
        let applied = cluster[to.id().as_str()].commands();
        has_duplicate = applied.iter().collect::<BTreeSet<_>>().len() < applied.len();
        if has_duplicate {
            break;
        }
    }
    assert!(has_duplicate, "no retry was applied twice");
}
