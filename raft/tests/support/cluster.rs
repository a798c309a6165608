//! Clusters of [`TestServer`]s in one process. The free functions work with any transport.

use std::ops::{Index, IndexMut};

use raft::transport::{MemoryNetwork, TcpOptions, TcpTransport};
use raft::{Config, Configuration, Metrics, RaftBuilder, Role, Server, StartError, StateMachine};

use super::{CommandRecorder, RaftExt as _, Stores, TestServer, address, restartable_address, wait_until};

/// Servers that share a network and their settings. Index it by server id.
pub(crate) struct Cluster<M = CommandRecorder> {
    pub(crate) network: MemoryNetwork,
    /// If set, the servers use loopback sockets instead of `network`.
    tcp: Option<TcpOptions>,
    pub(crate) config: Config,
    pub(crate) servers: Vec<TestServer<M>>,
}

impl<M: StateMachine + Clone> Cluster<M> {
    pub(crate) fn in_memory(config: Config) -> Self {
        Self { network: MemoryNetwork::new(), tcp: None, config, servers: Vec::new() }
    }

    pub(crate) fn over_tcp(config: Config, options: TcpOptions) -> Self {
        Self { tcp: Some(options), ..Self::in_memory(config) }
    }

    /// A builder with this cluster's settings and network. A server that ran before gets the same address.
    pub(crate) async fn builder(&self, id: &str, stores: &Stores, machine: impl StateMachine) -> RaftBuilder {
        let builder = stores.builder(id, machine).config(self.config.clone());
        let Some(options) = self.tcp.clone() else {
            return builder.transport(self.network.transport(address(id)));
        };
        let earlier = self.servers.iter().find(|server| server.id == id);
        let address = earlier.map_or_else(restartable_address, |server| server.raft.address().to_string());
        builder.transport(TcpTransport::bind(address.as_str(), options).await.unwrap())
    }

    /// Starts a server and adds it to `servers`, but not to the Raft configuration.
    pub(crate) async fn add_with(
        &mut self,
        id: &'static str,
        stores: Stores,
        machine: M,
        configure: impl FnOnce(RaftBuilder) -> RaftBuilder,
    ) {
        let builder = self.builder(id, &stores, machine.clone()).await;
        let raft = configure(builder).start().await.unwrap();
        self.servers.push(TestServer { id, raft, machine, stores });
    }

    /// Starts a stopped server again, with its `machine` and `stores`.
    pub(crate) async fn resume(&mut self, id: &str) -> Result<(), StartError> {
        let builder = self.builder(id, &self[id].stores, self[id].machine.clone()).await;
        self[id].raft = builder.start().await?;
        Ok(())
    }

    pub(crate) async fn stop(&self, id: &str) {
        self[id].raft.shutdown().await;
    }

    pub(crate) async fn shutdown(&self) {
        for server in &self.servers {
            server.raft.shutdown().await;
        }
    }

    /// Waits for a leader that is ready.
    pub(crate) async fn leader(&self) -> &TestServer<M> {
        &self.servers[wait_for_leader(&self.servers).await]
    }

    /// The first server that is not `excluded`.
    pub(crate) fn other_than(&self, excluded: &TestServer<M>) -> &TestServer<M> {
        self.servers.iter().find(|server| server.id != excluded.id).unwrap()
    }

    /// Waits until every server satisfies `condition`.
    pub(crate) async fn wait_for(&self, what: &str, condition: impl Fn(&TestServer<M>) -> bool) {
        wait_until(what, || self.servers.iter().all(&condition)).await;
    }
}

impl Cluster {
    /// Starts the servers on an in-memory network, without bootstrapping them.
    pub(crate) async fn new(ids: &[&'static str], config: Config) -> Self {
        let mut cluster = Self::in_memory(config);
        for id in ids {
            cluster.add(id).await;
        }
        cluster
    }

    /// Starts the servers as voters on an in-memory network, and waits until the first is the leader.
    pub(crate) async fn bootstrapped(ids: &[&'static str], config: Config) -> Self {
        Self::in_memory(config).with_voters(ids).await
    }

    /// Adds these servers, and bootstraps the cluster with all servers as voters.
    pub(crate) async fn with_voters(mut self, ids: &[&'static str]) -> Self {
        for id in ids {
            self.add(id).await;
        }
        bootstrap_all(&self.servers).await;
        self
    }

    /// Starts a server on this cluster's network, without adding it to `servers`.
    pub(crate) async fn start(&self, id: &'static str, stores: Stores) -> TestServer {
        let machine = CommandRecorder::default();
        let raft = self.builder(id, &stores, machine.clone()).await.start().await.unwrap();
        TestServer { id, raft, machine, stores }
    }

    /// Starts an empty server and adds it to `servers`, but not to the Raft configuration.
    pub(crate) async fn add(&mut self, id: &'static str) {
        let server = self.start(id, Stores::default()).await;
        self.servers.push(server);
    }

    /// Restarts a server with an empty state machine.
    pub(crate) async fn restart(&mut self, id: &str) {
        self.stop(id).await;
        self[id].machine = CommandRecorder::default();
        self.resume(id).await.unwrap();
    }

    pub(crate) async fn restart_all(&mut self) {
        for position in 0..self.servers.len() {
            self.restart(self.servers[position].id).await;
        }
    }
}

impl<M> Index<&str> for Cluster<M> {
    type Output = TestServer<M>;

    fn index(&self, id: &str) -> &TestServer<M> {
        self.servers.iter().find(|server| server.id == id).unwrap()
    }
}

impl<M> IndexMut<&str> for Cluster<M> {
    fn index_mut(&mut self, id: &str) -> &mut TestServer<M> {
        self.servers.iter_mut().find(|server| server.id == id).unwrap()
    }
}

/// Bootstraps the first server with all of `servers` as voters, and waits for a leader.
pub(crate) async fn bootstrap_all<M>(servers: &[TestServer<M>]) {
    let voters = servers.iter().map(|server| Server::voter(server.id, server.raft.address().clone()));
    servers[0].raft.bootstrap(Configuration::new(voters.collect())).await.unwrap();
    wait_for_leader(servers).await;
}

/// Waits for a leader that has committed an entry of its term, and returns its position in `servers`.
pub(crate) async fn wait_for_leader<M>(servers: &[TestServer<M>]) -> usize {
    let is_leader =
        |metrics: &Metrics| metrics.role == Role::Leader && metrics.ready && !metrics.storage_failed;
    let mut leader = None;
    wait_until("a leader", || {
        leader = servers.iter().position(|server| is_leader(&server.raft.current_metrics()));
        leader.is_some()
    })
    .await;
    leader.unwrap()
}

/// Proposes each command to the leader from its own task, and asserts that all succeed.
pub(crate) async fn propose_concurrently(servers: &[TestServer], commands: impl Iterator<Item = String>) {
    let leader = &servers[wait_for_leader(servers).await].raft;
    let propose = |command| leader.spawn(async move |raft| raft.propose(command).await);
    for proposal in commands.map(propose).collect::<Vec<_>>() {
        proposal.await.unwrap().expect("the leader should commit every proposal");
    }
}

/// Whether all servers have applied the same `count` commands.
pub(crate) fn all_applied(servers: &[TestServer], count: usize) -> bool {
    servers.iter().all(|server| server.machine.count() == count)
        && servers[1..].iter().all(|server| server.commands() == servers[0].commands())
}
