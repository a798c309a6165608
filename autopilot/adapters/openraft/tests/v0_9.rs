//! openraft 0.9.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use autopilot::testing::{FakeApplication, TestCluster, cluster_conformance};
use autopilot::{Autopilot, Cluster, ClusterError, NodeStatus, Server, ServerAddress, ServerId, supervise};
use autopilot_openraft::OpenRaftCluster;
use memstore09::{ClientRequest, IntoMemClientRequest, MemStore, TypeConfig as Types};
use openraft09::error::{Infallible, InstallSnapshotError, RPCError, RaftError, Unreachable};
use openraft09::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft09::storage::Adaptor;
use openraft09::{Config, Raft, raft as rpc};
use parking_lot::Mutex;

use crate::until;

type Answer<T, E = Infallible> = Result<T, RPCError<u64, (), RaftError<u64, E>>>;
type Running = (Raft<Types>, Arc<dyn Cluster>);

/// The servers, and the network between them.
#[derive(Clone, Default)]
struct Servers {
    running: Arc<Mutex<BTreeMap<u64, Running>>>,
    /// To whom this clone speaks: the first leader, unless it is a client.
    to: u64,
}

impl Servers {
    /// Server 0 leads them for good.
    async fn of_three() -> Self {
        let servers = Self::default();
        tokio::join!(servers.start(0), servers.start(1), servers.start(2));
        servers.peer().unwrap().initialize(BTreeSet::from([0, 1, 2])).await.unwrap();
        until(&*servers.adapters()[0], |_| true).await;
        servers
    }

    async fn start(&self, id: u64) {
        let config = Arc::new(Config { enable_elect: id == 0, ..Config::default() });
        let (log, machine) = Adaptor::new(MemStore::new_async().await);
        let raft = Raft::new(id, config, self.clone(), log, machine).await.unwrap();
        let adapter = OpenRaftCluster::new(raft.clone())
            .with_nodes(|id, ()| id.to_string().into(), |id, _| Some((id.as_str().parse().ok()?, ())));
        self.running.lock().insert(id, (raft, Arc::new(adapter)));
    }

    fn peer(&self) -> Result<Raft<Types>, Unreachable> {
        let raft = self.running.lock().get(&self.to).map(|(raft, _)| raft.clone());
        raft.ok_or_else(|| Unreachable::new(&io::Error::other("it does not run")))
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
        ask: rpc::AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Answer<rpc::AppendEntriesResponse<u64>> {
        Ok(self.peer()?.append_entries(ask).await.map_err(|error| Unreachable::new(&error))?)
    }

    async fn vote(&mut self, ask: rpc::VoteRequest<u64>, _: RPCOption) -> Answer<rpc::VoteResponse<u64>> {
        Ok(self.peer()?.vote(ask).await.map_err(|error| Unreachable::new(&error))?)
    }

    async fn install_snapshot(
        &mut self,
        ask: rpc::InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Answer<rpc::InstallSnapshotResponse<u64>, InstallSnapshotError> {
        Ok(self.peer()?.install_snapshot(ask).await.map_err(|error| Unreachable::new(&error))?)
    }
}

#[async_trait]
impl TestCluster for Servers {
    fn adapters(&self) -> Vec<Arc<dyn Cluster>> {
        self.running.lock().values().map(|(_, adapter)| Arc::clone(adapter)).collect()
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
        // This version shows a silence only by an entry that is not taken.
        self.peer().unwrap().client_write_ff(ClientRequest::make_request("test", 1)).await.unwrap();
    }
}

#[tokio::test]
async fn it_passes_the_suite_for_engines() {
    cluster_conformance(&mut Servers::of_three().await).await;
}

#[tokio::test]
async fn a_change_is_refused_when_the_program_has_changed_the_members_since_the_view() {
    let servers = Servers::of_three().await;
    let raft = servers.peer().unwrap();
    raft.add_learner(3, (), false).await.unwrap();
    until(&OpenRaftCluster::new(raft), |view| view.configuration.servers().len() == 4).await;
    let outcome = servers.adapters()[0].remove_server("1".into(), None).await;
    assert!(matches!(outcome, Err(ClusterError::ConfigurationMoved { .. })), "{outcome:?}");
}

#[tokio::test]
async fn autopilot_replaces_a_dead_voter_and_ends_with_its_server() {
    let mut servers = Servers::of_three().await;
    let (raft, moment) = (servers.peer().unwrap(), Duration::from_millis(300));
    let application = FakeApplication::knowing(&["0", "1", "2", "3"]);
    let mut config = autopilot::Config { server_stabilization_time: moment, ..Default::default() };
    (config.removal.voter_after, config.health.suspension) = (Some(moment), moment);
    application.set_config(Some(config));
    let cluster = OpenRaftCluster::new(raft.clone());
    let (leadership, builder) = (cluster.leadership(), Autopilot::builder(cluster, application.clone()));
    let supervisor = supervise(leadership, builder.update_interval(moment).reconcile_interval(moment));

    servers.kill(&Server::voter("1", "1")).await;
    application.status("1", NodeStatus::Failed);
    servers.start(3).await;
    raft.add_learner(3, (), false).await.unwrap();
    let healed = ["0", "2", "3"].map(|id| Server::voter(id, id));
    until(&*servers.adapters()[0], |view| view.configuration.servers() == healed).await;

    raft.shutdown().await.unwrap();
    let mut runs = supervisor.changes();
    assert!(tokio::time::timeout(Duration::from_secs(60), runs.wait_for(|_| false)).await.is_ok());
}
