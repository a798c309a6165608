//! Three servers of this repository's `raft` crate with an in-memory log and network.
//!
//! `--batch N` proposes N commands per request. With `--inline 1` the state machine declares that it never blocks, so
//! commands are applied on the Raft task.

use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use load::{Error, Options, PAYLOAD};
use raft::core::Entry;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{Config, Configuration, Raft, Role, Server, SnapshotWriter, StateMachine};

struct NoOp {
    inline: bool,
}

impl StateMachine for NoOp {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        vec![Bytes::new(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }

    fn never_blocks(&self) -> bool {
        self.inline
    }
}

/// Starts a cluster. The first server is the leader.
async fn start(inline: bool) -> Result<Vec<Raft>, Error> {
    let network = MemoryNetwork::new();
    let ids = ["n1", "n2", "n3"];
    let mut rafts = Vec::new();
    for id in ids {
        let config = Config { election_timeout: Duration::from_secs(2), ..Config::default() };
        let builder = Raft::builder(id, NoOp { inline })
            .config(config)
            .log_store(MemoryLog::new())
            .snapshots(MemorySnapshots::new(2))
            .transport(network.transport(id));
        rafts.push(builder.start().await?);
    }
    let voters = ids.iter().map(|id| Server::voter(*id, *id)).collect();
    rafts[0].bootstrap(Configuration::new(voters)).await?;
    rafts[0].metrics().wait_for(|metrics| metrics.role == Role::Leader && metrics.ready).await?;
    Ok(rafts)
}

fn main() -> Result<(), Error> {
    let options = Options::from_args();
    let servers = memory::server_runtime(&options);
    let rafts = servers.block_on(start(options.get("inline").unwrap_or(0) != 0))?;
    let (leader, payload) = (rafts[0].clone(), Bytes::from(PAYLOAD.to_vec()));
    let batch: usize = options.get("batch").unwrap_or(1);
    memory::measure(&options, move || {
        let (leader, payload) = (leader.clone(), payload.clone());
        async move {
            if batch == 1 {
                leader.propose(payload).await?;
            } else {
                for result in leader.propose_all((0..batch).map(|_| payload.clone())).await {
                    result?;
                }
            }
            Ok(())
        }
    });
    Ok(())
}
