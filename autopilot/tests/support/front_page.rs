// The cluster on which the examples of the crate's front page run. They `include!` this file.

use std::io::{self, Read};
use std::time::Duration;

use autopilot::{Autopilot, ManagedRaft, Supervisor};
use bytes::Bytes;
use raft::core::Entry;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{Configuration, Executor, Raft, RaftBuilder, Role, Server, SnapshotWriter, StartError, StateMachine};
use tokio::time::{sleep, timeout};

const MINUTE: Duration = Duration::from_secs(60);

struct Stateless;

impl StateMachine for Stateless {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        vec![Bytes::new(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

fn parts(network: &MemoryNetwork, id: &str, address: &str) -> RaftBuilder {
    Raft::builder(id, Stateless)
        .executor(Executor::tasks(|_| Duration::ZERO))
        .log_store(MemoryLog::new())
        .snapshots(MemorySnapshots::default())
        .transport(network.transport(address))
}

/// Starts three voters, and calls `example` with the leader and a follower.
#[tokio::main(flavor = "current_thread", start_paused = true)]
pub async fn run(example: impl AsyncFnOnce(&Raft, &Raft)) {
    let network = MemoryNetwork::new();
    let members = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}:8300")));
    let mut servers = Vec::new();
    for member in &members {
        servers.push(parts(&network, member.id.as_str(), member.address.as_str()).start().await.unwrap());
    }
    servers[0].bootstrap(Configuration::new(members.to_vec())).await.unwrap();
    sleep(MINUTE).await;
    let with_role = |role| servers.iter().find(|raft| raft.current_metrics().role == role).unwrap();
    timeout(10 * MINUTE, example(with_role(Role::Leader), with_role(Role::Follower))).await.unwrap();
}

/// Waits until autopilot runs.
pub async fn running(supervisor: &Supervisor) -> Autopilot {
    supervisor.changes().wait_for(Option::is_some).await.unwrap().clone().unwrap()
}

pub async fn start(parts: RaftBuilder) -> Result<ManagedRaft, StartError> {
    ManagedRaft::builder(parts).start().await
}

/// Forms a cluster of three, stops a server, and calls `example` with another once that one counts as failed.
#[tokio::main(flavor = "current_thread", start_paused = true)]
pub async fn after_failure(
    start: impl AsyncFn(RaftBuilder) -> Result<ManagedRaft, StartError>,
    example: impl AsyncFnOnce(&ManagedRaft),
) {
    let (network, mut servers) = (MemoryNetwork::new(), Vec::new());
    let founders = ["n1", "n2", "n3"].map(|id| (id, id));
    for (id, address) in founders {
        servers.push(start(parts(&network, id, address)).await.unwrap());
    }
    let form = async |server: &ManagedRaft| server.form_or_join(founders, &[]).await.unwrap();
    tokio::join!(form(&servers[0]), form(&servers[1]), form(&servers[2]));
    sleep(MINUTE).await;
    servers[2].raft().shutdown().await;
    sleep(MINUTE).await;
    timeout(MINUTE, example(&servers[0])).await.unwrap();
}
