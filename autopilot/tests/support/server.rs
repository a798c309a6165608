//! A real `raft` server with an in-memory network and storage.

use std::io::{self, Read, Write};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use autopilot::{ApplicationIntegration, Autopilot, Cluster, Supervisor, supervise};
use bytes::Bytes;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{Raft, RaftBuilder, SnapshotWriter, StateMachine};

/// A state machine without state, for tests in which only the membership matters.
pub(crate) struct NoopMachine;

impl StateMachine for NoopMachine {
    fn apply(&mut self, commands: &[raft::core::Entry]) -> Vec<Bytes> {
        vec![Bytes::new(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_: &mut dyn Write| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

/// A running server at the address `ID:1`, optionally with autopilot.
pub(crate) struct TestServer {
    pub(crate) raft: Raft,
    pub(crate) log: MemoryLog,
    pub(crate) supervisor: Option<Supervisor>,
    adapter: OnceLock<Arc<dyn Cluster>>,
}

impl TestServer {
    pub(crate) async fn start(network: &MemoryNetwork, id: &str) -> Self {
        Self::with_machine(network, id, NoopMachine).await
    }

    pub(crate) async fn with_machine(network: &MemoryNetwork, id: &str, machine: impl StateMachine) -> Self {
        // A long timeout, so that a pause of this process does not depose the leader.
        let config = raft::Config { election_timeout: Duration::from_secs(5), ..raft::Config::default() };
        Self::from_builder(network, id, Raft::builder(id, machine).config(config), MemoryLog::new()).await
    }

    /// Adds storage and a transport to `builder`, and starts the server.
    pub(crate) async fn from_builder(
        network: &MemoryNetwork,
        id: &str,
        builder: RaftBuilder,
        log: MemoryLog,
    ) -> Self {
        let builder = builder
            .log_store(log.clone())
            .snapshots(MemorySnapshots::default())
            .transport(network.transport(format!("{id}:1")));
        Self { raft: builder.start().await.unwrap(), log, supervisor: None, adapter: OnceLock::new() }
    }

    /// Runs autopilot with short intervals whenever this server is the leader.
    pub(crate) fn supervised(mut self, application: impl ApplicationIntegration) -> Self {
        let builder = Autopilot::builder(self.raft.clone(), application)
            .update_interval(Duration::from_millis(100))
            .reconcile_interval(Duration::from_millis(200));
        self.supervisor = Some(supervise(self.raft.leadership(), builder));
        self
    }

    /// Returns the same instance on every call, as the conformance suites require. It is created on first use, because
    /// it holds a handle that keeps the server running.
    pub(crate) fn adapter(&self) -> Arc<dyn Cluster> {
        self.adapter.get_or_init(|| Arc::new(self.raft.clone())).clone()
    }

    pub(crate) fn supervisor(&self) -> &Supervisor {
        self.supervisor.as_ref().expect("the server is supervised")
    }

    pub(crate) async fn shutdown(&self) {
        if let Some(supervisor) = &self.supervisor {
            supervisor.stop().await;
        }
        self.raft.shutdown().await;
    }
}
