//! A cluster of one server that keeps its log and snapshots in a directory.

use std::path::Path;
use std::time::Duration;

use raft::storage::{DataDirectory, LogOptions};
use raft::transport::MemoryNetwork;
use raft::{Config, Configuration, Raft, Server, StateMachine};

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

/// Starts the server and waits until it leads and has applied its log.
pub(crate) async fn start(dir: &Path, machine: impl StateMachine) -> Result<Raft, Error> {
    let mut directory = DataDirectory::open(dir.join("raft"))?;
    let (heartbeat_interval, election_timeout) = (Duration::from_millis(5), Duration::from_millis(20));
    let raft = Raft::builder("n1", machine)
        .config(Config { heartbeat_interval, election_timeout, ..Config::default() })
        .log_store(directory.log(LogOptions::default())?)
        .snapshots(directory.snapshots(2)?)
        .transport(MemoryNetwork::new().transport("n1:1"))
        .start()
        .await?;
    if !raft.has_state() {
        raft.bootstrap(Configuration::new(vec![Server::voter("n1", "n1:1")])).await?;
    }
    raft.metrics().wait_for(|metrics| metrics.ready).await?;
    raft.linearizable_read().await?;
    Ok(raft)
}
