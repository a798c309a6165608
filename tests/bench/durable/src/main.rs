//! One server of the `raft` crate over TCP. If it becomes the leader, it runs the load and prints the result.
//!
//! It takes the same options as the program in `hashicorp/` and runs until it is killed. With `--inline 1` the state
//! machine declares that it never blocks, so commands are applied on the Raft task.

use std::io::{self, Read};

use bytes::Bytes;
use load::{Error, Options, PAYLOAD};
use raft::core::Entry;
use raft::storage::{DataDirectory, LogOptions, MemoryLog, MemorySnapshots};
use raft::transport::{TcpOptions, TcpTransport};
use raft::{Configuration, Raft, Role, Server, SnapshotWriter, StateMachine};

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

async fn start(options: &Options) -> Result<Raft, Error> {
    // A server's address is also its ID.
    let (address, members): (String, String) = (options.require("address"), options.require("members"));
    let transport = TcpTransport::bind(address.clone(), TcpOptions::default()).await?;
    let inline = options.get("inline").unwrap_or(0) != 0;
    let builder = Raft::builder(address.as_str(), NoOp { inline }).transport(transport);
    let builder = match options.get::<String>("data-dir") {
        Some(path) => {
            let mut directory = DataDirectory::open(path)?;
            builder.log_store(directory.log(LogOptions::default())?).snapshots(directory.snapshots(2)?)
        }
        None => builder.log_store(MemoryLog::new()).snapshots(MemorySnapshots::new(2)),
    };
    let raft = builder.start().await?;
    // The last member starts last and bootstraps the cluster.
    if members.split(',').next_back() == Some(&address) {
        let voters = members.split(',').map(|member| Server::voter(member, member));
        raft.bootstrap(Configuration::new(voters.collect())).await?;
    }
    Ok(raft)
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let options = Options::from_args();
    let raft = start(&options).await?;
    raft.metrics().wait_for(|metrics| metrics.role == Role::Leader && metrics.ready).await?;
    raft.barrier().await?;
    let (leader, payload) = (raft.clone(), Bytes::from(PAYLOAD.to_vec()));
    let client = move || {
        let (leader, payload) = (leader.clone(), payload.clone());
        async move {
            leader.propose(payload).await?;
            Ok(())
        }
    };
    load::measure(vec![client; options.require("clients")], options.require("seconds")).await;
    std::future::pending().await
}
