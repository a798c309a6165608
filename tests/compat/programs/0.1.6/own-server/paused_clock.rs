//! Tests the service on a paused clock.

#[allow(dead_code, reason = "the test reads no value")]
mod store;

use std::time::Duration;

use autopilot::ManagedRaft;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::{Executor, Raft, transport::MemoryNetwork};
use store::Store;

#[tokio::test(start_paused = true)]
async fn dead_voter_is_replaced() -> anyhow::Result<()> {
    let (network, directory, mut servers) = (MemoryNetwork::new(), tempfile::tempdir()?, Vec::new());
    for id in ["n1", "n2", "n3", "n4"] {
        let parts = Raft::builder(id, Store::create(directory.path().join(id))?)
            .executor(Executor::tasks(|_| Duration::ZERO));
        let parts = parts.log_store(MemoryLog::new()).snapshots(MemorySnapshots::default());
        let server = ManagedRaft::builder(parts.transport(network.transport(id))).start().await?;
        if id == "n4" {
            drop(servers.pop());
        }
        server.form_or_join([("n1", "n1")], &[]).await?;
        servers.push(server);
        tokio::time::sleep(Duration::from_secs(30)).await;
    }
    assert_eq!(servers[0].health().await?.state.voters, ["n1", "n2", "n4"].map(Into::into));
    Ok(())
}
