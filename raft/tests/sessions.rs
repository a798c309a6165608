//! Client sessions on running clusters.
//!
//! A command that is resent after a leader change must take effect once (R23 in `tests/simulation/catalogue.md`).

use std::time::Duration;

use raft::sessions::{Session, SessionError, SessionRequest, SessionResponse, SessionStateMachine};
use raft::{Config, Raft};

use crate::support::{
    Cluster, CommandRecorder, RaftExt as _, Stores, TestServer, address, voters, with_timeout,
};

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

/// The checksum of the first command passes through the leader's snapshot, the network, and the new server's disk.
#[tokio::test(start_paused = true)]
async fn server_that_has_only_a_snapshot_refuses_another_command_under_a_used_token() {
    let mut cluster = Cluster::in_memory(Config { trailing_logs: 0, ..Config::default() });
    let wrap = |builder: raft::RaftBuilder| builder.wrap_state_machine(SessionStateMachine::new);
    for id in ["a", "b"] {
        cluster.add_with(id, Stores::on_disk(), CommandRecorder::default(), wrap).await;
    }
    let (a, b) = (cluster["a"].raft.clone(), cluster["b"].raft.clone());
    a.bootstrap(voters(&["a"])).await.unwrap();
    a.wait_until_ready().await;
    let token = Session::open(&a).await.unwrap().to_string();
    token.parse::<Session>().unwrap().request("first").send(&a).await.unwrap();
    let snapshot = a.snapshot().await.unwrap().last;
    a.add_voter("b".into(), address("b").into(), None).await.unwrap();
    b.wait_for("the snapshot", |it| it.applied_index > snapshot.index).await;
    assert_eq!(b.stats().last_snapshot, snapshot);
    a.transfer_leadership(Some("b".into())).await.unwrap();
    b.wait_until_ready().await;

    let mut session: Session = token.parse().unwrap();
    let refused = session.request("second").send_to_leader(&b).await;
    assert_eq!(refused, Err(SessionError::NumberUsed { earlier: Some("0".into()) }));
    session.request("second").send_to_leader(&b).await.unwrap();
    assert_eq!(cluster["b"].commands(), ["first", "second"]);
}
