//! Runs autopilot's conformance suites for Raft adapters, with and without fault injection, on real etcd members.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use autopilot::testing::{FaultScenario, FaultyCluster, TestCluster, cluster_conformance, fault_conformance};
use autopilot::{Cluster, Server, ServerAddress, ServerId};
use parking_lot::Mutex;
use serde_json::json;
use tokio::runtime::Runtime;

use super::adapter::adapter;
use super::members::{Etcd, try_write, url};
use super::proxy::{self, Faults};

struct Suite {
    adapter: Arc<dyn Cluster>,
    etcd: Etcd,
    /// The proxy on each member's peer URL.
    peers: Vec<Arc<Mutex<Faults>>>,
    /// Whether a partition lets heartbeats through.
    drop_entries_only: bool,
}

impl Suite {
    fn new() -> Self {
        let (mut etcd, mut peers) = (Etcd::new(), Vec::new());
        for member in &mut etcd.members {
            let backend = url();
            member.flags.push(format!("--listen-peer-urls={backend}"));
            peers.push(proxy::start(&member.peer, &backend));
        }
        Self { adapter: Arc::new(adapter(&etcd)), etcd: etcd.bootstrap(3), peers, drop_entries_only: false }
    }

    fn member(&self, server: &Server) -> usize {
        self.etcd.members.iter().position(|member| member.peer == server.address.as_str()).unwrap()
    }
}

#[async_trait]
impl TestCluster for Suite {
    fn adapters(&self) -> Vec<Arc<dyn Cluster>> {
        vec![Arc::clone(&self.adapter)]
    }

    fn newcomer(&self) -> (ServerId, ServerAddress) {
        ("n3".into(), self.etcd.members[3].peer.as_str().into())
    }

    async fn start_newcomer(&mut self) {
        self.etcd.wait_for_members("n0 n1 n2 (n3)");
        self.etcd.start(3, 4, "existing");
    }

    async fn kill(&mut self, server: &Server) {
        self.etcd.kill(self.member(server));
    }
}

#[async_trait]
impl FaultyCluster for Suite {
    async fn write(&self, server: &Server) -> bool {
        let client = self.etcd.members[self.member(server)].client.clone();
        tokio::task::spawn_blocking(move || try_write(&client).is_ok()).await.unwrap()
    }

    async fn voters(&self, server: &Server) -> Option<BTreeSet<ServerAddress>> {
        let list = self.etcd.call(self.member(server), "cluster/member/list", &json!({})).ok()?;
        let voters = list["members"].as_array()?.iter().filter(|member| member["isLearner"] != true);
        voters.map(|member| Some(member["peerURLs"][0].as_str()?.into())).collect()
    }

    async fn hang_disk(&mut self, server: &Server) {
        self.etcd.hang_disk(self.member(server));
    }

    async fn cut_off(&mut self, server: &Server) {
        for (member, peer) in self.peers.iter().enumerate() {
            peer.lock().discard.push(if self.drop_entries_only {
                format!("/raft/stream/msgapp/{}", server.id)
            } else if member == self.member(server) {
                "/raft".to_owned()
            } else {
                format!("X-Server-From: {}", server.id)
            });
        }
    }

    async fn reconnect(&mut self) {
        self.peers.iter().for_each(|peer| peer.lock().discard.clear());
    }

    async fn restart(&mut self, server: &Server) {
        self.etcd.kill(self.member(server));
        self.etcd.start(self.member(server), 4, "existing");
    }
}

fn check(scenario: FaultScenario) {
    // The adapter confirms the quorum before it sends a change, so a full partition would leave none in flight.
    let mut suite =
        Suite { drop_entries_only: scenario == FaultScenario::RestartWithinChange, ..Suite::new() };
    let runtime = Runtime::new().unwrap();
    runtime.block_on(fault_conformance(&mut suite, scenario));
    runtime.shutdown_background();
}

#[test]
#[ignore = "needs etcd"]
fn etcd_passes_cluster_conformance() {
    Runtime::new().unwrap().block_on(cluster_conformance(&mut Suite::new()));
}

#[test]
#[ignore = "needs etcd"]
fn hung_learner_is_not_promoted() {
    check(FaultScenario::HungNonvoter);
}

#[test]
#[ignore = "needs etcd"]
fn hung_follower_reduces_failure_tolerance() {
    check(FaultScenario::HungFollower);
}

#[test]
#[ignore = "needs etcd"]
fn hung_leader_is_replaced() {
    check(FaultScenario::HungLeader);
}

#[test]
#[ignore = "needs etcd"]
fn partitioned_learner_is_promoted_after_healing() {
    check(FaultScenario::CutOffNonvoter);
}

#[test]
#[ignore = "needs etcd"]
fn partitioned_follower_reduces_failure_tolerance() {
    check(FaultScenario::CutOffFollower);
}

#[test]
#[ignore = "needs etcd"]
fn partitioned_leader_is_replaced() {
    check(FaultScenario::CutOffLeader);
}

/// Restarts the leader while a membership change is in flight.
#[test]
#[ignore = "needs etcd"]
fn promotion_survives_leader_restart() {
    check(FaultScenario::RestartWithinChange);
}
