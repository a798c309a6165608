//! Starts, stops, upgrades and partitions the nodes of a test.

use std::any::Any;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use tempfile::TempDir;

use super::replicas::{Comparable, Replica};
use super::support::{self, TIMEOUT};
use crate::config::AgentConfig;
use crate::machine::progress::Progress;
use crate::network::partition::Partition;
use crate::node::Node;
use crate::node::builder::Builder;
use crate::system::tasks::spawn_blocking;

/// Nodes `n0`, `n1` and so on, with their data in a temporary directory.
///
/// `S` is the state type of the application version that the cluster starts with, its *first type*. Nodes that are
/// upgraded or added later may have another.
pub struct TestCluster<S> {
    first_version: Version,
    slots: Vec<Slot>,
    initial_voters: u32,
    configure: Configure,
    directory: TempDir,
    state: std::marker::PhantomData<fn() -> S>,
}

/// One version of the application, as a function that starts a node of it.
type Version = Arc<dyn Fn(NodeOverrides) -> BoxFuture<'static, RunningNode> + Send + Sync>;

/// The test's changes to the configuration of every node.
type Configure = Arc<dyn Fn(&mut AgentConfig) + Send + Sync>;

/// One node of the cluster, running or stopped.
struct Slot {
    version: Version,
    running: Option<RunningNode>,
    /// Whether the node was listed in the latest call to `TestCluster::partition`.
    is_isolated: bool,
    partition: Arc<Partition>,
}

struct RunningNode {
    /// The `Node<T>`, where `T` is this node's own state type.
    typed: Box<dyn Any + Send + Sync>,
    /// The same server without its state.
    node: Node<()>,
    /// Compares and replays its state. `None` if the node runs the version that the cluster started with.
    replica: Option<Arc<dyn Replica>>,
}

/// What the cluster overrides in a builder.
struct NodeOverrides {
    name: String,
    data_dir: PathBuf,
    join: Vec<SocketAddr>,
    bootstrap_expect: u32,
    configure: Configure,
    partition: Arc<Partition>,
}

impl NodeOverrides {
    async fn start<S: Send + Sync + 'static>(self, mut builder: Builder<S>) -> Node<S> {
        let Self { name, data_dir, join, bootstrap_expect, configure, partition } = self;
        builder.spec.partition = partition;
        // Record the applied commands, so that `assert_replicas_agree` can replay them.
        builder.spec.progress =
            Arc::new(Progress { recording: Some(Default::default()), ..Progress::default() });
        let builder =
            builder.data_dir(data_dir).join(join).bootstrap_expect(bootstrap_expect).configure(|config| {
                let free = SocketAddr::from(([127, 0, 0, 1], 0));
                config.raft_addr = free;
                config.http_addr = free;
                config.gossip_addr = free;
                config.node_id = Some(name.clone());
                config.node_name = name.clone();
                config.update_interval = Duration::from_millis(200);
                config.reconcile_interval = Duration::from_millis(400);
                config.autopilot.server_stabilization_time = Duration::from_secs(1);
                configure(config);
            });
        builder.start().await.unwrap_or_else(|error| panic!("{name} does not start: {error}"))
    }
}

fn version<S: Send + Sync + 'static>(
    builder: impl Fn() -> Builder<S> + Send + Sync + 'static,
    replica: fn(&Node<S>) -> Option<Arc<dyn Replica>>,
) -> Version {
    Arc::new(move |overrides| {
        let builder = builder();
        Box::pin(async move {
            let typed = overrides.start(builder).await;
            let Node { server, proposer, encoder, fence, .. } = typed.clone();
            let node = Node { server, proposer, state: Arc::new(RwLock::new(())), encoder, fence };
            RunningNode { replica: replica(&typed), typed: Box::new(typed), node }
        })
    })
}

fn typed_version<S: Comparable>(builder: impl Fn() -> Builder<S> + Send + Sync + 'static) -> Version {
    version(builder, |node| Some(Arc::new(node.clone())))
}

impl<S: Send + Sync + 'static> TestCluster<S> {
    /// Starts a cluster and waits until every node is ready. It overrides the builder's identity, directory and
    /// addresses, and shortens autopilot's intervals.
    pub async fn start(nodes: u32, builder: impl Fn() -> Builder<S> + Send + Sync + 'static) -> Self {
        Self::start_with(nodes, builder, |_| {}).await
    }

    /// Like [`TestCluster::start`]. `configure` runs after those overrides, for every node, including those that are
    /// added or upgraded later.
    pub async fn start_with(
        nodes: u32,
        builder: impl Fn() -> Builder<S> + Send + Sync + 'static,
        configure: impl Fn(&mut AgentConfig) + Send + Sync + 'static,
    ) -> Self {
        let mut cluster = Self {
            first_version: version(builder, |_| None),
            slots: Vec::new(),
            initial_voters: nodes,
            configure: Arc::new(configure),
            directory: tempfile::tempdir().expect("a temporary directory"),
            state: std::marker::PhantomData,
        };
        for _ in 0..nodes {
            cluster.add().await;
        }
        support::bootstrap(&cluster.untyped()).await;
        cluster.ready().await;
        cluster
    }

    async fn launch(&mut self, index: usize) {
        let overrides = NodeOverrides {
            data_dir: self.data_dir(index),
            name: format!("n{index}"),
            join: self.all().map(|(_, running)| running.node.addresses().gossip).collect(),
            bootstrap_expect: if index < self.initial_voters as usize { self.initial_voters } else { 0 },
            configure: Arc::clone(&self.configure),
            partition: Arc::clone(&self.slots[index].partition),
        };
        self.apply_partition();
        self.slots[index].running = Some((self.slots[index].version)(overrides).await);
        self.apply_partition();
    }

    fn all(&self) -> impl Iterator<Item = (usize, &RunningNode)> {
        self.slots.iter().enumerate().filter_map(|(index, slot)| Some((index, slot.running.as_ref()?)))
    }

    fn untyped(&self) -> Vec<&Node<()>> {
        self.all().map(|(_, running)| &running.node).collect()
    }

    /// Returns a running node of the cluster's first type.
    #[must_use]
    pub fn node(&self, index: usize) -> &Node<S> {
        self.node_as(index)
    }

    /// Returns a running node of any type, as after [`TestCluster::upgrade`].
    #[must_use]
    pub fn node_as<T: 'static>(&self, index: usize) -> &Node<T> {
        let running = self.slots[index].running.as_ref().unwrap_or_else(|| panic!("n{index} is stopped"));
        running
            .typed
            .downcast_ref()
            .unwrap_or_else(|| panic!("the state of n{index} is no {}", std::any::type_name::<T>()))
    }

    /// Returns the running nodes of the cluster's first type.
    pub fn running(&self) -> impl Iterator<Item = &Node<S>> {
        self.all().filter_map(|(_, running)| running.typed.downcast_ref())
    }

    /// Returns the data directory of a node, running or stopped.
    #[must_use]
    pub fn data_dir(&self, index: usize) -> PathBuf {
        self.directory.path().join(format!("n{index}"))
    }

    /// Waits until every running node is ready: a member that has caught up with a leader.
    pub async fn ready(&self) {
        for (index, RunningNode { node, .. }) in self.all() {
            // Unlike `Node::ready`, this returns if the first migration was rejected, so that a test can examine that.
            let ready = tokio::time::timeout(TIMEOUT, node.caught_up()).await;
            assert!(matches!(ready, Ok(Ok(()))), "n{index} is not ready: {ready:?}");
        }
    }

    /// Waits for a leader that has a quorum, and returns its index.
    pub async fn leader(&self) -> usize {
        let find = async {
            loop {
                for (index, RunningNode { node, .. }) in self.all() {
                    if node.is_leader() && node.raft().verify_leader().await.is_ok() {
                        return index;
                    }
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, find).await.expect("a leader")
    }

    /// Adds a node of the first version, which joins as a non-voter, and returns its index.
    pub async fn add(&mut self) -> usize {
        self.push(Arc::clone(&self.first_version)).await
    }

    /// Like [`TestCluster::add`], with another version, which may have another type.
    pub async fn add_with<T: Comparable>(
        &mut self,
        builder: impl Fn() -> Builder<T> + Send + Sync + 'static,
    ) -> usize {
        self.push(typed_version(builder)).await
    }

    async fn push(&mut self, version: Version) -> usize {
        self.slots.push(Slot { version, running: None, is_isolated: false, partition: Arc::default() });
        self.launch(self.slots.len() - 1).await;
        self.slots.len() - 1
    }

    /// Stops a node gracefully; a leader transfers leadership first.
    pub async fn stop(&mut self, index: usize) {
        if let Some(running) = self.slots[index].running.take() {
            running.node.stop().await;
        }
    }

    /// Stops a node without a leadership transfer or a snapshot, so that the others see a failure.
    pub async fn crash(&mut self, index: usize) {
        let running = self.slots[index].running.as_ref().unwrap_or_else(|| panic!("n{index} is stopped"));
        running.node.raft().shutdown().await;
        self.stop(index).await;
    }

    /// Starts a node again with its data and version, on new ports. It does not wait until the node is ready.
    pub async fn restart(&mut self, index: usize) {
        self.stop(index).await;
        self.launch(index).await;
    }

    /// Like [`TestCluster::restart`], with another version from now on, which may have another type.
    pub async fn upgrade<T: Comparable>(
        &mut self,
        index: usize,
        builder: impl Fn() -> Builder<T> + Send + Sync + 'static,
    ) {
        self.slots[index].version = typed_version(builder);
        self.restart(index).await;
    }

    /// Cuts Raft, gossip and forwarding between these nodes and the others. It replaces an earlier partition.
    pub fn partition(&mut self, nodes: &[usize]) {
        assert!(nodes.iter().all(|index| *index < self.slots.len()), "not all of {nodes:?} exist");
        self.slots.iter_mut().enumerate().for_each(|(index, slot)| slot.is_isolated = nodes.contains(&index));
        self.apply_partition();
    }

    /// Ends the partition.
    pub fn heal(&mut self) {
        self.partition(&[]);
    }

    fn apply_partition(&self) {
        for slot in &self.slots {
            let others =
                self.slots.iter().enumerate().filter(|(_, other)| other.is_isolated != slot.is_isolated);
            let gossip = |other: &Slot| other.running.as_ref().map(|running| running.node.addresses().gossip);
            *slot.partition.0.write() =
                others.map(|(index, other)| (format!("n{index}"), gossip(other))).collect();
        }
    }

    /// Stops all nodes and deletes their data.
    pub async fn shutdown(self) {
        support::discard(&self.untyped()).await;
    }
}

impl<S: Comparable> TestCluster<S> {
    /// Panics unless all running nodes have the same state at one log index. Two nodes of different versions need only
    /// agree on the fields that one of the two versions knows.
    ///
    /// It also replays each node's commands, up to 10,000, a second later and with other hash seeds. So it panics if
    /// `apply` reads the clock or depends on the order of a hash map, even where the replicas agree by chance.
    pub async fn assert_replicas_agree(&self) {
        let replica = |index, running: &RunningNode| {
            running.replica.clone().unwrap_or_else(|| Arc::new(self.node(index).clone()))
        };
        let replicas: Vec<_> = self.all().map(|(index, running)| (index, replica(index, running))).collect();
        let states =
            tokio::time::timeout(TIMEOUT, self.states(&replicas)).await.expect("a pause in the writes");
        for (position, ((one, replica), state)) in replicas.iter().zip(&states).enumerate() {
            for ((other, other_replica), other_state) in replicas.iter().zip(&states).take(position) {
                let differences =
                    (replica.difference(state, other_state), other_replica.difference(other_state, state));
                if let (Some(path), Some(_)) = differences {
                    panic!("n{other} and n{one} differ in {path}");
                }
            }
        }
        for (index, replica) in replicas {
            let replayed = spawn_blocking(move || replica.replay()).await.expect("a replay");
            if let Some(result) = replayed {
                panic!("apply is not deterministic: a replay on n{index} gives {result}");
            }
        }
    }

    /// Returns the encoded states after the same command.
    async fn states(&self, replicas: &[(usize, Arc<dyn Replica>)]) -> Vec<Vec<u8>> {
        let changes = || {
            let of_node = |node: &Node<()>| node.server.replica.progress.changes.load(Ordering::Acquire);
            self.untyped().into_iter().map(of_node).sum::<u64>()
        };
        loop {
            let before = changes();
            for (index, RunningNode { node, .. }) in self.all() {
                node.read_index().await.unwrap_or_else(|error| panic!("n{index} cannot catch up: {error}"));
            }
            let states = replicas.iter().map(|(_, replica)| replica.encode()).collect();
            if changes() == before {
                return states;
            }
        }
    }
}

impl<S> fmt::Debug for TestCluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes: Vec<_> =
            self.slots.iter().map(|slot| slot.running.as_ref().map(|running| &running.node)).collect();
        f.debug_struct("TestCluster").field("nodes", &nodes).finish_non_exhaustive()
    }
}
