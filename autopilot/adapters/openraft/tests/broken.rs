//! The fault conformance suite must reject an adapter that hides faults.

use std::sync::Arc;

use async_trait::async_trait;
use autopilot::testing::{FaultScenario, fault_conformance};
use autopilot::{Capabilities, Cluster, ClusterError, ClusterView, LogIndex, ServerAddress, ServerId};
use parking_lot::Mutex;

use crate::faults::VersionedCluster;
use crate::v0_9::Servers;

type ChangeResult = Result<LogIndex, ClusterError>;

/// A deliberately faulty adapter. It cannot write no-op entries, reports no alarms, and never completes a joint
/// configuration change. When the followers' statistics are missing, it returns its previous view instead.
pub(crate) struct Broken(Arc<dyn Cluster>, Mutex<Option<ClusterView>>);

impl Broken {
    pub(crate) fn wrap(adapter: Arc<dyn Cluster>) -> Arc<dyn Cluster> {
        Arc::new(Self(adapter, Mutex::default()))
    }
}

#[async_trait]
impl Cluster for Broken {
    fn capabilities(&self) -> Capabilities {
        self.0.capabilities()
    }

    async fn view(&self) -> Result<ClusterView, ClusterError> {
        let view = self.0.view().await?;
        let mut last = self.1.lock();
        Ok(if view.stats.len() == 1 { last.get_or_insert(view) } else { last.insert(view) }.clone())
    }

    async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> ChangeResult {
        self.0.add_nonvoter(id, address, expected).await
    }

    async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> ChangeResult {
        self.0.add_voter(id, address, expected).await
    }

    async fn demote_voter(&self, id: ServerId, expected: Option<LogIndex>) -> ChangeResult {
        self.0.demote_voter(id, expected).await
    }

    async fn remove_server(&self, id: ServerId, expected: Option<LogIndex>) -> ChangeResult {
        self.0.remove_server(id, expected).await
    }

    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError> {
        self.0.transfer_leadership(to).await
    }
}

#[test]
fn every_scenario_rejects_broken_adapter() {
    for (scenario, expected_message) in [
        (FaultScenario::HungNonvoter, "must not be promoted"),
        (FaultScenario::CutOffNonvoter, "must not be promoted"),
        (FaultScenario::HungFollower, "a stop that autopilot approved"),
        (FaultScenario::CutOffFollower, "a stop that autopilot approved"),
        (FaultScenario::HungLeader, "a new leader reports"),
        (FaultScenario::CutOffLeader, "no autopilot reports a healthy cluster"),
        (FaultScenario::RestartWithinChange, "the voters are"),
    ] {
        let panic = std::panic::catch_unwind(|| run(scenario)).expect_err(expected_message);
        let message = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
        assert!(message.unwrap().contains(expected_message), "{scenario:?}: {message:?}");
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run(scenario: FaultScenario) {
    let mut servers = Servers::start_three_voters().await;
    servers.broken = true;
    fault_conformance(&mut servers, scenario).await;
}
