//! The only calls that change the engine's membership or leader. Each takes a permit from the core's gate.

use std::sync::Arc;

use raft_types::LogIndex;

use super::external::ExternalCalls;
use super::isolate::CallError;
use crate::core::expected;
use crate::core::requests::{JointPermit, Permit};
use crate::model::{Change, ClusterError, Step};
use crate::ports::Cluster;

impl ExternalCalls {
    /// Returns the index of the new configuration, or `None` for a leadership transfer.
    pub(crate) async fn perform(&self, permit: Permit) -> Result<Option<LogIndex>, ClusterError> {
        self.change(perform(self.cluster.clone(), permit)).await
    }

    pub(crate) async fn finish_joint_change(&self, _: JointPermit) -> Result<(), ClusterError> {
        let cluster = self.cluster.clone();
        self.change(async move { cluster.finish_joint_change().await }).await
    }

    /// If the change times out or panics, its outcome is unknown.
    async fn change<T: Send + 'static>(
        &self,
        change: impl Future<Output = Result<T, ClusterError>> + Send + 'static,
    ) -> Result<T, ClusterError> {
        match self.slots.change.call(self.intervals.change, change).await {
            Ok(result) => result,
            // An earlier call has not returned, so this one was not made.
            Err(error @ CallError::Blocked) => Err(ClusterError::Unavailable { reason: error.to_string() }),
            Err(error) => Err(ClusterError::OutcomeUnknown { reason: error.to_string() }),
        }
    }
}

async fn perform(cluster: Arc<dyn Cluster>, permit: Permit) -> Result<Option<LogIndex>, ClusterError> {
    let capabilities = cluster.capabilities();
    let expected = expected(permit.index(), capabilities);
    let index = match permit.change().clone() {
        Change::Step(Step::Promote { id, address }) | Change::Add { id, address, as_voter: true, .. } => {
            cluster.add_voter(id, address, expected).await?
        }
        Change::Step(Step::Demote { id }) => cluster.demote_voter(id, expected).await?,
        Change::Step(Step::Remove { id, .. }) | Change::Remove { id, .. } => {
            cluster.remove_server(id, expected).await?
        }
        Change::Step(step @ Step::Swap { .. }) => cluster.change_members(step.changes(), expected).await?,
        Change::Step(Step::Transfer { id }) | Change::Transfer(id) => {
            return cluster.transfer_leadership(id).await.map(|()| None);
        }
        Change::Add { .. } if !capabilities.nonvoters => {
            return Err(ClusterError::Unsupported { what: "add non-voters" });
        }
        Change::Add { id, address, .. } => cluster.add_nonvoter(id, address, expected).await?,
    };
    Ok(Some(index))
}
