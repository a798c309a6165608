//! Restart time of an on-disk state machine with 100 MB and 1 GB of state, compared with restoring it from a snapshot.
#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

#[path = "../examples/durable/server.rs"]
mod server;
#[path = "../examples/durable/store.rs"]
mod store;

use std::path::Path;
use std::time::{Duration, Instant};

const VALUE_BYTES: usize = 50_000;
const RUNS: usize = 5;

/// Measures from opening the database to the first applied write.
async fn restart(dir: &Path, database: &str) -> Result<Duration, server::Error> {
    let start = Instant::now();
    let raft = server::start(dir, store::Store::open(&dir.join(database))?).await?;
    raft.propose("restarts=x").await?;
    let elapsed = start.elapsed();
    raft.shutdown().await;
    Ok(elapsed)
}

#[tokio::main]
async fn main() -> Result<(), server::Error> {
    println!("| state | restart: median (range) | with a restore |\n|---|---|---|");
    for megabytes in [100, 1000] {
        let dir = tempfile::tempdir()?;
        let dir = dir.path();
        let raft = server::start(dir, store::Store::open(&dir.join("state.redb"))?).await?;
        let value = "x".repeat(VALUE_BYTES);
        let commands = (0..megabytes * 1_000_000 / VALUE_BYTES).map(|key| format!("{key:08}={value}"));
        raft.propose_all(commands).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        raft.propose("restarts=").await?;
        raft.snapshot().await?;
        raft.shutdown().await;
        let mut times = Vec::new();
        for _ in 0..RUNS {
            times.push(restart(dir, "state.redb").await?);
        }
        times.sort_unstable();
        let restored = restart(dir, "empty.redb").await?;
        let (min, median, max) = (times[0], times[RUNS / 2], times[RUNS - 1]);
        println!("| {megabytes} MB | {median:.0?} ({min:.0?} to {max:.0?}) | {restored:.1?} |");
    }
    Ok(())
}
