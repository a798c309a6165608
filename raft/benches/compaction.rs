//! Measures throughput and counts snapshots while writing 1 GiB of commands to three servers with on-disk state
//! machines, first with an empty state and then with 1 GiB of it.
#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

#[path = "../examples/durable/store.rs"]
mod store;

use std::error::Error;
use std::time::{Duration, Instant};

use raft::storage::{DataDirectory, LogOptions};
use raft::transport::MemoryNetwork;
use raft::{Configuration, Observation, Raft, Server};

const IDS: [&str; 3] = ["n1", "n2", "n3"];
const VALUE_BYTES: usize = 60_000;
const BATCH: usize = 64;
const BATCHES: usize = (1_usize << 30).div_ceil(VALUE_BYTES * BATCH);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    let (root, network, mut servers) = (tempfile::tempdir()?, MemoryNetwork::new(), Vec::new());
    for id in IDS {
        let mut directory = DataDirectory::open(root.path().join(id))?;
        let builder = Raft::builder(id, store::Store::open(&directory.path().join("state.redb"))?);
        let builder =
            builder.log_store(directory.log(LogOptions::default())?).snapshots(directory.snapshots(2)?);
        servers.push(builder.transport(network.transport(id)).start().await?);
    }
    servers[0].bootstrap(Configuration::new(IDS.map(|id| Server::voter(id, id)).to_vec())).await?;
    servers[0].metrics().wait_for(|metrics| metrics.ready).await?;
    let is_snapshot = |observation: &Observation| matches!(observation, Observation::SnapshotTaken { .. });
    let mut observers: Vec<_> = servers.iter().map(|server| server.observe(is_snapshot)).collect();

    println!("| state at the start | MiB/s | full snapshots |\n|---|---|---|");
    let value = "x".repeat(VALUE_BYTES);
    for gibibytes in 0..2 {
        let start = Instant::now();
        for batch in 0..BATCHES {
            let commands = (0..BATCH).map(|key| format!("{gibibytes}/{batch:04}/{key:02}={value}"));
            servers[0].propose_all(commands).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        }
        let last = servers[0].current_metrics().last.index;
        for server in &servers {
            server.metrics().wait_for(|metrics| metrics.applied_index >= last).await?;
        }
        let (rate, mut snapshots) = (1024.0 / start.elapsed().as_secs_f64(), 0);
        for observer in &mut observers {
            while let Ok(Some(_)) = tokio::time::timeout(Duration::ZERO, observer.next()).await {
                snapshots += 1;
            }
        }
        println!("| {gibibytes} GiB | {rate:.1} | {snapshots} |");
    }
    Ok(())
}
