//! A test cluster of openraft 0.10, and the tests specific to that version.

#[path = "../../examples/heal/network.rs"]
mod network;
#[path = "../../examples/heal/store.rs"]
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use autopilot::membership::ConfigurationChange;
use autopilot::testing::{FakeApplication, FaultyCluster, TestCluster, cluster_conformance, runtime_clock};
use autopilot::{Autopilot, Cluster, Server, ServerAddress, ServerId, Supervisor, supervise};
use autopilot_openraft::OpenRaftCluster;
use openraft10::async_runtime::WatchReceiver;
use openraft10::{Config, EntryPayload, Membership};

use self::network::{Network, Raft, Registry};
use self::store::Store;
use crate::faults::{VersionedCluster, add_learner, server};
use crate::links::{Links, SNAPSHOT_TRANSFER_TIME, node_id};
use crate::wait_until;

#[derive(Default)]
pub(crate) struct Servers {
    stores: BTreeMap<u64, Store>,
    registry: Registry,
    links: Links,
    running: BTreeMap<u64, (Raft, Arc<dyn Cluster>)>,
}

impl Servers {
    fn raft(&self, id: u64) -> Raft {
        self.running[&id].0.clone()
    }

    async fn start(&mut self, id: u64) {
        let config = Config {
            heartbeat_interval: 500,
            election_timeout_min: 3000,
            election_timeout_max: 4000,
            ..Config::default()
        };
        let store = self.stores.entry(id).or_default();
        let (mut network, links) = (Network::new(&self.registry), self.links.clone());
        network.is_reachable = Arc::new(move |to| links.is_connected(id, to));
        network.snapshot_delay = SNAPSHOT_TRANSFER_TIME;
        let raft = Raft::new(id, Arc::new(config), network, store.clone(), store.clone()).await.unwrap();
        self.registry.lock().insert(id, raft.clone());
        let adapter = OpenRaftCluster::new(raft.clone())
            .with_nodes(|id, ()| format!("at {id}").into(), |id, _| Some((id.as_str().parse().ok()?, ())));
        self.running.insert(id, (raft, Arc::new(adapter)));
    }
}

#[async_trait]
impl TestCluster for Servers {
    fn adapters(&self) -> Vec<Arc<dyn Cluster>> {
        self.running.values().map(|(_, adapter)| Arc::clone(adapter)).collect()
    }

    fn newcomer(&self) -> (ServerId, ServerAddress) {
        ("3".into(), "at 3".into())
    }

    async fn start_newcomer(&mut self) {
        self.start(3).await;
    }

    async fn kill(&mut self, server: &Server) {
        let (raft, adapter) = self.running.remove(&server.id.as_str().parse().unwrap()).unwrap();
        raft.shutdown().await.unwrap();
        assert!(adapter.view().await.is_err());
    }
}

#[async_trait]
impl FaultyCluster for Servers {
    async fn write(&self, server: &Server) -> bool {
        self.raft(node_id(server)).client_write("test".to_owned()).await.is_ok()
    }

    async fn voters(&self, server: &Server) -> Option<BTreeSet<ServerAddress>> {
        let members = self.raft(node_id(server)).metrics().borrow_watched().membership_config.clone();
        let [voters] = &members.membership().get_joint_config()[..] else { return None };
        Some(voters.iter().map(|id| format!("at {id}").into()).collect())
    }

    async fn hang_disk(&mut self, server: &Server) {
        *self.stores[&node_id(server)].unsynced.lock() = Some(Vec::new());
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
        let mut servers = Self::default();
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
async fn voter_swap_is_atomic_and_keeps_other_learners() {
    let mut servers = Servers::start_three_voters().await;
    servers.start(3).await;
    let adapter = &servers.running[&0].1;
    for id in ["3", "4"] {
        adapter.add_nonvoter(id.into(), format!("at {id}").into(), None).await.unwrap();
    }
    for (id, address) in [("five", "at 5"), ("05", "at 5"), ("4", "elsewhere")] {
        assert!(!adapter.add_nonvoter(id.into(), address.into(), None).await.unwrap_err().may_have_changed());
    }
    assert!(
        !adapter.remove_server("0".into(), None).await.unwrap_err().may_have_changed(),
        "removing the leader must be refused"
    );
    let promote = ConfigurationChange::AddVoter { id: "3".into(), address: "at 3".into() };
    adapter
        .change_members(vec![promote, ConfigurationChange::RemoveServer { id: "1".into() }], None)
        .await
        .unwrap();
    adapter.remove_server("4".into(), None).await.unwrap();
    let voters = ["0", "2", "3"].map(|id| Server::voter(id, format!("at {id}")));
    assert_eq!(adapter.view().await.unwrap().configuration.servers(), voters);
}

#[tokio::test(start_paused = true)]
async fn next_leader_finishes_joint_change() {
    let servers = Servers::start_three_voters().await;
    let ((raft, first), (_, next)) = (&servers.running[&0], &servers.running[&1]);
    let joint = Membership::new_with_defaults(vec![[0, 1, 2].into(), [0, 1].into()], []);
    raft.append_membership(joint, EntryPayload::Blank, []).await.unwrap();
    first.caught_up().await.unwrap();
    first.transfer_leadership("1".into()).await.unwrap();
    wait_until(&**next, |view| view.configuration.is_joint()).await;
    next.caught_up().await.unwrap();
    let after = next.view().await.unwrap().configuration;
    assert_eq!((after.is_joint(), after.voters_count(), after.servers().len()), (false, 2, 3));
}

#[tokio::test(start_paused = true)]
async fn only_responding_member_counts_as_installing_snapshot() {
    let mut servers = Servers::start_three_voters().await;
    servers.purge_log().await;
    servers.hang_disk(&server("1")).await;
    add_learner(&mut servers).await;
    let adapter = &servers.adapters()[0];
    adapter.add_nonvoter("4".into(), "at 4".into(), None).await.unwrap();
    tokio::time::sleep(SNAPSHOT_TRANSFER_TIME / 2).await;
    let view = adapter.view().await.unwrap();
    assert_eq!(view.installing, ["3".into()].into());
    let hung = &view.stats[&"1".into()];
    assert!(hung.last_index < view.last.index, "a member whose disk hangs stores nothing");
    assert!(hung.last_contact.unwrap() <= SNAPSHOT_TRANSFER_TIME / 4, "it still responds to heartbeats");
    wait_until(&**adapter, |view| view.installing.is_empty()).await;
}
