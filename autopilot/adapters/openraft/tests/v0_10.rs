//! openraft 0.10.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use autopilot::testing::{TestCluster, cluster_conformance};
use autopilot::{Cluster, ConfigurationChange, Server, ServerAddress, ServerId};
use autopilot_openraft::OpenRaftCluster;
use openraft10::{EntryPayload, Membership};

use crate::network::{Network, Raft};
use crate::until;

#[derive(Default)]
struct Servers {
    network: Network,
    running: BTreeMap<u64, (Raft, Arc<dyn Cluster>)>,
}

impl Servers {
    async fn of_three() -> Self {
        let mut servers = Self::default();
        for id in 0..3 {
            servers.start(id).await;
        }
        servers.running[&0].0.initialize(BTreeSet::from([0, 1, 2])).await.unwrap();
        until(&*servers.running[&0].1, |_| true).await;
        servers
    }

    async fn start(&mut self, id: u64) {
        let raft = self.network.start(id).await;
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

#[tokio::test]
async fn it_passes_the_suite_for_engines() {
    cluster_conformance(&mut Servers::of_three().await).await;
}

#[tokio::test]
async fn a_voter_is_replaced_in_one_step_and_other_learners_stay() {
    let mut servers = Servers::of_three().await;
    servers.start(3).await;
    let adapter = &servers.running[&0].1;
    for id in ["3", "4"] {
        adapter.add_nonvoter(id.into(), format!("at {id}").into(), None).await.unwrap();
    }
    for (id, address) in [("five", "at 5"), ("05", "at 5"), ("4", "elsewhere")] {
        assert!(!adapter.add_nonvoter(id.into(), address.into(), None).await.unwrap_err().may_have_changed());
    }
    assert!(!adapter.remove_server("0".into(), None).await.unwrap_err().may_have_changed(), "it leads");
    let promote = ConfigurationChange::AddVoter { id: "3".into(), address: "at 3".into() };
    adapter
        .change_members(vec![promote, ConfigurationChange::RemoveServer { id: "1".into() }], None)
        .await
        .unwrap();
    adapter.remove_server("4".into(), None).await.unwrap();
    let voters = ["0", "2", "3"].map(|id| Server::voter(id, format!("at {id}")));
    assert_eq!(adapter.view().await.unwrap().configuration.servers(), voters);
}

#[tokio::test]
async fn the_next_leader_finishes_a_change_that_was_left_joint() {
    let servers = Servers::of_three().await;
    let ((raft, first), (_, next)) = (&servers.running[&0], &servers.running[&1]);
    let joint = Membership::new_with_defaults(vec![[0, 1, 2].into(), [0, 1].into()], []);
    raft.append_membership(joint, EntryPayload::Blank, []).await.unwrap();
    first.caught_up().await.unwrap();
    first.transfer_leadership("1".into()).await.unwrap();
    until(&**next, |view| view.configuration.is_joint()).await;
    next.caught_up().await.unwrap();
    let after = next.view().await.unwrap().configuration;
    assert_eq!((after.is_joint(), after.voters_count(), after.servers().len()), (false, 2, 3));
}
