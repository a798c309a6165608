//! The servers of one simulation run, and fault injection.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft::core::Request;
use raft::sessions::SessionStateMachine;
use raft::storage::{DataDirectory, FileLog, FileSnapshots, LogOptions, StorageError};
use raft::testing::{LostPages, MemoryFileSystem};
use raft::transport::MemoryNetwork;
use raft::{Config, Executor, Operation, Raft, ServerId};
use rand::RngExt;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::checker::{Checker, lock};
use super::clients::{RunningServer, Servers, propose};
use super::server::{Latency, RandomCrash, SimulatedLog, Values};
use super::{Options, Random, SERVERS, random};
use crate::support::{HookedTransport, address, voters};

/// The shutdown deadline: five seconds for a hung thread, plus a margin.
const STOP_LIMIT: Duration = Duration::from_millis(5_100);

/// A simulated machine. It outlives the server processes that run on it.
struct Host {
    id: &'static str,
    fs: MemoryFileSystem,
    latency: Arc<Mutex<Latency>>,
    /// The task that checks this server's leadership changes.
    leadership_check: Option<JoinHandle<()>>,
    /// Whether an injected fault persists until the next restart.
    needs_restart: bool,
    /// How often a server has been started on this machine.
    starts: u64,
}

pub(crate) struct SimulatedCluster {
    seed: u64,
    options: Options,
    config: Config,
    checker: Arc<Checker>,
    network: MemoryNetwork,
    hosts: Vec<Host>,
    running: Servers,
    random: Random,
}

fn config(random: &mut Random) -> Config {
    Config {
        heartbeat_interval: Duration::from_millis(20),
        election_timeout: Duration::from_millis(120),
        disk_stall_limit: Duration::from_millis(500),
        snapshot_threshold: 25,
        trailing_logs: 5,
        snapshot_threshold_bytes: 16 << 10,
        log_bytes_max: 32 << 10,
        uncommitted_bytes_max: 8 << 10,
        lease_reads: random.random_bool(0.5),
        ..Config::default()
    }
}

impl SimulatedCluster {
    pub(crate) fn new(seed: u64, options: Options, checker: Arc<Checker>) -> Self {
        let host = |(number, id): (u64, &'static str)| Host {
            id,
            fs: MemoryFileSystem::new(),
            latency: Arc::new(Mutex::new(Latency::new(random(seed, 100 + number)))),
            leadership_check: None,
            needs_restart: false,
            starts: 0,
        };
        let mut faults = random(seed, 0);
        let network = MemoryNetwork::new();
        if !options.threads {
            network.inject_faults(
                seed,
                0..=faults.random_range(1..6),
                [0, 0, 10, 50][faults.random_range(0..4)],
            );
        }
        Self {
            seed,
            options,
            config: config(&mut faults),
            checker,
            network,
            hosts: (0..).zip(SERVERS).map(host).collect(),
            running: Arc::new(Mutex::new(vec![None; SERVERS.len()])),
            random: faults,
        }
    }

    pub(crate) fn servers(&self) -> Servers {
        Arc::clone(&self.running)
    }

    fn running_server(&self, position: usize) -> Option<RunningServer> {
        lock(&self.running)[position].clone()
    }

    pub(crate) async fn bootstrap(&mut self) {
        for position in 0..SERVERS.len() {
            self.start(position).await;
        }
        if let Some(first) = self.running_server(0)
            && let Err(error) = first.raft.bootstrap(voters(&SERVERS)).await
        {
            self.checker.violation(format!("bootstrap failed: {error}"));
        }
    }

    fn open(&self, position: usize) -> Result<(FileLog, FileSnapshots), StorageError> {
        let host = &self.hosts[position];
        let mut directory = DataDirectory::open_on(Arc::new(host.fs.clone()), "data")?;
        directory.bind_id(&host.id.into())?;
        let mut options = LogOptions::default();
        options.segment_bytes = 2000;
        Ok((directory.log(options)?, directory.snapshots(2)?))
    }

    /// Runs disk and state machine as tasks with simulated latency, or on real threads.
    fn executor(&self, position: usize) -> Executor {
        if self.options.threads {
            return Executor::threads();
        }
        let (latency, checker) = (Arc::clone(&self.hosts[position].latency), Arc::clone(&self.checker));
        Executor::tasks(move |operation| {
            let duration = lock(&latency).duration(operation);
            if duration == Duration::MAX {
                checker.hung.fetch_add(1, Ordering::Relaxed);
            }
            duration
        })
    }

    /// A transport that reports every outgoing request to the checker.
    fn transport(&self, id: &str) -> HookedTransport {
        let transport = HookedTransport::new(&self.network, id);
        let id = ServerId::from(id);
        let checker = Arc::clone(&self.checker);
        // Only a simulated clock bounds the interval between a leader's heartbeats.
        let heartbeat_gap_max = (!self.options.threads).then_some(self.config.election_timeout / 2);
        transport.set_filter(move |to, sequence, request| {
            checker.record_event(format_args!("{id} {} {sequence:?} {request:?}", to.id));
            if let (Request::Heartbeat { term, .. } | Request::Append { term, .. }, Some(gap_max)) =
                (request, heartbeat_gap_max)
            {
                checker.heartbeat(&id, *term, gap_max);
            }
            true
        });
        transport
    }

    async fn start(&mut self, position: usize) {
        let (log, snapshots) = match self.open(position) {
            Ok(stores) => stores,
            Err(error) => {
                return self
                    .checker
                    .violation(format!("{} failed to open its stores: {error}", SERVERS[position]));
            }
        };
        let executor = self.executor(position);
        let transport = self.transport(SERVERS[position]);
        let host = &mut self.hosts[position];
        host.starts += 1;
        let machine = Values { checker: Some((host.id, Arc::clone(&self.checker))), list: Arc::default() };
        let values = Arc::clone(&machine.list);
        let log = SimulatedLog {
            log,
            thread_latency: self.options.threads.then(|| Arc::clone(&host.latency)),
            early_ack: self.options.early_ack,
            unwritten: Vec::new(),
        };
        let started = Raft::builder(host.id, SessionStateMachine::new(machine))
            .config(self.config.clone())
            .log_store(log)
            .log_cache_bytes([0, 500, usize::MAX][(self.seed % 3) as usize])
            .snapshots(snapshots)
            .transport(transport)
            .executor(executor)
            .seed(self.seed.wrapping_mul(1000) + host.starts * 10 + position as u64)
            .start()
            .await;
        match started {
            Ok(raft) => {
                host.leadership_check =
                    Some(tokio::spawn(Arc::clone(&self.checker).watch_leadership(raft.clone())));
                lock(&self.running)[position] = Some(RunningServer { raft, values });
            }
            Err(error) => self.checker.violation(format!("{} failed to start: {error}", host.id)),
        }
    }

    fn describe(&self) -> String {
        let state = |server: &Option<RunningServer>| {
            server.as_ref().map_or_else(String::new, |server| {
                let metrics = server.raft.metrics().borrow().clone();
                format!(
                    "{} {} in {}, log to {}, commit {}, applied {}, {} commands, store failed: {}; ",
                    server.raft.id(),
                    metrics.role,
                    metrics.term,
                    metrics.last,
                    metrics.commit_index,
                    metrics.applied_index,
                    lock(&server.values).len(),
                    metrics.storage_failed
                )
            })
        };
        let describe: String = lock(&self.running).iter().map(state).collect();
        format!("{describe}{} commands in all", self.checker.order().len())
    }

    /// Simulates a power failure, possibly during a write. All pending calls must complete, and shutdown must finish
    /// even if the disk hangs.
    async fn crash(&mut self, position: usize) {
        let Some(server) = lock(&self.running)[position].take() else { return };
        let host = &mut self.hosts[position];
        self.checker.record_event(format_args!("crash {}", host.id));
        host.fs.stop_after(Some(self.random.random_range(0..6)));
        sleep(Duration::from_millis(self.random.random_range(0..5))).await;
        let start_time = Instant::now();
        let limit = if self.options.threads { self.checker.timeout } else { STOP_LIMIT };
        if timeout(limit, server.raft.shutdown()).await.is_err() {
            self.checker.violation(format!("{} did not stop within {:?}", host.id, start_time.elapsed()));
        }
        drop(server);
        if let Some(leadership_check) = host.leadership_check.take()
            && timeout(self.checker.timeout, leadership_check).await.is_err()
        {
            self.checker.violation(format!("the leadership watch of {} did not end", host.id));
        }
        host.fs.crash(&mut RandomCrash(&mut self.random));
        host.needs_restart = false;
        lock(&host.latency).hangs = None;
    }

    pub(crate) async fn inject_fault(&mut self) {
        let pause = self.random.random_range(10..150);
        sleep(Duration::from_millis(pause)).await;
        self.check_memory();
        let position = self.random.random_range(0..SERVERS.len());
        let other = (position + self.random.random_range(1..SERVERS.len())) % SERVERS.len();
        let is_up = self.running_server(position).is_some();
        let fault = self.random.random_range(0..18);
        self.checker.record_event(format_args!("fault {fault} {position} {other}"));
        let id = SERVERS[position];
        match fault {
            0..=1 => self.network.cut(address(id), address(SERVERS[other])),
            2..=3 => self.network.isolate(address(id)),
            4..=6 => self.network.heal(),
            7..=10 if is_up => {
                self.crash(position).await;
                if self.random.random_bool(0.5) {
                    self.start(position).await;
                }
            }
            7..=10 => self.start(position).await,
            11..=13 if is_up => self.inject_storage_fault(position),
            14 => lock(&self.hosts[position].latency).write = self.random.random_range(0..200_000),
            15 => lock(&self.hosts[position].latency).apply = self.random.random_range(0..100_000),
            16 => {
                let Some(server) = self.running_server(position) else { return };
                if timeout(self.checker.timeout, server.raft.transfer_leadership(None)).await.is_err() {
                    self.checker.violation("a leadership transfer timed out".to_owned());
                }
            }
            _ => {
                let Some(server) = self.running_server(position) else { return };
                let _ = timeout(Duration::from_millis(50), server.raft.snapshot()).await;
            }
        }
    }

    /// Injects a failed sync, a full disk, a hung disk or a hung state machine.
    fn inject_storage_fault(&mut self, position: usize) {
        let host = &mut self.hosts[position];
        host.needs_restart = true;
        match self.random.random_range(0..5) {
            0 => host.fs.fail_syncs(1, LostPages::Lost),
            1 => host.fs.fail_syncs(1, LostPages::Kept),
            2 => host.fs.set_capacity(Some(host.fs.used() + self.random.random_range(0..500))),
            // A hung thread would leak for the rest of the test process.
            _ if self.options.threads => {}
            3 => lock(&host.latency).hangs = Some(Operation::Write),
            _ => lock(&host.latency).hangs = Some(Operation::Apply),
        }
    }

    /// Checks that the in-memory log stays within its limits.
    fn check_memory(&self) {
        for server in lock(&self.running).iter().flatten() {
            let bytes = server.raft.metrics().borrow().log_bytes;
            // Allows for what was admitted just before the limit was reached, and for the leader's uncommitted entries.
            if bytes > self.config.log_bytes_max + self.config.uncommitted_bytes_max {
                self.checker
                    .violation(format!("{} keeps {bytes} bytes of its log in memory", server.raft.id()));
            }
        }
    }

    /// Clears all faults. A new command must then commit, and all servers must converge.
    pub(crate) async fn heal_and_converge(&mut self) {
        self.network.heal();
        for position in 0..SERVERS.len() {
            if self.hosts[position].needs_restart {
                self.crash(position).await;
            }
            {
                let mut latency = lock(&self.hosts[position].latency);
                latency.write = 1000;
                latency.apply = 1000;
            }
            if self.running_server(position).is_none() {
                self.start(position).await;
            }
        }
        let committed = timeout(self.checker.timeout, async {
            loop {
                for position in 0..SERVERS.len() {
                    let Some(server) = self.running_server(position) else { continue };
                    if propose(&server, &self.checker).await {
                        return;
                    }
                }
                sleep(Duration::from_millis(10)).await;
            }
        });
        if committed.await.is_err() {
            return self
                .checker
                .violation(format!("no command committed after the faults ended: {}", self.describe()));
        }
        let converged = timeout(self.checker.timeout, async {
            let complete = |server: &Option<RunningServer>| {
                server.as_ref().is_some_and(|server| *lock(&server.values) == self.checker.order())
            };
            while !lock(&self.running).iter().all(complete) {
                sleep(Duration::from_millis(5)).await;
            }
        });
        if converged.await.is_err() {
            self.checker.violation(format!("the servers did not converge: {}", self.describe()));
        }
    }

    pub(crate) async fn crash_all(&mut self) {
        for position in 0..SERVERS.len() {
            self.crash(position).await;
        }
    }
}
