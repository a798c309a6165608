//! Three servers over TCP under constant client load, monitored for panics and memory growth.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use raft::core::Entry;
use raft::storage::{FileSnapshots, SnapshotStore};
use raft::testing::MemoryFileSystem;
use raft::transport::{TcpOptions, TcpTransport};
use raft::{Config, Raft, RaftBuilder, Role, SnapshotWriter, StateMachine};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::support::{Stores, TestServer, bootstrap_all, read_to_end, wait_for_leader, wait_until};

/// Held by the running test, so that tests run one at a time.
static SERIAL: Mutex<()> = Mutex::const_new(());
/// Counts panics in all threads, including those that a runtime catches.
static PANICS: AtomicU64 = AtomicU64::new(0);

fn count_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANICS.fetch_add(1, Ordering::SeqCst);
            previous_hook(panic);
        }));
    });
}

/// Counts applied commands in constant memory.
#[derive(Clone, Default)]
struct Counter(Arc<AtomicU64>);

impl StateMachine for Counter {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.0.fetch_add(commands.len() as u64, Ordering::SeqCst);
        vec![Bytes::new(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        let count = self.0.load(Ordering::SeqCst);
        Box::new(move |out: &mut dyn Write| out.write_all(&count.to_be_bytes()))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let mut count = [0; 8];
        state.read_exact(&mut count)?;
        self.0.store(u64::from_be_bytes(count), Ordering::SeqCst);
        Ok(())
    }
}

pub(crate) struct LoadedCluster {
    pub(crate) servers: Vec<TestServer>,
    counters: Vec<Counter>,
    snapshot_stores: Vec<FileSnapshots>,
    /// The number of proposals acknowledged to the client.
    committed: Arc<AtomicU64>,
    memory_before: u64,
    memory_peak: Arc<AtomicU64>,
    background: JoinSet<()>,
    panics_before: u64,
    _serial: MutexGuard<'static, ()>,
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

fn is_leader(raft: &Raft) -> bool {
    let metrics = raft.metrics().borrow().clone();
    metrics.role == Role::Leader && metrics.ready
}

impl LoadedCluster {
    pub(crate) async fn start(options: TcpOptions, config: Config) -> Self {
        let serial = SERIAL.lock().await;
        count_panics();
        let config = Config {
            // A long timeout, so that late heartbeats on a busy machine cause no election.
            election_timeout: config.election_timeout.max(Duration::from_secs(5)),
            ..config
        };
        let (mut servers, mut counters, mut snapshot_stores) = (Vec::new(), Vec::new(), Vec::new());
        for id in ["a", "b", "c"] {
            let (counter, snapshots) = (Counter::default(), empty_snapshots());
            counters.push(counter.clone());
            snapshot_stores.push(snapshots.clone());
            let transport = TcpTransport::bind("127.0.0.1:0", options.clone()).await.unwrap();
            let configure = |builder: RaftBuilder| {
                builder.config(config.clone()).snapshots(snapshots).transport(transport)
            };
            servers.push(TestServer::start_with_machine(id, Stores::default(), |_| counter, configure).await);
        }
        bootstrap_all(&servers).await;
        let (committed, memory_peak) = (Arc::default(), Arc::default());
        let mut background = JoinSet::new();
        let rafts: Vec<Raft> = servers.iter().map(|server| server.raft.clone()).collect();
        background.spawn(propose(rafts, Arc::clone(&committed)));
        let mut cluster = Self {
            servers,
            counters,
            snapshot_stores,
            committed,
            memory_before: 0,
            memory_peak,
            background,
            panics_before: PANICS.load(Ordering::SeqCst),
            _serial: serial,
        };
        cluster.wait_for_commits(20).await;
        cluster.memory_before = resident_bytes();
        cluster.background.spawn(watch_memory(Arc::clone(&cluster.memory_peak)));
        cluster
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        let parse = |server: &TestServer| server.raft.address().as_str().parse().unwrap();
        self.servers.iter().map(parse).collect()
    }

    /// The highest term of any server.
    pub(crate) fn term(&self) -> u64 {
        self.servers.iter().map(|server| server.raft.current_metrics().term.0).max().unwrap_or(0)
    }

    pub(crate) async fn leader(&self) -> usize {
        wait_for_leader(&self.servers).await
    }

    pub(crate) fn assert_no_snapshot_stored(&self) {
        for (server, store) in self.servers.iter().zip(&self.snapshot_stores) {
            assert_eq!(store.latest().unwrap(), None, "{} stored a snapshot", server.id);
        }
    }

    /// Waits until `count` proposals in total have been acknowledged.
    pub(crate) async fn wait_for_commits(&self, count: u64) {
        wait_until("commits", || self.committed.load(Ordering::SeqCst) >= count).await;
    }

    pub(crate) async fn assert_still_commits(&self) {
        self.wait_for_commits(self.committed.load(Ordering::SeqCst) + 10).await;
        assert_eq!(PANICS.load(Ordering::SeqCst), self.panics_before, "a thread panicked");
    }

    /// Asserts that the cluster still commits, all servers converge, no thread panicked, and memory grew by at most
    /// `memory_limit` bytes.
    pub(crate) async fn finish(mut self, memory_limit: u64) {
        self.assert_still_commits().await;
        let peak = self.memory_peak.load(Ordering::SeqCst).max(resident_bytes());
        let growth = peak.saturating_sub(self.memory_before);
        assert!(growth <= memory_limit, "memory grew by {} MiB", growth >> 20);
        self.background.shutdown().await;
        let converged = || {
            let counts: Vec<_> =
                self.counters.iter().map(|counter| counter.0.load(Ordering::SeqCst)).collect();
            let commits: Vec<_> =
                self.servers.iter().map(|server| server.raft.current_metrics().commit_index).collect();
            counts.iter().all(|count| *count == counts[0]) && commits.iter().all(|index| *index == commits[0])
        };
        wait_until("convergence", converged).await;
        for server in &self.servers {
            server.raft.shutdown().await;
        }
        assert_eq!(PANICS.load(Ordering::SeqCst), self.panics_before, "a thread panicked");
    }
}

/// Proposes one command at a time to the current leader.
async fn propose(rafts: Vec<Raft>, committed: Arc<AtomicU64>) {
    loop {
        match rafts.iter().find(|raft| is_leader(raft)) {
            Some(leader) => {
                if leader.propose(&b"a small command"[..]).await.is_ok() {
                    committed.fetch_add(1, Ordering::SeqCst);
                }
            }
            None => sleep(Duration::from_millis(5)).await,
        }
        tokio::task::yield_now().await;
    }
}

async fn watch_memory(peak: Arc<AtomicU64>) {
    loop {
        peak.fetch_max(resident_bytes(), Ordering::SeqCst);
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
