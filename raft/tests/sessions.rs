//! Client sessions on running clusters.
//!
//! A command that is resent after a leader change must take effect once (R23 in `tests/simulation/catalogue.md`).

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use raft::core::Entry;
use raft::sessions::{Session, SessionError, SessionRequest, SessionResponse, SessionStateMachine};
use raft::{Config, Raft, SnapshotWriter, StateMachine};

use crate::support::{
    Cluster, CommandRecorder, RaftExt as _, Stores, TestServer, address, bootstrap_all, with_timeout,
};

/// Starts three voters whose state machines wrap a `CommandRecorder`.
async fn start_cluster<S: StateMachine>(machine: impl Fn(CommandRecorder) -> S) -> Cluster {
    let mut cluster = Cluster::new(&[], Config::default()).await;
    for id in ["a", "b", "c"] {
        let configure = |builder| cluster.configure(id, builder);
        let server = TestServer::start_with_machine(id, Stores::default(), &machine, configure).await;
        cluster.servers.push(server);
    }
    bootstrap_all(&cluster.servers).await;
    cluster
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
#[tokio::test]
async fn r23_request_applies_once_across_leader_changes() {
    let cluster = start_cluster(SessionStateMachine::new).await;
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

/// Records every command before it is applied, as a proxy could record requests.
struct RecordingMachine<S>(S, Arc<Mutex<Vec<Entry>>>);

impl<S: StateMachine> StateMachine for RecordingMachine<S> {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.1.lock().unwrap().extend(commands.iter().cloned());
        self.0.apply(commands)
    }

    fn snapshot(&self) -> SnapshotWriter {
        self.0.snapshot()
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        self.0.restore(state)
    }
}

/// A faulty proxy sends every request to the leader three times at once, and replays it later, even after a leader
/// change.
#[tokio::test]
async fn r23_duplicated_and_delayed_requests_apply_once() {
    let recorded = Arc::new(Mutex::new(Vec::new()));
    let cluster =
        start_cluster(|recorder| RecordingMachine(SessionStateMachine::new(recorder), Arc::clone(&recorded)))
            .await;
    let mut session = Session::open(&cluster.leader().await.raft).await.unwrap();
    for n in 0..8 {
        let to = cluster.leader().await.raft.clone();
        let request = session.request(format!("{n}"));
        let results = tokio::join!(request.send(&to), request.send(&to), request.send(&to));
        for result in [results.0, results.1, results.2] {
            assert_eq!(result.unwrap().response, n.to_string(), "wrong position");
        }
        if n % 4 == 3 {
            with_timeout("a change of leader", to.transfer_leadership(None)).await.unwrap();
        }
        let earlier: Vec<Entry> = recorded.lock().unwrap().clone();
        let to = cluster.leader().await.raft.clone();
        for entry in earlier {
            let late = to.propose_with(entry.data, entry.extensions);
            // The replay opens a session, is a duplicate, or is outdated. Its effect on the state is checked below.
            with_timeout("a late request", late).await.unwrap();
            recorded.lock().unwrap().clear();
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
#[tokio::test]
async fn retry_without_session_may_apply_twice() {
    let cluster = start_cluster(|recorder| recorder).await;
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
        let applied = cluster.servers.iter().find(|server| server.raft.id() == to.id()).unwrap().commands();
        has_duplicate = applied.iter().collect::<BTreeSet<_>>().len() < applied.len();
        if has_duplicate {
            break;
        }
    }
    assert!(has_duplicate, "no retry was applied twice");
}
