//! A single running server.

use std::net::{TcpStream, UdpSocket};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft::core::{Entry, HardState, Write};
use raft::storage::{DataDirectory, LogOptions, LogStore, MemoryLog, MemorySnapshots};
use raft::testing::MemoryFileSystem;
use raft::transport::MemoryNetwork;
use raft::{Clock, Config, Configuration, Executor, Raft, RaftBuilder, Server, StateMachine, Term, Time};
use tokio::time::{Instant, MissedTickBehavior};

use super::{CommandRecorder, RaftExt as _, TIMEOUT};

/// Returns an address whose port stays free while its server restarts, because it is below the ephemeral range.
pub(crate) fn restartable_address() -> String {
    /// The UDP port of the same number reserves it against other tests, in any process.
    static RESERVED: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());
    let reserve = |address: &String| {
        UdpSocket::bind(address).map(|socket| RESERVED.lock().unwrap().push(socket)).is_ok()
            && TcpStream::connect_timeout(&address.parse().unwrap(), Duration::from_millis(100)).is_err()
    };
    (10_300..11_800).map(|port| format!("127.0.0.1:{port}")).find(reserve).expect("a free port")
}

/// The address of a server on a [`MemoryNetwork`]. An id that already is an address is returned unchanged.
pub(crate) fn address(id: &str) -> String {
    if id.contains(':') { id.to_owned() } else { format!("{id}:1") }
}

/// A configuration in which all of `ids` vote.
pub(crate) fn voters(ids: &[&str]) -> Configuration {
    Configuration::new(ids.iter().map(|id| Server::voter(*id, address(id))).collect())
}

/// Timeouts with which the bootstrapped server stays the leader, however slow the sockets and disks are.
pub(crate) fn no_elections() -> Config {
    Config { election_timeout: TIMEOUT, disk_stall_limit: TIMEOUT, ..Config::default() }
}

/// Runtime tasks in a test with `start_paused`, which would skip ahead while threads work. Otherwise threads, as in
/// production, with a [`steady_clock`].
pub(crate) fn executor() -> Executor {
    let start = Instant::now();
    std::thread::sleep(Duration::from_micros(1));
    if start.elapsed().is_zero() {
        Executor::tasks(|_| Duration::ZERO)
    } else {
        Executor::threads().with_clock(steady_clock())
    }
}

/// A clock that barely advances while the process is descheduled, so that a busy machine causes no elections. It runs
/// until its last clone is dropped.
fn steady_clock() -> Clock {
    const STEP_MS: u64 = 10;
    let millis = Arc::new(AtomicU64::default());
    let weak = Arc::downgrade(&millis);
    tokio::spawn(async move {
        let mut steps = tokio::time::interval(Duration::from_millis(STEP_MS));
        steps.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while let Some(millis) = weak.upgrade() {
            millis.fetch_add(STEP_MS, Ordering::Relaxed);
            drop(millis);
            steps.tick().await;
        }
    });
    Clock::new(move || Time::from_millis(millis.load(Ordering::Relaxed)))
}

/// A builder with empty in-memory stores and a private network. Tests override the parts that they exercise.
pub(crate) fn memory_builder(id: &str, machine: impl StateMachine) -> RaftBuilder {
    Stores::default().builder(id, machine)
}

/// Starts a single-voter cluster, bootstraps it unless it has state, and waits until the server is leader.
pub(crate) async fn start_single(builder: RaftBuilder) -> Raft {
    let raft = builder.start().await.unwrap();
    if !raft.has_state() {
        let voter = Server::voter(raft.id().clone(), raft.address().clone());
        raft.bootstrap(Configuration::new(vec![voter])).await.unwrap();
    }
    raft.wait_until_ready().await;
    raft
}

/// The stores of a server. Clones share their contents, so they survive a restart.
#[derive(Clone, Default)]
pub(crate) struct Stores {
    pub(crate) log: MemoryLog,
    pub(crate) snapshots: MemorySnapshots,
    /// If set, the server keeps files on this simulated disk instead.
    pub(crate) disk: Option<MemoryFileSystem>,
}

impl Stores {
    pub(crate) fn on_disk() -> Self {
        Self { disk: Some(MemoryFileSystem::new()), ..Self::default() }
    }

    /// In-memory stores with this term and these entries.
    pub(crate) fn with_log(term: u64, entries: Vec<Entry>) -> Self {
        let mut stores = Self::default();
        let hard_state = Some(HardState { term: Term(term), ..HardState::default() });
        stores.log.write(&[Write { hard_state, entries, ..Write::default() }]).unwrap();
        stores
    }

    pub(crate) fn directory(&self) -> DataDirectory {
        DataDirectory::open_on(Arc::new(self.disk.clone().unwrap()), "data").unwrap()
    }

    /// A builder with these stores, a private network and the test's [`executor`].
    pub(crate) fn builder(&self, id: &str, machine: impl StateMachine) -> RaftBuilder {
        let transport = MemoryNetwork::new().transport(address(id));
        let builder = Raft::builder(id, machine).transport(transport).executor(executor());
        if self.disk.is_none() {
            return builder.log_store(self.log.clone()).snapshots(self.snapshots.clone());
        }
        let mut directory = self.directory();
        let mut options = LogOptions::default();
        options.segment_bytes = 4096;
        options.spare_after_writes = u32::MAX; // disables preallocation of segments
        builder.log_store(directory.log(options).unwrap()).snapshots(directory.snapshots(2).unwrap())
    }
}

/// A running server, with access to its state machine and stores.
pub(crate) struct TestServer<M = CommandRecorder> {
    pub(crate) id: &'static str,
    pub(crate) raft: Raft,
    pub(crate) machine: M,
    pub(crate) stores: Stores,
}

impl TestServer {
    /// Starts a server with a [`CommandRecorder`]. `configure` may override any part of [`Stores::builder`].
    pub(crate) async fn start(
        id: &'static str,
        stores: Stores,
        configure: impl FnOnce(RaftBuilder) -> RaftBuilder,
    ) -> Self {
        let machine = CommandRecorder::default();
        let raft = configure(stores.builder(id, machine.clone())).start().await.unwrap();
        Self { id, raft, machine, stores }
    }

    /// The commands applied so far.
    pub(crate) fn commands(&self) -> Vec<String> {
        self.machine.commands()
    }
}
