//! The ready-made application, on real Raft servers.

use std::io::{self, Read};
use std::time::Duration;

use autopilot::ledger::LedgerStateMachine;
use autopilot::{Autopilot, Config, NodeStatus, RaftApplication, Supervisor, supervise};
use bytes::Bytes;
use raft::core::Entry;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{Configuration, Raft, Server, SnapshotWriter, StateMachine};

use crate::support::server::TestServer;
use crate::support::{id, wait_until};

/// Fails on any command but its own.
struct Ping;

impl StateMachine for Ping {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        assert!(commands.iter().all(|command| command.data == "ping"));
        vec!["pong".into(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

async fn start(id: &str, network: &MemoryNetwork) -> (Raft, Supervisor) {
    let (machine, ledger) = LedgerStateMachine::new(Ping);
    let builder = Raft::builder(id, machine).transport(network.transport(id)).log_store(MemoryLog::new());
    let raft = builder.snapshots(MemorySnapshots::default()).start().await.unwrap();
    let application = RaftApplication::new(&raft, Duration::from_secs(1))
        .config(Config { server_stabilization_time: Duration::from_secs(7), ..Config::default() })
        .tags(|id| [("rack", format!("rack of {id}"))])
        .ledger(ledger);
    let supervisor = supervise(raft.leadership(), Autopilot::builder(raft.clone(), application));
    (raft, supervisor)
}

#[tokio::test]
async fn next_leader_has_the_overrides_and_detects_the_failure() {
    let (ids, network, mut servers) = (["n1", "n2", "n3"], MemoryNetwork::new(), Vec::new());
    for id in ids {
        servers.push(start(id, &network).await);
    }
    servers[0].0.bootstrap(Configuration::new(ids.map(|id| Server::voter(id, id)).into())).await.unwrap();
    let leader = || servers.iter().find_map(|(raft, it)| Some((raft, it.current()?)));
    let first = std::cell::OnceCell::new();
    wait_until("a cordon is stored", async || {
        let Some((raft, autopilot)) = leader() else { return false };
        autopilot.cordon("n3", "noisy").await.is_ok() && first.set(raft).is_ok()
    })
    .await;
    let first = first.get().unwrap();
    first.shutdown().await;

    wait_until("the next leader sees the failure and takes writes", async || {
        let Some((raft, autopilot)) = leader() else { return false };
        let (state, Ok(overrides)) = (autopilot.state(), autopilot.overrides().await) else { return false };
        let Some(failed) = state.server(first.id()).filter(|it| it.node_status == NodeStatus::Failed) else {
            return false;
        };
        assert!(overrides.cordoned.contains_key(&id("n3")));
        assert_eq!(failed.meta["rack"], format!("rack of {}", first.id()));
        assert_eq!(state.server_stabilization_time, Duration::from_secs(7));
        raft.propose("ping").await.is_ok_and(|applied| applied.response == "pong")
    })
    .await;
}

#[tokio::test]
async fn ledger_of_an_unused_state_machine_is_refused() {
    let raft = TestServer::start(&MemoryNetwork::new(), "n1").await.raft;
    raft.bootstrap(Configuration::new(vec![Server::voter("n1", "n1:1")])).await.unwrap();
    let application =
        RaftApplication::new(&raft, Duration::from_secs(1)).ledger(LedgerStateMachine::new(Ping).1);
    let supervisor = supervise(raft.leadership(), Autopilot::builder(raft.clone(), application));
    wait_until("the error names the mistake", async || {
        let Some(autopilot) = supervisor.current() else { return false };
        autopilot.cordon("n2", "").await.unwrap_err().to_string().contains("was not given to")
    })
    .await;
}
