//! Clusters of [`TestServer`]s in one process. The free functions work with any transport.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raft::transport::MemoryNetwork;
use raft::{Clock, Config, Configuration, Executor, RaftBuilder, Role, Server, Time};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::{Stores, TestServer, address, wait_until};

/// Servers that share an in-memory network and a [`steady_clock`].
pub(crate) struct Cluster {
    pub(crate) network: MemoryNetwork,
    pub(crate) servers: Vec<TestServer>,
    clock: Clock,
    config: Config,
}

impl Cluster {
    /// Starts the servers without bootstrapping them.
    pub(crate) async fn new(ids: &[&'static str], config: Config) -> Self {
        let (network, clock) = (MemoryNetwork::new(), steady_clock());
        let mut cluster = Self { network, servers: Vec::new(), clock, config };
        for id in ids {
            cluster.add(id).await;
        }
        cluster
    }

    /// Starts the servers as voters and waits for a leader.
    pub(crate) async fn bootstrapped(ids: &[&'static str], config: Config) -> Self {
        let cluster = Self::new(ids, config).await;
        bootstrap_all(&cluster.servers).await;
        cluster
    }

    /// Gives a builder this cluster's tunables, network and clock.
    pub(crate) fn configure(&self, id: &str, builder: RaftBuilder) -> RaftBuilder {
        builder
            .config(self.config.clone())
            .transport(self.network.transport(address(id)))
            .executor(Executor::threads().with_clock(self.clock.clone()))
    }

    /// Starts a server on this cluster's network, without adding it to `servers`.
    pub(crate) async fn start(&self, id: &'static str, stores: Stores) -> TestServer {
        TestServer::start(id, stores, |builder| self.configure(id, builder)).await
    }

    /// Starts an empty server and adds it to `servers`, but not to the Raft configuration.
    pub(crate) async fn add(&mut self, id: &'static str) {
        let server = self.start(id, Stores::default()).await;
        self.servers.push(server);
    }

    pub(crate) async fn restart(&mut self, position: usize) {
        let old = &self.servers[position];
        old.raft.shutdown().await;
        self.servers[position] = self.start(old.id, old.stores.clone()).await;
    }

    pub(crate) async fn shutdown(&self) {
        for server in &self.servers {
            server.raft.shutdown().await;
        }
    }

    /// Waits for a leader that is ready.
    pub(crate) async fn leader(&self) -> &TestServer {
        &self.servers[wait_for_leader(&self.servers).await]
    }

    /// The first server that is not `excluded`.
    pub(crate) fn other_than(&self, excluded: &TestServer) -> &TestServer {
        self.servers.iter().find(|server| server.id != excluded.id).unwrap()
    }

    /// Waits until every server satisfies `condition`.
    pub(crate) async fn wait_for(&self, what: &str, condition: impl Fn(&TestServer) -> bool) {
        wait_until(what, || self.servers.iter().all(&condition)).await;
    }
}

/// A clock that barely advances while the process is descheduled, so that a busy machine causes no elections. It runs
/// until its last clone is dropped.
pub(crate) fn steady_clock() -> Clock {
    const STEP_MS: u64 = 5;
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

/// Bootstraps the first server with all of `servers` as voters, and waits for a leader.
pub(crate) async fn bootstrap_all(servers: &[TestServer]) {
    let voters = servers.iter().map(|server| Server::voter(server.id, server.raft.address().clone()));
    servers[0].raft.bootstrap(Configuration::new(voters.collect())).await.unwrap();
    wait_for_leader(servers).await;
}

/// Waits for a leader that has committed an entry of its term, and returns its position in `servers`.
pub(crate) async fn wait_for_leader(servers: &[TestServer]) -> usize {
    let is_leader = |server: &TestServer| {
        let metrics = server.raft.current_metrics();
        metrics.role == Role::Leader && metrics.ready && !metrics.storage_failed
    };
    let mut leader = None;
    wait_until("a leader", || {
        leader = servers.iter().position(is_leader);
        leader.is_some()
    })
    .await;
    leader.unwrap()
}

/// Proposes each command to the leader from its own task, and asserts that all succeed.
pub(crate) async fn propose_concurrently(servers: &[TestServer], commands: impl Iterator<Item = String>) {
    let leader = &servers[wait_for_leader(servers).await].raft;
    let mut proposals = JoinSet::new();
    for command in commands {
        let raft = leader.clone();
        proposals.spawn(async move { raft.propose(command).await });
    }
    for result in proposals.join_all().await {
        result.expect("the leader should commit every proposal");
    }
}

/// Whether all servers have applied the same `count` commands.
pub(crate) fn all_applied(servers: &[TestServer], count: usize) -> bool {
    let expected = servers[0].commands();
    expected.len() == count && servers[1..].iter().all(|server| server.commands() == expected)
}
