//! Runs autopilot on whichever server leads. The leader stops, and the next one removes it.

use std::{error::Error, io, time::Duration};

use autopilot::{Autopilot, RaftApplication, Supervisor, ledger::LedgerStateMachine, supervise};
use bytes::Bytes;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::{
    Configuration, Raft, Server, SnapshotWriter, StateMachine, core::Entry, transport::MemoryNetwork,
};

async fn start(id: &str, network: &MemoryNetwork) -> Result<(Raft, Supervisor), Box<dyn Error>> {
    let (machine, ledger) = LedgerStateMachine::new(Echo);
    let builder = Raft::builder(id, machine).transport(network.transport(id));
    let raft = builder.log_store(MemoryLog::new()).snapshots(MemorySnapshots::default()).start().await?;
    // A server is dead after two seconds of silence.
    let application = RaftApplication::new(&raft, Duration::from_secs(2)).ledger(ledger);
    let supervisor = supervise(raft.leadership(), Autopilot::builder(raft.clone(), application));
    Ok((raft, supervisor))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (ids, network, mut servers) = (["n1", "n2", "n3", "n4"], MemoryNetwork::new(), Vec::new());
    for id in ids {
        servers.push(start(id, &network).await?);
    }
    servers[0].0.bootstrap(Configuration::new(ids.map(|id| Server::voter(id, id)).into())).await?;
    leader(&servers).await.0.shutdown().await;
    loop {
        let (raft, autopilot) = leader(&servers).await;
        println!("{}: {:?}", raft.id(), autopilot.remove_dead_servers().await);
        if autopilot.state().voters.len() == 3 {
            return Ok(());
        }
    }
}

async fn leader(servers: &[(Raft, Supervisor)]) -> (&Raft, Autopilot) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if let Some(leader) = servers.iter().find_map(|(raft, it)| Some((raft, it.current()?))) {
            return leader;
        }
    }
}

/// Stands for your state machine.
struct Echo;

impl StateMachine for Echo {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        commands.iter().map(|command| command.data.clone()).collect()
    }
    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }
    fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }
}
