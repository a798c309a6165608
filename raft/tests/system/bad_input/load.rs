//! Three servers over TCP under constant client load, monitored for panics and memory growth.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raft::storage::{FileSnapshots, SnapshotStore};
use raft::testing::MemoryFileSystem;
use raft::transport::TcpOptions;
use raft::{Config, Raft};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::support::{
    Cluster, Counter, Stores, TestServer, bootstrap_all, process, read_to_end, retry, wait_for_leader,
};

/// Counts panics in all threads, including those that a runtime catches.
static PANICS: AtomicU64 = AtomicU64::new(0);
/// The highest resident memory seen so far, in bytes.
static MEMORY_PEAK: AtomicU64 = AtomicU64::new(0);

pub(crate) struct LoadedCluster {
    pub(crate) inner: Cluster<Counter>,
    snapshot_stores: Vec<FileSnapshots>,
    memory_before: u64,
    background: JoinSet<()>,
}

/// A file snapshot store on an in-memory file system. Unlike `MemorySnapshots`, it verifies checksums.
pub(crate) fn empty_snapshots() -> FileSnapshots {
    FileSnapshots::open_on(Arc::new(MemoryFileSystem::new()), "snapshots", 2).unwrap()
}

/// The resident memory of this process, in bytes.
fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = statm.split_whitespace().nth(1).and_then(|pages| pages.parse::<u64>().ok());
    // The bound is only checked on Linux.
    pages.unwrap_or(0) * 4096
}

impl LoadedCluster {
    pub(crate) async fn start(options: TcpOptions, config: Config) -> Self {
        assert!(!process::is_shared(), "panics and memory are measured for the whole process");
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANICS.fetch_add(1, Ordering::SeqCst);
            previous_hook(panic);
        }));
        let mut inner = Cluster::over_tcp(config, options);
        let mut snapshot_stores = Vec::new();
        for id in ["a", "b", "c"] {
            let snapshots = empty_snapshots();
            snapshot_stores.push(snapshots.clone());
            inner
                .add_with(id, Stores::default(), Counter::default(), |builder| builder.snapshots(snapshots))
                .await;
        }
        bootstrap_all(&inner.servers).await;
        let mut cluster = Self { inner, snapshot_stores, memory_before: 0, background: JoinSet::new() };
        cluster.commit(20).await;
        cluster.memory_before = resident_bytes();
        let rafts = cluster.inner.servers.iter().map(|server| server.raft.clone()).collect();
        cluster.background.spawn(keep_proposing(rafts));
        cluster.background.spawn(watch_memory());
        cluster
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        let parse = |server: &TestServer<Counter>| server.raft.address().as_str().parse().unwrap();
        self.inner.servers.iter().map(parse).collect()
    }

    /// The highest term of any server.
    pub(crate) fn term(&self) -> u64 {
        self.inner.servers.iter().map(|server| server.raft.current_metrics().term.0).max().unwrap_or(0)
    }

    pub(crate) async fn leader(&self) -> usize {
        wait_for_leader(&self.inner.servers).await
    }

    pub(crate) fn assert_no_snapshot_stored(&self) {
        for (server, store) in self.inner.servers.iter().zip(&self.snapshot_stores) {
            assert_eq!(store.latest().unwrap(), None, "{} stored a snapshot", server.id);
        }
    }

    /// Commits this many commands.
    pub(crate) async fn commit(&self, count: usize) {
        let propose = async || {
            let results = self.inner.leader().await.raft.propose_all(vec![COMMAND; count]).await;
            results.into_iter().try_for_each(|result| result.map(drop))
        };
        retry("commits", propose).await;
    }

    pub(crate) async fn assert_still_commits(&self) {
        self.commit(10).await;
        assert_eq!(PANICS.load(Ordering::SeqCst), 0, "a thread panicked");
    }

    /// Asserts that the cluster still commits, all servers converge, no thread panicked, and memory grew by at most
    /// `memory_limit` bytes.
    pub(crate) async fn finish(mut self, memory_limit: u64) {
        self.assert_still_commits().await;
        let peak = MEMORY_PEAK.load(Ordering::SeqCst).max(resident_bytes());
        let growth = peak.saturating_sub(self.memory_before);
        assert!(growth <= memory_limit, "memory grew by {} MiB", growth >> 20);
        self.background.shutdown().await;
        let state = |server: &TestServer<Counter>| {
            (server.machine.count(), server.raft.current_metrics().commit_index)
        };
        self.inner.wait_for("convergence", |server| state(server) == state(&self.inner["a"])).await;
        self.inner.shutdown().await;
        assert_eq!(PANICS.load(Ordering::SeqCst), 0, "a thread panicked");
    }
}

const COMMAND: &str = "a small command";

/// Proposes one command at a time to the current leader.
async fn keep_proposing(rafts: Vec<Raft>) {
    loop {
        if let Some(leader) = rafts.iter().find(|raft| raft.current_metrics().ready) {
            let _ = leader.propose(COMMAND).await;
        }
        sleep(Duration::from_millis(5)).await;
    }
}

async fn watch_memory() {
    loop {
        MEMORY_PEAK.fetch_max(resident_bytes(), Ordering::SeqCst);
        sleep(Duration::from_millis(5)).await;
    }
}

/// Sends `bytes` on a new connection, half-closes it, and returns the response.
pub(crate) async fn exchange(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).await.unwrap();
    // The server may close the connection during the write.
    let _ = stream.write_all(bytes).await;
    let _ = stream.shutdown().await;
    read_to_end(stream).await
}
