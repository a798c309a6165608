//! Runs autopilot's conformance suite for Raft implementations under faults on the `raft` crate, in memory and with
//! time paused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use autopilot::membership::Configuration;
use autopilot::testing::{FaultScenario, FaultyCluster, TestCluster, fault_conformance};
use autopilot::{Cluster, Server, ServerAddress, ServerId};
use raft::storage::MemoryLog;
use raft::transport::MemoryNetwork;
use raft::{Executor, Operation, Raft};

use crate::support::server::{NoopMachine, TestServer};

struct Servers {
    network: MemoryNetwork,
    running: BTreeMap<ServerId, TestServer>,
    /// While a server's flag is set, its writes never complete.
    hung_disks: BTreeMap<ServerId, Arc<AtomicBool>>,
}

impl Servers {
    async fn start(&mut self, id: &ServerId, log: MemoryLog) {
        let hung = Arc::new(AtomicBool::new(false));
        self.hung_disks.insert(id.clone(), Arc::clone(&hung));
        let executor = Executor::tasks(move |operation| match operation {
            Operation::Write if hung.load(Ordering::Relaxed) => Duration::MAX,
            _ => Duration::from_millis(1),
        });
        let builder = Raft::builder(id.clone(), NoopMachine).executor(executor);
        let server = TestServer::from_builder(&self.network, id.as_str(), builder, log).await;
        self.running.insert(id.clone(), server);
    }
}

#[async_trait]
impl TestCluster for Servers {
    fn adapters(&self) -> Vec<Arc<dyn Cluster>> {
        self.running.values().map(TestServer::adapter).collect()
    }

    fn newcomer(&self) -> (ServerId, ServerAddress) {
        ("n4".into(), "n4:1".into())
    }

    async fn start_newcomer(&mut self) {
        self.start(&"n4".into(), MemoryLog::new()).await;
    }

    async fn kill(&mut self, server: &Server) {
        self.running.remove(&server.id).unwrap().shutdown().await;
    }
}

#[async_trait]
impl FaultyCluster for Servers {
    async fn write(&self, server: &Server) -> bool {
        self.running[&server.id].raft.propose("write").await.is_ok()
    }

    async fn voters(&self, server: &Server) -> Option<BTreeSet<ServerAddress>> {
        let members = self.running[&server.id].raft.metrics().borrow().configuration.clone();
        (!members.is_joint()).then(|| members.voters().map(|voter| voter.address.clone()).collect())
    }

    async fn hang_disk(&mut self, server: &Server) {
        self.hung_disks[&server.id].store(true, Ordering::Relaxed);
    }

    async fn cut_off(&mut self, server: &Server) {
        self.network.isolate(server.address.clone());
    }

    async fn reconnect(&mut self) {
        self.network.heal();
    }

    async fn restart(&mut self, server: &Server) {
        let log = self.running[&server.id].log.copy();
        self.kill(server).await;
        self.start(&server.id, log).await;
    }
}

#[tokio::test(start_paused = true)]
async fn raft_passes_fault_conformance() {
    for scenario in FaultScenario::ALL {
        println!("{scenario:?}");
        let mut servers =
            Servers { network: MemoryNetwork::new(), running: BTreeMap::new(), hung_disks: BTreeMap::new() };
        let voters = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}:1")));
        for voter in &voters {
            servers.start(&voter.id, MemoryLog::new()).await;
        }
        servers.running[&voters[0].id].raft.bootstrap(Configuration::new(voters.to_vec())).await.unwrap();
        fault_conformance(&mut servers, *scenario).await;
    }
}
