//! A test cluster of openraft 0.9, and the tests specific to that version.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use autopilot::testing::{FakeApplication, FaultyCluster, TestCluster, cluster_conformance, runtime_clock};
use autopilot::{
    Autopilot, Cluster, ClusterError, NodeStatus, Server, ServerAddress, ServerId, Supervisor, supervise,
};
use autopilot_openraft::OpenRaftCluster;
use memstore09::{ClientRequest, IntoMemClientRequest, MemStore, TypeConfig as Types};
use openraft09::error::{Infallible, InstallSnapshotError, RPCError, RaftError, Unreachable};
use openraft09::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft09::storage::Adaptor;
use openraft09::{Config, Raft, raft as rpc};
use parking_lot::Mutex;

use crate::broken::Broken;
use crate::faults::{VersionedCluster, server, start_healthy};
use crate::links::{Links, SNAPSHOT_TRANSFER_TIME, node_id};
use crate::wait_until;

type RpcResult<T, E = Infallible> = Result<T, RPCError<u64, (), RaftError<u64, E>>>;
type Store = Adaptor<Types, Arc<MemStore>>;
type Running = (Raft<Types>, Arc<dyn Cluster>);

/// The servers, and the network between them.
#[derive(Clone, Default)]
pub(crate) struct Servers {
    running: Arc<Mutex<BTreeMap<u64, Running>>>,
    stores: Arc<Mutex<BTreeMap<u64, Store>>>,
    pub(crate) broken: bool,
    links: Links,
    from: u64,
    /// The server that this clone sends to: the first leader, unless the clone is a network client.
    to: u64,
}

impl Servers {
    async fn start(&self, id: u64) {
        let config = Config {
            heartbeat_interval: 500,
            election_timeout_min: 3000,
            election_timeout_max: 4000,
            install_snapshot_timeout: 60_000,
            ..Config::default()
        };
        let empty = Adaptor::new(MemStore::new_async().await).0;
        let store = self.stores.lock().entry(id).or_insert(empty).clone();
        let network = Self { from: id, ..self.clone() };
        let raft = Raft::new(id, Arc::new(config), network, store.clone(), store).await.unwrap();
        let adapter = OpenRaftCluster::new(raft.clone())
            .with_nodes(|id, ()| id.to_string().into(), |id, _| Some((id.as_str().parse().ok()?, ())));
        self.running.lock().insert(id, (raft, Arc::new(adapter)));
    }

    fn raft(&self, id: u64) -> Raft<Types> {
        self.running.lock()[&id].0.clone()
    }

    fn peer(&self) -> Result<Raft<Types>, Unreachable> {
        let raft = self.running.lock().get(&self.to).map(|(raft, _)| raft.clone());
        raft.filter(|_| self.links.is_connected(self.from, self.to))
            .ok_or_else(|| Unreachable::new(&io::Error::other("no route")))
    }
}

impl RaftNetworkFactory<Types> for Servers {
    type Network = Self;

    async fn new_client(&mut self, to: u64, _: &()) -> Self {
        Self { to, ..self.clone() }
    }
}

impl RaftNetwork<Types> for Servers {
    async fn append_entries(
        &mut self,
        request: rpc::AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<rpc::AppendEntriesResponse<u64>> {
        Ok(self.peer()?.append_entries(request).await.map_err(|error| Unreachable::new(&error))?)
    }

    async fn vote(
        &mut self,
        request: rpc::VoteRequest<u64>,
        _: RPCOption,
    ) -> RpcResult<rpc::VoteResponse<u64>> {
        Ok(self.peer()?.vote(request).await.map_err(|error| Unreachable::new(&error))?)
    }

    async fn install_snapshot(
        &mut self,
        request: rpc::InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<rpc::InstallSnapshotResponse<u64>, InstallSnapshotError> {
        tokio::time::sleep(SNAPSHOT_TRANSFER_TIME).await;
        Ok(self.peer()?.install_snapshot(request).await.map_err(|error| Unreachable::new(&error))?)
    }
}

#[async_trait]
impl TestCluster for Servers {
    fn adapters(&self) -> Vec<Arc<dyn Cluster>> {
        self.running
            .lock()
            .values()
            .map(|(_, adapter)| Arc::clone(adapter))
            .map(|adapter| if self.broken { Broken::wrap(adapter) } else { adapter })
            .collect()
    }

    fn newcomer(&self) -> (ServerId, ServerAddress) {
        ("3".into(), "3".into())
    }

    async fn start_newcomer(&mut self) {
        self.start(3).await;
    }

    async fn kill(&mut self, server: &Server) {
        let (raft, _) = self.running.lock().remove(&server.id.as_str().parse().unwrap()).unwrap();
        raft.shutdown().await.unwrap();
        // On 0.9, a dead server is only detected when it fails to replicate an entry.
        self.peer().unwrap().client_write_ff(ClientRequest::make_request("test", 1)).await.unwrap();
    }
}

#[async_trait]
impl FaultyCluster for Servers {
    async fn write(&self, server: &Server) -> bool {
        self.raft(node_id(server)).client_write(ClientRequest::make_request("test", 1)).await.is_ok()
    }

    async fn voters(&self, server: &Server) -> Option<BTreeSet<ServerAddress>> {
        let members = self.raft(node_id(server)).metrics().borrow().membership_config.clone();
        let [voters] = &members.membership().get_joint_config()[..] else { return None };
        Some(voters.iter().map(|id| id.to_string().into()).collect())
    }

    async fn hang_disk(&mut self, server: &Server) {
        let store = self.stores.lock()[&node_id(server)].clone();
        let (locked_tx, locked_rx) = tokio::sync::oneshot::channel();
        tokio::spawn(async move {
            let _guard = store.storage().await;
            locked_tx.send(()).unwrap();
            std::future::pending::<()>().await;
        });
        locked_rx.await.unwrap();
    }

    async fn cut_off(&mut self, server: &Server) {
        self.links.isolate(node_id(server));
    }

    async fn reconnect(&mut self) {
        self.links.reconnect();
    }

    async fn restart(&mut self, server: &Server) {
        self.raft(node_id(server)).shutdown().await.unwrap();
        self.start(node_id(server)).await;
    }
}

impl VersionedCluster for Servers {
    async fn start_three_voters() -> Self {
        let servers = Self::default();
        for id in 0..3 {
            servers.start(id).await;
        }
        servers.raft(0).initialize(BTreeSet::from([0, 1, 2])).await.unwrap();
        wait_until(&*servers.adapters()[0], |_| true).await;
        servers
    }

    fn supervise(&self, application: FakeApplication) -> Supervisor {
        let cluster = OpenRaftCluster::new(self.raft(0));
        supervise(cluster.leadership(), Autopilot::builder(cluster, application).clock(runtime_clock()))
    }

    fn disable_elections(&self, id: u64) {
        self.raft(id).runtime_config().elect(false);
    }

    async fn crash(&self) {
        self.raft(0).with_raft_state::<_, ()>(|_| panic!("injected crash")).await.unwrap_err();
    }

    async fn purge_log(&self) {
        let raft = self.raft(0);
        raft.trigger().snapshot().await.unwrap();
        let metrics = raft
            .wait(Some(SNAPSHOT_TRANSFER_TIME))
            .metrics(|metrics| metrics.snapshot.is_some(), "snapshot")
            .await
            .unwrap();
        raft.trigger().purge_log(metrics.snapshot.unwrap().index).await.unwrap();
        raft.wait(Some(SNAPSHOT_TRANSFER_TIME))
            .metrics(|metrics| metrics.purged.is_some(), "purge")
            .await
            .unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn passes_cluster_conformance_suite() {
    cluster_conformance(&mut Servers::start_three_voters().await).await;
}

#[tokio::test(start_paused = true)]
async fn change_is_refused_if_members_changed_since_view() {
    let servers = Servers::start_three_voters().await;
    let raft = servers.peer().unwrap();
    raft.add_learner(3, (), false).await.unwrap();
    wait_until(&OpenRaftCluster::new(raft), |view| view.configuration.servers().len() == 4).await;
    let outcome = servers.adapters()[0].remove_server("1".into(), None).await;
    assert!(matches!(outcome, Err(ClusterError::ConfigurationMoved { .. })), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn leader_drain_is_refused_without_leadership_transfer() {
    let servers = Servers::start_three_voters().await;
    let supervisor = servers.supervise(FakeApplication::knowing(&["0", "1", "2"]));
    let autopilot = supervisor.changes().wait_for(Option::is_some).await.unwrap().clone().unwrap();
    for error in [
        autopilot.drain("0", "").await.unwrap_err().to_string(),
        autopilot.transfer_leadership(None).await.unwrap_err().to_string(),
    ] {
        assert!(error.contains("cannot transfer leadership"), "{error}");
    }
    assert!(autopilot.overrides().await.unwrap().drained.is_empty());
    autopilot.drain("1", "").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn autopilot_replaces_dead_voter_and_stops_with_server() {
    let mut servers = Servers::start_three_voters().await;
    let (raft, interval) = (servers.peer().unwrap(), Duration::from_millis(300));
    let application = FakeApplication::knowing(&["0", "1", "2", "3"]);
    let mut config = autopilot::Config { server_stabilization_time: interval, ..Default::default() };
    config.removal.voter_after = Some(interval);
    config.health.suspension = interval;
    application.set_config(Some(config));
    let cluster = OpenRaftCluster::new(raft.clone());
    let leadership = cluster.leadership();
    let builder = Autopilot::builder(cluster, application.clone());
    let supervisor = supervise(
        leadership,
        builder.clock(runtime_clock()).update_interval(interval).reconcile_interval(interval),
    );

    servers.kill(&Server::voter("1", "1")).await;
    application.status("1", NodeStatus::Failed);
    servers.start(3).await;
    raft.add_learner(3, (), false).await.unwrap();
    let healed = ["0", "2", "3"].map(|id| Server::voter(id, id));
    wait_until(&*servers.adapters()[0], |view| view.configuration.servers() == healed).await;

    raft.shutdown().await.unwrap();
    let mut instances = supervisor.changes();
    assert!(tokio::time::timeout(Duration::from_secs(60), instances.wait_for(|_| false)).await.is_ok());
}

/// On 0.9 the no-op is an empty membership change, unless a concurrent write serves the purpose or the application
/// supplies its own no-op.
#[tokio::test(start_paused = true)]
async fn application_write_or_noop_avoids_membership_entry() {
    let servers = Servers::start_three_voters().await;
    let (raft, adapter, leader) = (servers.raft(0), &servers.adapters()[0], server("0"));
    let before = raft.metrics().borrow().clone();
    assert_eq!(tokio::join!(adapter.write_noop(), servers.write(&leader)), (Ok(()), true));
    let noop_adapter =
        OpenRaftCluster::new(raft.clone()).with_noop(|| ClientRequest::make_request("noop", 1));
    noop_adapter.write_noop().await.unwrap();
    wait_until(&noop_adapter, |view| view.last.index.0 == before.last_log_index.unwrap() + 2).await;
    assert_eq!(raft.metrics().borrow().membership_config, before.membership_config);
}

#[tokio::test(start_paused = true)]
async fn idle_cluster_without_heartbeats_raises_no_alarm() {
    let servers = Servers::start_three_voters().await;
    servers.raft(0).runtime_config().heartbeat(false);
    (0..3).for_each(|id| servers.disable_elections(id));
    let autopilot = start_healthy(&servers).await.current().unwrap();
    autopilot.disable_reconciliation();
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert!(autopilot.state().healthy, "{:?}", autopilot.findings());
}
