//! Real `raft` servers with an in-memory network and storage. They run on the runtime's clock, which the test pauses,
//! so a busy machine cannot cause an election or a failed health check.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::ops::Index;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use autopilot::ledger::{LedgerStateMachine, ReplicatedLedger};
use autopilot::{ApplicationIntegration, Autopilot, Builder, Cluster, State, Supervisor, supervise};
use bytes::Bytes;
use parking_lot::Mutex;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{Configuration, Executor, Operation, Raft, SnapshotWriter, StateMachine};

use super::fakes::{address, autopilot_for, members};
use super::{poll, wait_until};

/// Fails on any command but its own.
pub(crate) struct Ping;

impl StateMachine for Ping {
    fn apply(&mut self, commands: &[raft::core::Entry]) -> Vec<Bytes> {
        assert!(commands.iter().all(|command| command.data == "ping"));
        vec!["pong".into(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) struct TestServer {
    pub(crate) raft: Raft,
    pub(crate) log: MemoryLog,
    pub(crate) ledger: ReplicatedLedger,
    delay: Arc<Mutex<Option<(Operation, Duration)>>>,
    supervisor: OnceLock<Supervisor>,
    adapter: OnceLock<Arc<dyn Cluster>>,
}

impl TestServer {
    /// Makes every such operation take this long. With `Duration::MAX` it never completes.
    pub(crate) fn delay(&self, operation: Operation, time: Duration) {
        *self.delay.lock() = Some((operation, time));
    }

    /// A builder with short intervals, because each simulated second costs heartbeats.
    pub(crate) fn autopilot(&self, application: impl ApplicationIntegration) -> Builder {
        let interval = Duration::from_millis(500);
        autopilot_for(self.raft.clone(), application).update_interval(interval).reconcile_interval(interval)
    }

    /// Runs autopilot whenever this server is the leader.
    pub(crate) fn supervise(&self, application: impl ApplicationIntegration) -> &Supervisor {
        self.supervisor.get_or_init(|| supervise(self.raft.leadership(), self.autopilot(application)))
    }

    /// Returns the same instance on every call, as the conformance suites require. It is created on first use, because
    /// it holds a handle that keeps the server running.
    pub(crate) fn adapter(&self) -> Arc<dyn Cluster> {
        self.adapter.get_or_init(|| Arc::new(self.raft.clone())).clone()
    }

    pub(crate) async fn shutdown(&self) {
        if let Some(supervisor) = self.supervisor.get() {
            supervisor.stop().await;
        }
        self.raft.shutdown().await;
    }
}

#[derive(Default)]
pub(crate) struct Servers {
    pub(crate) network: MemoryNetwork,
    pub(crate) by_id: BTreeMap<String, TestServer>,
}

impl Index<&str> for Servers {
    type Output = TestServer;

    fn index(&self, id: &str) -> &TestServer {
        &self.by_id[id]
    }
}

impl Servers {
    /// Starts the voters n1, n2 and so on, then `spares` servers that are not members. Returns once n1 leads and all
    /// voters have caught up.
    pub(crate) async fn start(voters: usize, spares: usize) -> Self {
        let mut servers = Self::default();
        for server in members(voters, spares) {
            servers.start_server(server.id.as_str(), MemoryLog::new()).await;
        }
        let leader = &servers["n1"].raft;
        leader.bootstrap(Configuration::new(members(voters, 0))).await.unwrap();
        wait_until("all voters have the first entry", async || {
            let metrics = leader.current_metrics();
            metrics.ready && metrics.peers.values().all(|peer| peer.match_id == metrics.last)
        })
        .await;
        servers
    }

    pub(crate) async fn start_server(&mut self, id: &str, log: MemoryLog) {
        let delay = Arc::new(Mutex::new(None));
        let injected = Arc::clone(&delay);
        let executor = Executor::tasks(move |operation| match *injected.lock() {
            Some((delayed, time)) if delayed == operation => time,
            _ => Duration::from_millis(1),
        });
        let (machine, ledger) = LedgerStateMachine::new(Ping);
        // Otherwise a leader whose state machine a test delays would transfer leadership.
        let config = raft::Config { apply_stall_limit: None, ..raft::Config::default() };
        let builder = Raft::builder(id, machine).config(config).executor(executor);
        let builder = builder.log_store(log.clone()).snapshots(MemorySnapshots::default());
        let raft = builder.transport(self.network.transport(address(id))).start().await.unwrap();
        let server =
            TestServer { raft, log, ledger, delay, supervisor: OnceLock::new(), adapter: OnceLock::new() };
        self.by_id.insert(id.to_owned(), server);
    }

    /// Runs autopilot on whichever server leads, with the application that is made for it.
    pub(crate) fn supervise<A: ApplicationIntegration>(&self, application: impl Fn(&TestServer) -> A) {
        for server in self.by_id.values() {
            server.supervise(application(server));
        }
    }

    /// Waits until a supervised autopilot has a state that meets `condition`, and returns it.
    pub(crate) async fn wait_for(&self, description: &str, condition: impl Fn(&State) -> bool) -> Autopilot {
        let running = || self.by_id.values().filter_map(|server| server.supervisor.get()?.current());
        let found = poll(async || running().find(|autopilot| condition(&autopilot.state()))).await;
        found.unwrap_or_else(|| {
            let states: Vec<_> = running().map(|autopilot| autopilot.state()).collect();
            panic!("timed out waiting until {description}: {states:#?}")
        })
    }
}
