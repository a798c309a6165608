// The cluster on which the examples of the crate's front page run. They `include!` this file.

use std::io::{self, Read};
use std::time::Duration;

use autopilot::testing::runtime_clock;
use autopilot::{Autopilot, RaftApplication, Supervisor, supervise};
use bytes::Bytes;
use raft::core::Entry;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{Configuration, Executor, Raft, Role, Server, SnapshotWriter, StateMachine};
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

/// Starts three voters, and calls `example` with the leader and a follower.
#[tokio::main(flavor = "current_thread", start_paused = true)]
pub async fn run(example: impl AsyncFnOnce(&Raft, &Raft)) {
    let network = MemoryNetwork::new();
    let members = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}:8300")));
    let mut servers = Vec::new();
    for member in &members {
        let builder = Raft::builder(member.id.clone(), Stateless)
            .executor(Executor::tasks(|_| Duration::ZERO))
            .log_store(MemoryLog::new())
            .snapshots(MemorySnapshots::default())
            .transport(network.transport(member.address.clone()));
        servers.push(builder.start().await.unwrap());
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

/// Starts autopilot, stops `follower`, and waits until it counts as failed.
pub async fn after_failure(leader: &Raft, follower: &Raft) -> Supervisor {
    let application = RaftApplication::new(leader, MINUTE / 2);
    let builder = Autopilot::builder(leader.clone(), application).clock(runtime_clock());
    let supervisor = supervise(leader.leadership(), builder);
    sleep(MINUTE).await;
    follower.shutdown().await;
    sleep(MINUTE).await;
    supervisor
}
