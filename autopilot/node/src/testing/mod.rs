//! A cluster in one process, for an application's tests. It uses real sockets on the loopback interface and real files.
//!
//! ```
//! # use autopilot_node::{Node, Replicated};
//! # #[derive(Default, serde::Serialize, serde::Deserialize)]
//! # struct Counter(u64);
//! # impl Replicated for Counter {
//! #     type Command = u64;
//! #     type Response = u64;
//! #     fn apply(&mut self, amount: u64) -> u64 { self.0 += amount; self.0 }
//! # }
//! use autopilot_node::testing::TestCluster;
//!
//! # #[tokio::main]
//! # async fn main() {
//! let mut cluster = TestCluster::start(3, || Node::builder("counter", Counter::default())).await;
//! let leader = cluster.leader().await;
//! cluster.stop(leader).await;
//! assert_eq!(cluster.node((leader + 1) % 3).propose(&5).await, Ok(5));
//! cluster.restart(leader).await;
//! assert_eq!(cluster.node(leader).read(|counter| counter.0).await, Ok(5));
//! cluster.shutdown().await;
//! # }
//! ```
//!
//! Every method panics if a node does not start, or if a wait takes longer than a minute.

#![allow(clippy::missing_panics_doc, reason = "the module's documentation says when")]

pub mod fuzz;

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use tempfile::TempDir;

use crate::{Builder, Node};

const PATIENCE: Duration = Duration::from_secs(60);

/// Nodes `n0`, `n1` and so on, with their data in a temporary directory.
pub struct TestCluster<S> {
    builder: Box<dyn Fn() -> Builder<S> + Send + Sync>,
    nodes: Vec<Option<Node<S>>>,
    founders: u32,
    directory: TempDir,
}

impl<S: Send + Sync + 'static> TestCluster<S> {
    /// Starts a cluster and waits until every node is ready. It overrides the builder's identity, directory and addresses,
    /// and shortens autopilot's intervals.
    pub async fn start(nodes: u32, builder: impl Fn() -> Builder<S> + Send + Sync + 'static) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut cluster = Self { builder: Box::new(builder), nodes: Vec::new(), founders: nodes, directory };
        for _ in 0..nodes {
            let node = cluster.launch(cluster.nodes.len()).await;
            cluster.nodes.push(Some(node));
        }
        cluster.ready().await;
        cluster
    }

    async fn launch(&self, index: usize) -> Node<S> {
        let name = format!("n{index}");
        let builder = (self.builder)()
            .data_dir(self.directory.path().join(&name))
            .join(self.running().map(|node| node.addresses().gossip))
            .bootstrap_expect(if index < self.founders as usize { self.founders } else { 0 })
            .configure(|config| {
                let free = SocketAddr::from(([127, 0, 0, 1], 0));
                (config.raft_addr, config.http_addr, config.gossip_addr) = (free, free, free);
                (config.node_id, config.node_name) = (Some(name.clone()), name);
                (config.update_interval, config.reconcile_interval) =
                    (Duration::from_millis(200), Duration::from_millis(400));
                config.autopilot.server_stabilization_time = Duration::from_secs(1);
            });
        builder.start().await.unwrap_or_else(|error| panic!("n{index} does not start: {error}"))
    }

    /// Returns a running node.
    #[must_use]
    pub fn node(&self, index: usize) -> &Node<S> {
        self.nodes[index].as_ref().unwrap_or_else(|| panic!("n{index} is stopped"))
    }

    /// Returns the running nodes.
    pub fn running(&self) -> impl Iterator<Item = &Node<S>> {
        self.nodes.iter().flatten()
    }

    /// Waits until every running node is ready.
    pub async fn ready(&self) {
        for node in self.running() {
            let ready = tokio::time::timeout(PATIENCE, node.ready()).await;
            assert!(matches!(ready, Ok(Ok(()))), "{} is not ready: {ready:?}", node.id());
        }
    }

    /// Waits for a leader and returns its index.
    pub async fn leader(&self) -> usize {
        let find = async {
            loop {
                match self.nodes.iter().position(|node| node.as_ref().is_some_and(Node::is_leader)) {
                    Some(leader) => return leader,
                    None => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        };
        tokio::time::timeout(PATIENCE, find).await.expect("a leader")
    }

    /// Adds a node, which joins as a non-voter, and returns its index.
    pub async fn add(&mut self) -> usize {
        let node = self.launch(self.nodes.len()).await;
        self.nodes.push(Some(node));
        self.nodes.len() - 1
    }

    /// Stops a node in order; a leader transfers leadership first.
    pub async fn stop(&mut self, index: usize) {
        if let Some(node) = self.nodes[index].take() {
            node.stop().await;
        }
    }

    /// Stops a node without a leadership transfer, so that the others see a failure.
    pub async fn crash(&mut self, index: usize) {
        self.node(index).raft().shutdown().await;
        self.stop(index).await;
    }

    /// Starts a node again with its data, on new ports. It does not wait until the node is ready.
    pub async fn restart(&mut self, index: usize) {
        self.stop(index).await;
        self.nodes[index] = Some(self.launch(index).await);
    }

    /// Stops all nodes and deletes their data.
    pub async fn shutdown(mut self) {
        for index in 0..self.nodes.len() {
            self.stop(index).await;
        }
    }
}

impl<S> fmt::Debug for TestCluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestCluster").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}
