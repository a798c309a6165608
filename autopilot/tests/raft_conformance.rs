//! Runs autopilot's conformance suites for Raft implementations on the `raft` crate, in memory and with time paused.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use autopilot::testing::{FaultScenario, FaultyCluster, TestCluster, cluster_conformance, fault_conformance};
use autopilot::{Cluster, Server, ServerAddress, ServerId};
use raft::Operation;
use raft::storage::MemoryLog;

use crate::support::fakes::address;
use crate::support::servers::{Servers, TestServer};

#[async_trait]
impl TestCluster for Servers {
    fn adapters(&self) -> Vec<Arc<dyn Cluster>> {
        self.by_id.values().map(TestServer::adapter).collect()
    }

    fn newcomer(&self) -> (ServerId, ServerAddress) {
        ("n4".into(), address("n4").into())
    }

    async fn start_newcomer(&mut self) {
        self.start_server("n4", MemoryLog::new()).await;
    }

    async fn kill(&mut self, server: &Server) {
        self.by_id.remove(server.id.as_str()).unwrap().shutdown().await;
    }
}

#[async_trait]
impl FaultyCluster for Servers {
    async fn write(&self, server: &Server) -> bool {
        self[server.id.as_str()].raft.propose("ping").await.is_ok()
    }

    async fn voters(&self, server: &Server) -> Option<BTreeSet<ServerAddress>> {
        let members = self[server.id.as_str()].raft.metrics().borrow().configuration.clone();
        (!members.is_joint()).then(|| members.voters().map(|voter| voter.address.clone()).collect())
    }

    async fn hang_disk(&mut self, server: &Server) {
        self[server.id.as_str()].delay(Operation::Write, Duration::MAX);
    }

    async fn cut_off(&mut self, server: &Server) {
        self.network.isolate(server.address.clone());
    }

    async fn reconnect(&mut self) {
        self.network.heal();
    }

    async fn restart(&mut self, server: &Server) {
        let log = self[server.id.as_str()].log.copy();
        self.kill(server).await;
        self.start_server(server.id.as_str(), log).await;
    }
}

#[tokio::test(start_paused = true)]
async fn raft_passes_cluster_conformance() {
    cluster_conformance(&mut Servers::start(3, 0).await).await;
}

#[tokio::test(start_paused = true)]
async fn raft_passes_fault_conformance() {
    for scenario in FaultScenario::ALL {
        println!("{scenario:?}");
        fault_conformance(&mut Servers::start(3, 0).await, *scenario).await;
    }
}
